//! Tests decoders on hand-encoded messages and on malformed bytes.

use crate::csv::CsvFormat;
use crate::decoder::{
    ChangeFormat, DecodeFailure, DecoderSettings, MessageDecoder, MessageEncoding, SourceMessage,
};
use crate::json::JsonOptions;
use crate::{RowBatchBuilder, SchemaSource};
use arrow::array::{Array, RecordBatch};
use arrow::datatypes::{DataType, Field, TimeUnit};
use eddyline_protocol::ColumnDef;
use eddyline_types::value_text::TextColumn;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;

fn columns() -> Vec<ColumnDef> {
    let mut id = ColumnDef::new("id", DataType::Int64);
    id.nullable = false;
    vec![
        id,
        ColumnDef::new("name", DataType::Utf8),
        ColumnDef::new("price", DataType::Decimal128(10, 2)),
        ColumnDef::new("at", DataType::Timestamp(TimeUnit::Microsecond, None)),
        ColumnDef::new(
            "tags",
            DataType::List(Arc::new(Field::new_list_field(DataType::Utf8, true))),
        ),
        ColumnDef::new("place.city", DataType::Utf8),
    ]
}

struct DecoderFixture {
    decoder: MessageDecoder,
}

fn decoder(
    format: ChangeFormat,
    encoding: MessageEncoding,
    columns: Vec<ColumnDef>,
) -> MessageDecoder {
    let spec = eddyline_protocol::ConnectorSpec { columns, key: vec![0], ..Default::default() };
    let settings = DecoderSettings {
        has_registry: encoding != JSON,
        ..DecoderSettings::new(format, encoding)
    };
    MessageDecoder::new(settings, RowBatchBuilder::of_source(&spec, &Default::default(), &[]))
}

fn avro(text: &str) -> eddyline_types::Result<SchemaSource> {
    Ok(SchemaSource::new("AVRO", text))
}

impl DecoderFixture {
    fn new(format: ChangeFormat, encoding: MessageEncoding) -> Self {
        DecoderFixture { decoder: decoder(format, encoding, columns()) }
    }

    fn take(&mut self, key: Option<&[u8]>, value: Option<&[u8]>) -> Result<(), String> {
        match self.decoder.decode(&SourceMessage { key, value, ..SourceMessage::default() }) {
            Ok(_) => Ok(()),
            Err(DecodeFailure::Rejected((error, column))) => Err(format!("{column:?}: {error}")),
            Err(DecodeFailure::UnknownSchema(id)) => Err(format!("schema {id}?")),
        }
    }

    /// The rows of a message, each prefixed with its action.
    fn row(&mut self, key: Option<&str>, value: Option<&[u8]>) -> String {
        self.take(key.map(str::as_bytes), value).map_or_else(|error| error, |()| self.rows())
    }

    fn rows(&mut self) -> String {
        let (batch, actions) = self.decoder.columns.finish_changes().unwrap();
        let action = |row: usize| match actions.as_ref().map_or(1, |actions| actions[row]) {
            1 => "Put".to_owned(),
            -1 => "Delete".to_owned(),
            other => format!("Keep{}", other >> 1),
        };
        rows(&batch)
            .iter()
            .enumerate()
            .map(|(row, text)| format!("{} {text}", action(row)))
            .collect::<Vec<_>>()
            .join("; ")
    }
}

fn rows(batch: &RecordBatch) -> Vec<String> {
    let texts: Vec<TextColumn> =
        batch.columns().iter().map(|c| TextColumn::new(c.as_ref())).collect();
    let cell = |(i, text): (usize, &TextColumn), row: usize| {
        if batch.column(i).is_null(row) { "-".to_owned() } else { text.text(row) }
    };
    (0..batch.num_rows())
        .map(|row| texts.iter().enumerate().map(|c| cell(c, row)).collect::<Vec<_>>().join("|"))
        .collect()
}

const JSON: MessageEncoding = MessageEncoding::Json(JsonOptions {
    timestamp_unit: None,
    time_unit: None,
    decimals: None,
    binary: None,
    locale: crate::convert::locale::TextLocale::NUMBER_STYLES[0],
});
const SCHEMA: MessageEncoding = MessageEncoding::Schema { message: None };

