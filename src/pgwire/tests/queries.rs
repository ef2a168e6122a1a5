//! Simple and extended queries, portals and COPY.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn simple_queries_send_rows_tags_and_errors() {
    let running = start(FakeSessionFactory::default()).await;
    let client = connect(running.server.address()).await;
    let messages = client.simple_query("rows 250; insert 3; notice").await.unwrap();
    let rows: Vec<_> = messages
        .iter()
        .filter_map(|m| if let SimpleQueryMessage::Row(r) = m { Some(r) } else { None })
        .collect();
    assert_eq!(
        (rows.len(), rows[249].get(0), rows[249].get(1), rows[240].get(1)),
        (250, Some("249"), Some("name 249"), None)
    );
    let counts: Vec<u64> = messages
        .iter()
        .filter_map(
            |m| if let SimpleQueryMessage::CommandComplete(n) = m { Some(*n) } else { None },
        )
        .collect();
    assert_eq!(counts, [250, 3, 0]);
    let error = client.simple_query("rows 1; fail; rows 1").await.unwrap_err();
    let error = error.as_db_error().unwrap();
    assert_eq!(
        (error.severity(), error.code().code(), error.message()),
        ("ERROR", "42P01", "relation \"x\" does not exist")
    );
    assert_eq!((error.detail(), error.hint()), (Some("facts"), Some("advice")));
    assert_eq!(error.position(), Some(&tokio_postgres::error::ErrorPosition::Original(15)));
    let error = client.simple_query("a syntax").await.unwrap_err();
    assert_eq!(error.as_db_error().unwrap().code().code(), "42601");
    // An error in the middle of rows ends the statement, not the connection.
    assert_eq!(
        client
            .simple_query("fail after 150")
            .await
            .unwrap_err()
            .as_db_error()
            .unwrap()
            .code()
            .code(),
        "22012"
    );
    assert!(
        client
            .simple_query(" ; ")
            .await
            .unwrap()
            .iter()
            .all(|m| !matches!(m, SimpleQueryMessage::Row(_)))
    );
    let options = running.fake.0.opened.lock()[0].clone();
    assert_eq!((options.user.as_str(), options.database.as_str()), ("root", "dev"));
}

#[tokio::test(flavor = "multi_thread")]
async fn parameters_and_results_of_all_types_go_in_binary() {
    let running = start(FakeSessionFactory::default()).await;
    let client = connect(running.server.address()).await;
    let statement = client
        .prepare(
            "echo bool int2 int4 int8 float4 float8 text bytea timestamp timestamptz date time",
        )
        .await
        .unwrap();
    let time = std::time::UNIX_EPOCH + Duration::from_micros(1_234_567_890_123_456);
    let bytes = vec![0u8, 255];
    let null: Option<i32> = None;
    let row = client
        .query_one(
            &statement,
            &[
                &true,
                &-2i16,
                &null,
                &i64::MIN,
                &1.5f32,
                &-0.1f64,
                &"grüße",
                &bytes,
                &time,
                &time,
                &NoDate,
                &NoDate,
            ],
        )
        .await
        .unwrap();
    assert!(row.get::<_, bool>(0));
    assert_eq!(
        (row.get::<_, i16>(1), row.get::<_, Option<i32>>(2), row.get::<_, i64>(3)),
        (-2, None, i64::MIN)
    );
    assert_eq!(
        (row.get::<_, f32>(4), row.get::<_, f64>(5), row.get::<_, &str>(6)),
        (1.5, -0.1, "grüße")
    );
    assert_eq!(
        (
            row.get::<_, Vec<u8>>(7),
            row.get::<_, std::time::SystemTime>(8),
            row.get::<_, std::time::SystemTime>(9)
        ),
        (bytes, time, time)
    );
    let statement = client.prepare("echo int4[] text[]").await.unwrap();
    let row =
        client.query_one(&statement, &[&vec![Some(1), None], &vec!["a", "b c"]]).await.unwrap();
    assert_eq!(
        (row.get::<_, Vec<Option<i32>>>(0), row.get::<_, Vec<String>>(1)),
        (vec![Some(1), None], vec!["a".to_owned(), "b c".to_owned()])
    );
    // Declared types reach the session as hints.
    let statement =
        client.prepare_typed("hinted", &[tokio_postgres::types::Type::INT4]).await.unwrap();
    assert_eq!(statement.params(), [tokio_postgres::types::Type::INT4]);
    assert_eq!(client.execute(&statement, &[&1i32]).await.unwrap(), 0);
    assert_eq!(client.execute("insert 5", &[]).await.unwrap(), 5);
}

/// Sends NULL for a type that the client library knows only with extra features.
#[derive(Debug)]
struct NoDate;

impl tokio_postgres::types::ToSql for NoDate {
    fn to_sql(
        &self,
        _: &tokio_postgres::types::Type,
        _: &mut bytes::BytesMut,
    ) -> std::result::Result<tokio_postgres::types::IsNull, Box<dyn std::error::Error + Sync + Send>>
    {
        Ok(tokio_postgres::types::IsNull::Yes)
    }

    fn accepts(_: &tokio_postgres::types::Type) -> bool {
        true
    }

    tokio_postgres::types::to_sql_checked!();
}

