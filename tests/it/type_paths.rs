//! Each built-in type through every path that dispatches on its Arrow type. The compiler cannot find
//! those paths for a new type, but it demands a sample here.

use crate::harness::http::request;
use crate::harness::{TestServer, run, value};
use bytes::BytesMut;
use eddyline_types::SqlType as S;
use eddyline_types::sql_types::IntervalFields;
use serde_json::json;
use std::error::Error;
use tokio_postgres::Client;
use tokio_postgres::types::{FromSql, IsNull, ToSql, Type, to_sql_checked};

macro_rules! samples {
    ($($variant:pat => $sample:expr,)*) => {
        fn samples() -> Vec<(S, &'static str)> {
            let _is_exhaustive = |of: S| match of { $($variant => (),)* };
            [$($sample),*].into_iter().flatten().collect()
        }
    };
}

samples! {
    S::Boolean => Some((S::Boolean, "t")),
    S::SmallInt => Some((S::SmallInt, "-7")),
    S::Integer => Some((S::Integer, "70000")),
    S::BigInt => Some((S::BigInt, "7000000000")),
    S::Oid => Some((S::Oid, "4000000000")),
    S::Real => Some((S::Real, "1.5")),
    S::Double => Some((S::Double, "0.1")),
    S::Numeric(_) => Some((S::Numeric(Some((6, 2))), "12.50")),
    S::Text => Some((S::Text, "é")),
    S::Varchar(_) => Some((S::Varchar(Some(3)), "ab")),
    S::Char(_) => Some((S::Char(Some(2)), "ab")),
    S::Bytea => Some((S::Bytea, "\\x00ff")),
    S::Json => Some((S::Json, "[1,2]")),
    S::Jsonb => Some((S::Jsonb, "[1, 2]")),
    S::Uuid => Some((S::Uuid, "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11")),
    S::Inet => Some((S::Inet, "10.1.2.3/8")),
    S::Cidr => Some((S::Cidr, "10.0.0.0/8")),
    S::Date => Some((S::Date, "2024-02-29")),
    S::Time(_) => Some((S::Time(Some(1)), "10:00:00.5")),
    S::TimeTz(_) => Some((S::TimeTz(None), "10:00:00+02")),
    S::Timestamp(_) => Some((S::Timestamp(None), "2024-02-29 10:00:00")),
    S::Timestamptz(_) => Some((S::Timestamptz(None), "2024-02-29 10:00:00+00")),
    S::Interval(_) => Some((S::Interval(None), "1 day 02:00:00")),
    S::QualifiedInterval(..) => {
        IntervalFields::named("day").map(|fields| (S::QualifiedInterval(fields, None), "3 days"))
    },
    S::Vector(_) => Some((S::Vector(Some(2)), "[1,2.5]")),
    S::HalfVector(_) => Some((S::HalfVector(Some(2)), "[1,2.5]")),
    S::Array(_) => Some((S::Integer.array(), "{1,NULL}")),
    S::Range(_) => Some((S::Range(Box::new(S::Integer)), "[1,5)")),
    S::TsVector => Some((S::TsVector, "'a':1 'b':2")),
    S::TsQuery => Some((S::TsQuery, "'a' & 'b'")),
    // A table's column cannot have these under a built-in entry of `pg_type`.
    S::Unknown | S::InternalChar | S::Map(_) | S::Enum(_) | S::Composite(..) => None,
}

/// A value of any type in its binary form.
#[derive(Debug)]
struct BinaryValue(Vec<u8>);

type WireResult<T> = Result<T, Box<dyn Error + Sync + Send>>;

impl FromSql<'_> for BinaryValue {
    fn from_sql(_: &Type, bytes: &[u8]) -> WireResult<Self> {
        Ok(BinaryValue(bytes.to_vec()))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}

impl ToSql for BinaryValue {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> WireResult<IsNull> {
        out.extend_from_slice(&self.0);
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}

/// Copies row 1 to row 2 through the binary protocol.
async fn copy_in_binary(client: &Client, of: &S) {
    let row = client.query_one("SELECT v FROM t", &[]).await.expect("a binary result");
    assert_eq!(row.columns()[0].type_().oid(), of.oid(), "{of}");
    let sent: BinaryValue = row.get(0);
    let inserted = client.execute("INSERT INTO t VALUES (2, $1)", &[&sent]).await;
    inserted.unwrap_or_else(|error| panic!("{of}: {error:?}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_type_has_a_name_a_text_a_binary_form_and_a_catalog_entry() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    for (of, text) in samples() {
        let literal = text.replace('\'', "''");
        run(&client, &format!("CREATE TABLE t (id int PRIMARY KEY, v {of})")).await;
        run(&client, &format!("INSERT INTO t VALUES (1, '{literal}')")).await;
        copy_in_binary(&client, &of).await;
        let field = if let S::Json | S::Jsonb = of { json!([1, 2]) } else { json!(text) };
        let posted = json!([{"id": 3, "v": field}]);
        let (status, answer) = request(&server, "POST", "/v1/tables/t/rows", Some(&posted));
        assert_eq!(status, 200, "{of}: {answer}");
        for id in 1..=3 {
            let read = value(&client, &format!("SELECT v FROM t WHERE id = {id}")).await;
            assert_eq!(read, text, "{of}, row {id}");
        }
        let cast = format!("SELECT v::text::{of} FROM t WHERE id = 1");
        assert_eq!(value(&client, &cast).await, text, "{of}");
        let listed = "SELECT format_type(t.oid, a.atttypmod) FROM pg_attribute a JOIN pg_type t ON \
                      t.oid = a.atttypid WHERE a.attrelid = 't'::regclass AND a.attname = 'v'";
        assert_eq!(value(&client, listed).await, of.to_string());
        run(&client, "DROP TABLE t").await;
    }
}