#[test]
fn json_reaches_into_records_lists_and_times() {
    let mut bench = DecoderFixture::new(ChangeFormat::Plain, JSON);
    let value = br#"{"place":{"city":"Ulm","zip":1},"tags":["a",null,"b c"],"at":1704326400500,"price":"1.5","name":"x","id":7,"more":[]}"#;
    assert_eq!(
        bench.row(None, Some(value)),
        "Put 7|x|1.50|2024-01-04 00:00:00.5|{a,NULL,\"b c\"}|Ulm"
    );
    assert_eq!(
        bench.row(None, Some(br#"{"id":7,"at":1704326400}"#)),
        "Put 7|-|-|2024-01-04 00:00:00|-|-"
    );
    assert!(bench.row(None, Some(br#"{"id":7,"tags":[["a"]]}"#)).contains("column \"tags\""));
    assert!(bench.row(None, Some(br#"{"name":"x"}"#)).contains("null value in column \"id\""));
    assert_eq!(bench.row(Some("7"), None), "");
}

#[test]
fn keys_say_what_values_do_not() {
    let mut bench = DecoderFixture::new(ChangeFormat::Upsert, JSON);
    assert_eq!(bench.row(Some(r#"{"id":3}"#), Some(br#"{"name":"x"}"#)), "Put 3|x|-|-|-|-");
    assert_eq!(bench.row(Some("4"), None), "Delete 4|-|-|-|-|-");
    assert_eq!(bench.row(Some(r#"{"schema":{},"payload":{"id":5}}"#), None), "Delete 5|-|-|-|-|-");
    assert_eq!(bench.row(Some("Struct{id=6}"), None), "Delete 6|-|-|-|-|-");
    for key in [&7i64.to_be_bytes()[..], &7i32.to_be_bytes(), b"\0\0\0\0\x01{\"id\":7}"] {
        assert_eq!(
            bench.take(Some(key), None).map(|()| bench.rows()).as_deref(),
            Ok("Delete 7|-|-|-|-|-")
        );
    }
    assert!(bench.row(None, None).contains("no key"));
    assert!(bench.row(Some("four"), None).contains("\"four\""));
}

#[test]
fn changes_of_debezium_are_followed() {
    let mut bench = DecoderFixture::new(ChangeFormat::Debezium, JSON);
    let put = br#"{"before":null,"after":{"id":1,"name":"a","price":"2"},"op":"c","ts_ms":1}"#;
    assert_eq!(bench.row(None, Some(put)), "Put 1|a|2.00|-|-|-");
    // As Kafka Connect writes it with schemas: decimals are bytes, times are numbers.
    let schema = r#"{"type":"struct","fields":[{"field":"before"},{"field":"after","fields":[{"field":"id"},
        {"field":"price","name":"org.apache.kafka.connect.data.Decimal","parameters":{"scale":"2"}},
        {"field":"at","name":"io.debezium.time.MicroTimestamp"}]}]}"#;
    let row = r#"{"id":1,"name":"a","price":"MDk=","at":1000000}"#;
    let value =
        format!(r#"{{"schema":{schema},"payload":{{"before":null,"after":{row},"op":"u"}}}}"#);
    assert_eq!(bench.row(None, Some(value.as_bytes())), "Put 1|a|123.45|1970-01-01 00:00:01|-|-");
    assert_eq!(
        bench.row(None, Some(br#"{"before":{"id":9,"name":null},"after":null,"op":"d"}"#)),
        "Delete 9|-|-|-|-|-"
    );
    assert_eq!(
        bench.row(Some(r#"{"id":8}"#), Some(br#"{"before":null,"after":null,"op":"d"}"#)),
        "Delete 8|-|-|-|-|-"
    );
    assert_eq!(bench.row(Some(r#"{"id":8}"#), None), "Delete 8|-|-|-|-|-");
    for nameless in [None, Some("8"), Some(r#"{"schema":{"type":"int32"},"payload":8}"#)] {
        assert_eq!(bench.row(nameless, None), "");
    }
    assert!(bench.row(None, Some(br#"{"op":"t"}"#)).contains("TRUNCATE"));
    assert_eq!(bench.row(None, Some(put)), "Put 1|a|2.00|-|-|-", "a delete leaves nothing behind");
    let toast = br#"{"after":{"id":1,"name":"__debezium_unavailable_value","tags":["__debezium_unavailable_value"]},"op":"u"}"#;
    assert_eq!(bench.row(None, Some(toast)), "Keep3 1|-|-|-|-|-");
    assert_eq!(
        bench.row(None, Some(br#"{"before":{"id":1},"after":{"id":2},"op":"u"}"#)),
        "Put 2|-|-|-|-|-; Delete 1|-|-|-|-|-"
    );
    assert_eq!(
        bench.row(None, Some(br#"{"before":{"id":1},"after":{"id":1},"op":"u"}"#)),
        "Put 1|-|-|-|-|-"
    );
    let untyped = |row: &str| {
        format!(r#"{{"after":{{"id":1,{row}}},"source":{{"connector":"postgresql"}},"op":"c"}}"#)
            .into_bytes()
    };
    assert_eq!(
        bench.row(None, Some(&untyped(r#""price":"BNI=","at":86400000000"#))),
        "Put 1|-|12.34|1970-01-02 00:00:00|-|-"
    );
    assert!(
        bench
            .row(None, Some(&untyped(r#""at":1709212455123"#)))
            .contains("milliseconds or microseconds")
    );
    assert!(bench.row(None, Some(&untyped(r#""price":"1234""#))).contains("digits or Base64"));
    assert!(bench.row(None, Some(br#"{"id":1}"#)).contains("no \"op\""));
}

const AVRO: &str = r#"{"type":"record","name":"Row","namespace":"a.b","fields":[
    {"name":"unknown","type":{"type":"map","values":"long"}},
    {"name":"id","type":"long"},
    {"name":"place","type":["null",{"type":"record","name":"Place","fields":[{"name":"zip","type":"int"},{"name":"city","type":"string"}]}]},
    {"name":"name","type":["null","string"],"default":null},
    {"name":"price","type":{"type":"bytes","logicalType":"decimal","precision":10,"scale":2}},
    {"name":"at","type":{"type":"long","connect.name":"io.debezium.time.MicroTimestamp"}},
    {"name":"tags","type":{"type":"array","items":["null","string"]}},
    {"name":"other","type":["null","a.b.Place"]}]}"#;

/// Writes Avro's binary encoding.
#[derive(Default)]
struct AvroBytes(Vec<u8>);

impl AvroBytes {
    fn long(mut self, value: i64) -> Self {
        let mut rest = (value << 1 ^ value >> 63) as u64;
        while rest >= 0x80 {
            self.0.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        self.0.push(rest as u8);
        self
    }

    fn bytes(self, value: &[u8]) -> Self {
        let mut this = self.long(value.len() as i64);
        this.0.extend_from_slice(value);
        this
    }

    fn row(self, id: i64, name: Option<&str>) -> Self {
        // A map of one entry, the id, a place, the name, the price, the time, two tags, nothing.
        let row =
            self.long(1).bytes(b"k").long(5).long(0).long(id).long(1).long(89073).bytes(b"Ulm");
        let row = match name {
            Some(name) => row.long(1).bytes(name.as_bytes()),
            None => row.long(0),
        };
        row.bytes(&[0x30, 0x39]).long(1_000_000).long(2).long(1).bytes(b"a").long(0).long(0).long(0)
    }
}

fn framed(id: u32, message: Vec<u8>) -> Vec<u8> {
    [&[0][..], &id.to_be_bytes(), &message].concat()
}

#[test]
fn avro_goes_straight_into_columns() {
    let mut bench = DecoderFixture::new(ChangeFormat::Plain, SCHEMA);
    let message = framed(7, AvroBytes::default().row(-3, Some("x")).0);
    assert_eq!(bench.row(None, Some(&message)), "schema 7?");
    bench.decoder.load_schema(7, avro(AVRO));
    assert_eq!(bench.row(None, Some(&message)), "Put -3|x|123.45|1970-01-01 00:00:01|{a,NULL}|Ulm");
    assert!(bench.row(None, Some(&message[..message.len() - 1])).contains("ends inside"));
    assert!(bench.row(None, Some(b"{}")).contains("ID of a schema"));
    bench.decoder.load_schema(8, Err(eddyline_types::Error::internal("gone")));
    assert!(bench.row(None, Some(&framed(8, vec![]))).contains("gone"));
    let columns: Vec<String> = crate::avro::AvroSchema::parse(&avro(AVRO).unwrap())
        .unwrap()
        .columns()
        .into_iter()
        .map(|(n, t)| format!("{n} {t}"))
        .collect();
    let place = r#"STRUCT<"zip" BIGINT, "city" VARCHAR >"#;
    let scalars = "name VARCHAR, price NUMERIC, at TIMESTAMP, tags VARCHAR[]";
    assert_eq!(
        columns.join(", "),
        format!("unknown JSONB, id BIGINT, place {place}, {scalars}, other {place}")
    );
}

#[test]
fn avro_changes_have_two_rows_and_keys_their_own_schema() {
    let mut bench = DecoderFixture::new(ChangeFormat::Debezium, SCHEMA);
    let envelope = format!(
        r#"{{"type":"record","name":"Envelope","fields":[{{"name":"before","type":["null",{AVRO}]}},{{"name":"after","type":["null","a.b.Row"]}},{{"name":"op","type":"string"}}]}}"#
    );
    bench.decoder.load_schema(1, avro(&envelope));
    bench.decoder.load_schema(
        2,
        avro(r#"{"type":"record","name":"Key","fields":[{"name":"id","type":"long"}]}"#),
    );
    let update = AvroBytes::default().long(1).row(5, None).long(1).row(5, Some("new")).bytes(b"u");
    assert_eq!(
        bench.row(None, Some(&framed(1, update.0))),
        "Put 5|new|123.45|1970-01-01 00:00:01|{a,NULL}|Ulm"
    );
    let delete = AvroBytes::default().long(1).row(6, None).long(0).bytes(b"d");
    assert_eq!(bench.row(None, Some(&framed(1, delete.0))), "Delete 6|-|-|-|-|-");
    let delete = framed(1, AvroBytes::default().long(0).long(0).bytes(b"d").0);
    assert_eq!(bench.take(Some(&framed(2, AvroBytes::default().long(8).0)), Some(&delete)), Ok(()));
    assert_eq!(bench.rows(), "Delete 8|-|-|-|-|-");
    bench.decoder.load_schema(3, avro(AVRO));
    assert!(
        bench
            .row(None, Some(&framed(3, AvroBytes::default().row(5, None).0)))
            .contains("no \"op\"")
    );
}

/// A descriptor: `message Row { int64 id = 1; string name = 2; repeated string tags = 3; Place
/// place = 4; }`, `message Place { string city = 1; }`.
fn descriptor() -> Vec<u8> {
    let text = |tag: u8, value: &[u8]| [&[tag, value.len() as u8][..], value].concat();
    let field = |name: &str, number: u8, label: u8, kind: u8, type_name: &str| {
        let head = [text(10, name.as_bytes()), vec![24, number, 32, label, 40, kind]].concat();
        text(
            18,
            &if type_name.is_empty() {
                head
            } else {
                [head, text(50, type_name.as_bytes())].concat()
            },
        )
    };
    let row = [
        text(10, b"Row"),
        field("id", 1, 1, 3, ""),
        field("name", 2, 1, 9, ""),
        field("tags", 3, 3, 9, ""),
        field("place", 4, 1, 11, ".p.Place"),
    ];
    let place = [text(10, b"Place"), field("city", 1, 1, 9, "")].concat();
    let file =
        [text(18, b"p"), text(34, &row.concat()), text(34, &place), text(98, b"proto3")].concat();
    let mut set = vec![10];
    set.extend([file.len() as u8 | 0x80, (file.len() >> 7) as u8]);
    set.extend(file);
    set
}

/// A descriptor of one message with these fields, by number from 1: 3 is `int64`, 9 `string`.
fn flat_descriptor(fields: &[(&str, u8)]) -> Vec<u8> {
    let text = |tag: u8, value: &[u8]| {
        [&[tag, value.len() as u8 & 0x7f | 0x80, (value.len() >> 7) as u8][..], value].concat()
    };
    let field = |(i, (name, kind)): (usize, &(&str, u8))| {
        text(18, &[text(10, name.as_bytes()), vec![24, i as u8 + 1, 32, 1, 40, *kind]].concat())
    };
    let message =
        [text(10, b"Bid"), fields.iter().enumerate().map(field).collect::<Vec<_>>().concat()]
            .concat();
    text(10, &[text(34, &message), text(98, b"proto3")].concat())
}

#[test]
fn protobuf_fields_come_in_any_order_and_have_defaults() {
    let mut bench = DecoderFixture::new(
        ChangeFormat::Plain,
        MessageEncoding::Schema { message: Some("p.Row".into()) },
    );
    bench.decoder.set_schema(&SchemaSource::new("PROTOBUF", descriptor())).unwrap();
    let message = b"\x1a\x01a\x22\x05\x0a\x03Ulm\x1a\x01b\x08\x01\x08\x05\x7a\x01?";
    assert_eq!(bench.row(None, Some(message)), "Put 5||-|-|{a,b}|Ulm");
    assert_eq!(bench.row(None, Some(b"")), "Put 0||-|-|{}|-");
    assert!(bench.row(None, Some(b"\x12\x05a")).contains("ends inside"));
    let mut bench = DecoderFixture::new(
        ChangeFormat::Plain,
        MessageEncoding::Schema { message: Some("p.Nothing".into()) },
    );
    let error = bench.decoder.set_schema(&SchemaSource::new("PROTOBUF", descriptor())).unwrap_err();
    assert!(error.message().contains("no message \"p.Nothing\""));
}

const PROTO: &str = r#"syntax = "proto3"; import "google/protobuf/timestamp.proto"; import "confluent/type/decimal.proto"; import "place.proto";
    message Other { int32 x = 1; }
    message Row { int64 id = 1; oneof one { string name = 2; int32 rival = 7; } repeated string tags = 3; Place place = 4;
                  google.protobuf.Timestamp at = 5; confluent.type.Decimal price = 6; }"#;

fn proto() -> eddyline_types::Result<SchemaSource> {
    let place = "syntax = 'proto3'; message Place { string city = 1; int32 zip = 2; }";
    Ok(SchemaSource {
        references: vec![("place.proto".into(), place.into())],
        ..SchemaSource::new("PROTOBUF", PROTO)
    })
}

/// The second message of [`PROTO`]: `place` comes in two parts, and another oneof member follows
/// `name`.
const INDEXED: &[u8] = b"\x02\x02\x08\x05\x22\x05\x0a\x03Ulm\x12\x01a\x22\x02\x10\x01\x38\x01\x2a\x02\x08\x3c\x32\x05\x0a\x01\x7b\x18\x01";

#[test]
fn protobuf_from_a_registry_has_indexes_and_references() {
    let mut bench = DecoderFixture::new(ChangeFormat::Plain, SCHEMA);
    bench.decoder.load_schema(4, proto());
    assert_eq!(
        bench.row(None, Some(&framed(4, INDEXED.to_vec()))),
        "Put 5|-|12.30|1970-01-01 00:01:00|{}|Ulm"
    );
    assert!(
        bench
            .row(None, Some(&framed(4, b"\0\x08\x01".to_vec())))
            .contains("Other has none of the columns")
    );
    assert!(bench.row(None, Some(&framed(4, b"\x02\x08".to_vec()))).contains("indexes"));
    bench.decoder.load_schema(5, Ok(SchemaSource::new("PROTOBUF", "message A {".repeat(10_000))));
    assert!(bench.row(None, Some(&framed(5, vec![0]))).contains("nested deeper"));
}

#[test]
fn no_bytes_break_a_decoder() {
    let csv = CsvFormat::default();
    let json = br#"{"schema":{"fields":[]},"payload":{"before":null,"after":{"id":1,"tags":["a"],"place":{"city":"x"},"at":5},"op":"c"},"id":1,"tags":[1,[2]]}"#;
    let record = framed(1, AvroBytes::default().row(5, Some("new")).0);
    let change = framed(
        2,
        AvroBytes::default().long(1).row(5, None).long(1).row(5, Some("new")).bytes(b"u").0,
    );
    let envelope = format!(
        r#"{{"type":"record","name":"E","fields":[{{"name":"before","type":["null",{AVRO}]}},{{"name":"after","type":["null","a.b.Row"]}},{{"name":"op","type":"string"}}]}}"#
    );
    let protobuf = b"\x1a\x01a\x22\x05\x0a\x03Ulm\x1a\x01b\x08\x01\x08\x05".to_vec();
    let named = MessageEncoding::Schema { message: Some("p.Row".into()) };
    let cases: Vec<(ChangeFormat, MessageEncoding, Vec<u8>)> = vec![
        (ChangeFormat::Plain, JSON, json.to_vec()),
        (ChangeFormat::Upsert, JSON, json.to_vec()),
        (ChangeFormat::Debezium, JSON, json.to_vec()),
        (
            ChangeFormat::Plain,
            MessageEncoding::Csv(csv),
            b"1,\"a\"\"b\",2.5,2024-01-01,,x".to_vec(),
        ),
        (ChangeFormat::Plain, SCHEMA, record.clone()),
        (ChangeFormat::Upsert, SCHEMA, record),
        (ChangeFormat::Debezium, SCHEMA, change),
        (ChangeFormat::Plain, named.clone(), protobuf),
        (ChangeFormat::Upsert, SCHEMA, framed(4, INDEXED.to_vec())),
    ];
    let mut random = SmallRng::seed_from_u64(11);
    for (format, encoding, good) in cases {
        let mut bench = DecoderFixture::new(format, encoding.clone());
        bench.decoder.load_schema(4, proto());
        if encoding == named {
            bench.decoder.set_schema(&SchemaSource::new("PROTOBUF", descriptor())).unwrap();
        }
        bench.decoder.load_schema(1, avro(AVRO));
        bench.decoder.load_schema(2, avro(&envelope));
        let mut taken = 0;
        for round in 0..20_000 {
            let mut bytes = good.clone();
            for _ in 0..random.random_range(0..4) {
                let at =
                    random.random_range(0..bytes.len().max(1)).min(bytes.len().saturating_sub(1));
                match random.random_range(0..4) {
                    _ if bytes.is_empty() => bytes.push(random.random()),
                    0 => bytes[at] = random.random(),
                    1 => drop(bytes.remove(at)),
                    2 => bytes.insert(at, random.random()),
                    _ => bytes.truncate(at),
                }
            }
            if round % 10 == 0 {
                bytes = (0..random.random_range(0..40)).map(|_| random.random()).collect();
            }
            let key = if round % 3 == 0 { None } else { Some(&b"5"[..]) };
            if bench.take(key, Some(&bytes)).is_err() {
                assert_eq!(bench.decoder.columns.rows(), taken);
            }
            taken = bench.decoder.columns.rows();
        }
        let batch = bench.decoder.columns.finish().unwrap();
        assert_eq!(batch.num_rows(), taken, "{format:?} {encoding:?}");
        assert!(taken > 50, "{format:?} {encoding:?}: {taken}");
        for column in batch.columns() {
            column.to_data().validate_full().unwrap();
        }
    }
}

/// The number of events that each rate is measured on.
const EVENTS: usize = 500_000;

fn bid_columns() -> Vec<ColumnDef> {
    let column = |name: &str, data_type| ColumnDef::new(name, data_type);
    let at = DataType::Timestamp(TimeUnit::Microsecond, None);
    vec![
        column("auction", DataType::Int64),
        column("bidder", DataType::Int64),
        column("price", DataType::Int64),
        column("channel", DataType::Utf8),
        column("date_time", at),
    ]
}

fn json_bids() -> Vec<Vec<u8>> {
    let extra = "x".repeat(60);
    (0..EVENTS)
        .map(|n| format!(r#"{{"auction":{},"bidder":{},"price":{},"channel":"channel-{}","url":"https://auction.example/item/{}","date_time":"2026-01-01T10:00:{:02}.123","extra":"{extra}"}}"#, n * 7, n * 13 % 9973, n * 31 % 100_000, n % 50, n, n % 60).into_bytes())
        .collect()
}

fn avro_bids() -> Vec<Vec<u8>> {
    let extra = "x".repeat(60);
    (0..EVENTS as i64)
        .map(|n| {
            let row = AvroBytes::default()
                .long(n * 7)
                .long(n * 13 % 9973)
                .long(n * 31 % 100_000)
                .bytes(format!("channel-{}", n % 50).as_bytes());
            framed(
                1,
                row.bytes(format!("https://auction.example/item/{n}").as_bytes())
                    .long(1_767_261_600_000_000 + n)
                    .bytes(extra.as_bytes())
                    .0,
            )
        })
        .collect()
}

fn protobuf_bids() -> Vec<Vec<u8>> {
    let extra = "x".repeat(60);
    (0..EVENTS as u64)
        .map(|n| {
            let number = |tag: u8, mut rest: u64| {
                let mut out = vec![tag];
                while rest >= 0x80 {
                    out.push(rest as u8 | 0x80);
                    rest >>= 7;
                }
                out.push(rest as u8);
                out
            };
            let text =
                |tag: u8, value: &str| [&[tag, value.len() as u8][..], value.as_bytes()].concat();
            let url = format!("https://auction.example/item/{n}");
            [
                number(8, n * 7),
                number(16, n * 13 % 9973),
                number(24, n * 31 % 100_000),
                text(34, &format!("channel-{}", n % 50)),
                text(42, &url),
                number(48, 1_767_261_600_000_000 + n),
                text(58, &extra),
            ]
            .concat()
        })
        .collect()
}

#[allow(clippy::disallowed_methods, reason = "it measures")]
fn measure(what: &str, bytes: usize, run: &mut dyn FnMut()) {
    let best = (0..5).map(|_| {
        let start = std::time::Instant::now();
        run();
        start.elapsed().as_secs_f64()
    });
    let seconds = best.fold(f64::MAX, f64::min);
    println!(
        "{what}: {:.2} M events/s, {:.0} MB/s, {} bytes each",
        EVENTS as f64 / seconds / 1e6,
        bytes as f64 / seconds / 1e6,
        bytes / EVENTS
    );
}

/// Rates of decoding events of about 200 bytes into five columns, on one core: `cargo test
/// --release -p eddyline-formats -- --ignored --nocapture rates`.
#[test]
#[ignore = "a benchmark"]
fn rates_of_decoders() {
    let json = json_bids();
    let records = avro_bids();
    let schema = r#"{"type":"record","name":"Bid","fields":[{"name":"auction","type":"long"},{"name":"bidder","type":"long"},{"name":"price","type":"long"},
        {"name":"channel","type":"string"},{"name":"url","type":"string"},{"name":"date_time","type":{"type":"long","logicalType":"timestamp-micros"}},{"name":"extra","type":"string"}]}"#;
    for (what, encoding, messages) in [("JSON", JSON, &json), ("Avro", SCHEMA, &records)] {
        let mut decoder = decoder(ChangeFormat::Plain, encoding, bid_columns());
        decoder.load_schema(1, avro(schema));
        measure(what, messages.iter().map(Vec::len).sum(), &mut || {
            for part in messages.chunks(4096) {
                for message in part {
                    decoder
                        .decode(&SourceMessage { value: Some(message), ..SourceMessage::default() })
                        .unwrap();
                }
                assert_eq!(decoder.columns.finish().unwrap().num_rows(), part.len());
            }
        });
    }
    let names = [
        ("auction", 3),
        ("bidder", 3),
        ("price", 3),
        ("channel", 9),
        ("url", 9),
        ("date_time", 3),
        ("extra", 9),
    ];
    let protobuf = protobuf_bids();
    let mut decoder = self::decoder(ChangeFormat::Plain, SCHEMA, bid_columns());
    decoder.set_schema(&SchemaSource::new("PROTOBUF", flat_descriptor(&names))).unwrap();
    measure("Protobuf", protobuf.iter().map(Vec::len).sum(), &mut || {
        for part in protobuf.chunks(4096) {
            for message in part {
                decoder
                    .decode(&SourceMessage { value: Some(message), ..SourceMessage::default() })
                    .unwrap();
            }
            assert_eq!(decoder.columns.finish().unwrap().num_rows(), part.len());
        }
    });
    let schema = eddyline_protocol::catalog::schema_of(&bid_columns());
    measure("JSON by arrow-json", json.iter().map(Vec::len).sum(), &mut || {
        let mut decoder = arrow::json::ReaderBuilder::new(schema.clone())
            .with_batch_size(4096)
            .build_decoder()
            .unwrap();
        for part in json.chunks(4096) {
            for message in part {
                assert_eq!(decoder.decode(message).unwrap(), message.len());
            }
            assert_eq!(decoder.flush().unwrap().unwrap().num_rows(), part.len());
        }
    });
}