#[tokio::test(flavor = "multi_thread")]
async fn portals_are_suspended_and_go_on() {
    let running = start(FakeSessionFactory::default()).await;
    let mut raw = RawWireClient::connect(running.server.address()).await;
    raw.send(b'Q', b"begin\0").await;
    raw.until(b'Z').await;
    raw.send(b'P', b"s\0rows 250\0\0\0").await;
    raw.send(b'B', b"p\0s\0\0\0\0\0\0\0").await;
    raw.send(b'E', b"p\0\0\0\0\x78").await;
    raw.send(b'S', b"").await;
    let kinds = raw.until(b'Z').await;
    assert_eq!(
        (kinds.iter().filter(|k| **k == b'D').count(), &kinds[..2], &kinds[kinds.len() - 2..]),
        (120, &b"12"[..], &b"sZ"[..])
    );
    raw.send(b'E', b"p\0\0\0\0\x78").await;
    raw.send(b'E', b"p\0\0\0\0\x78").await;
    raw.send(b'E', b"p\0\0\0\0\x78").await;
    raw.send(b'S', b"").await;
    let kinds = raw.until(b'Z').await;
    assert_eq!(kinds.iter().filter(|k| **k == b'D').count(), 130);
    assert_eq!(
        kinds.iter().filter(|k| **k != b'D').collect::<Vec<_>>(),
        [&b's', &b'C', &b'C', &b'Z']
    );
    // The portal ends with its transaction.
    raw.send(b'Q', b"commit\0").await;
    raw.until(b'Z').await;
    raw.send(b'S', b"").await;
    raw.until(b'Z').await;
    raw.send(b'E', b"p\0\0\0\0\0").await;
    raw.send(b'E', b"p\0\0\0\0\0").await;
    raw.send(b'S', b"").await;
    assert_eq!(raw.until(b'Z').await, b"EZ", "an error is followed by nothing up to Sync");
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_goes_in_and_out() {
    let running = start(FakeSessionFactory::default()).await;
    let client = connect(running.server.address()).await;
    let sink = client.copy_in("copyin").await.unwrap();
    futures::pin_mut!(sink);
    sink.send(bytes::Bytes::from_static(b"1,one\n2,\"tw")).await.unwrap();
    sink.send(bytes::Bytes::from_static(b"o\"\n")).await.unwrap();
    assert_eq!(sink.finish().await.unwrap(), 2);
    let batch = running.fake.0.copied.lock()[0].clone();
    assert_eq!(batch.column(1).as_string::<i32>().value(1), "two");
    let out: Vec<bytes::Bytes> =
        client.copy_out("copyout 250").await.unwrap().try_collect().await.unwrap();
    assert_eq!(
        (out.len(), &out[0][..], &out[249][..]),
        (250, &b"0,\n"[..], &b"249,name 249\n"[..])
    );
    // An error ends the COPY; the rest of what the client sends is skipped.
    let sink = client.copy_in("copyin").await.unwrap();
    futures::pin_mut!(sink);
    sink.send(bytes::Bytes::from_static(b"x,one\n")).await.unwrap();
    let error = sink.finish().await.unwrap_err();
    let error = error.as_db_error().unwrap();
    assert_eq!(
        (error.code().code(), error.detail()),
        ("22P02", Some("COPY, line 1, column a: \"x\""))
    );
    // A client may give up.
    drop(client.copy_in::<_, bytes::Bytes>("copyin").await.unwrap());
    assert_eq!(client.simple_query("rows 1").await.unwrap().len(), 3);
    let mut raw = RawWireClient::connect(running.server.address()).await;
    for (end, expected) in
        [((b'f', &b"no more\0"[..]), "57014"), ((b'c', b""), "GCZ"), ((b'Q', b"rows 1\0"), "08P01")]
    {
        raw.send(b'Q', b"copyin\0").await;
        raw.send(b'd', b"1,a\n").await;
        raw.send(end.0, end.1).await;
        let (kinds, code) = raw.answer().await;
        assert_eq!(code.unwrap_or(String::from_utf8(kinds).unwrap()), expected);
    }
    assert_eq!(running.fake.0.copied.lock().len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn names_are_checked() {
    let running = start(FakeSessionFactory::default()).await;
    let mut raw = RawWireClient::connect(running.server.address()).await;
    for (message, expected) in [
        ((b'P', &b"s\0rows 1\0\0\0"[..]), "1Z"),
        ((b'P', b"s\0rows 1\0\0\0"), "42P05"),
        ((b'P', b"\0rows 1; rows 2\0\0\0"), "42601"),
        ((b'P', b"\0 \0\0\0"), "1Z"),
        ((b'B', b"\0\0\0\0\0\0\0\0"), "2Z"),
        ((b'B', b"\0gone\0\0\0\0\0\0\0"), "26000"),
        ((b'B', b"\0s\0\0\0\0\x01\0\0\0\x01a\0\0"), "08P01"),
        ((b'E', b"gone\0\0\0\0\0"), "34000"),
        ((b'D', b"Sgone\0"), "26000"),
        ((b'D', b"Ss\0"), "tTZ"),
        ((b'D', b"X\0"), "08P01"),
        ((b'D', b"Pdeclared\0"), "TZ"),
        ((b'P', b"other\0rows 1\0\0\0"), "1Z"),
        ((b'Q', b"deallocate\0"), "CZ"),
        ((b'D', b"Sother\0"), "26000"),
        ((b'P', b"s\0rows 1\0\0\0"), "1Z"),
        ((b'C', b"Sgone\0"), "3Z"),
        ((b'C', b"Ss\0"), "3Z"),
        ((b'D', b"Ss\0"), "26000"),
        ((b'F', b""), "0A000"),
    ] {
        raw.send(message.0, message.1).await;
        if !matches!(message.0, b'Q' | b'F') {
            raw.send(b'S', b"").await;
        }
        let (kinds, code) = raw.answer().await;
        assert_eq!(code.unwrap_or(String::from_utf8(kinds).unwrap()), expected, "{message:?}");
    }
    // A simple query is always answered with ReadyForQuery.
    raw.send(b'Q', b"\xff\0").await;
    assert_eq!(raw.answer().await, (b"EZ".to_vec(), Some("22021".into())));
}
