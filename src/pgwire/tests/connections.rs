//! Cancellation, disconnects, connection limits, shutdown and malformed input.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_statement_is_cancelled_by_its_key_only() {
    let running = start(FakeSessionFactory::default()).await;
    let client = Arc::new(connect(running.server.address()).await);
    let token = client.cancel_token();
    let sleeper = client.clone();
    let query = spawn::task("sleep", async move { sleeper.simple_query("sleep").await });
    clock::sleep(Duration::from_millis(50)).await;
    // A wrong secret does nothing.
    let mut stranger = TcpStream::connect(running.server.address()).await.unwrap();
    stranger.write_all(&[0, 0, 0, 16, 4, 210, 22, 46, 0, 0, 0, 1, 0, 0, 0, 8]).await.unwrap();
    clock::sleep(Duration::from_millis(50)).await;
    assert!(!query.is_finished());
    token.cancel_query(NoTls).await.unwrap();
    let error = query.await.unwrap().unwrap_err();
    assert_eq!(error.as_db_error().unwrap().code().code(), "57014");
    client.simple_query("rows 1").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_leaves_ends_its_query() {
    let running = start(FakeSessionFactory::default()).await;
    // In the middle of a statement that never ends.
    let mut raw = RawWireClient::connect(running.server.address()).await;
    raw.send(b'Q', b"sleep\0").await;
    clock::sleep(Duration::from_millis(50)).await;
    drop(raw);
    // In the middle of more rows than the sockets' buffers hold.
    let mut raw = RawWireClient::connect(running.server.address()).await;
    raw.send(b'Q', b"rows 5000000\0").await;
    let mut some = [0; 1000];
    raw.stream.read_exact(&mut some).await.unwrap();
    assert_eq!(running.fake.0.streams_dropped.load(Ordering::Relaxed), 0);
    drop(raw);
    running.query_ends().await;
    // Both connections are gone, so shutdown has nothing to wait for.
    running.stop.notify_one();
    clock::timeout(Duration::from_secs(4), running.server.join())
        .await
        .expect("no connection is left");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_reads_nothing_is_given_up() {
    let running = start(FakeSessionFactory::default()).await;
    let mut raw = RawWireClient::connect(running.server.address()).await;
    raw.send(b'Q', b"rows 5000000\0").await;
    running.query_ends().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_tells_idle_and_busy_clients() {
    let running = start(FakeSessionFactory::default()).await;
    let mut idle = RawWireClient::connect(running.server.address()).await;
    let busy = connect(running.server.address()).await;
    let query = spawn::task("sleep", async move { busy.simple_query("sleep").await });
    clock::sleep(Duration::from_millis(50)).await;
    running.stop.notify_one();
    assert_eq!(idle.answer().await.1.as_deref(), Some("57P01"));
    let error = query.await.unwrap().unwrap_err();
    assert_eq!(error.as_db_error().map(|e| e.code().code().to_owned()).as_deref(), Some("57P01"));
    clock::timeout(Duration::from_secs(4), running.server.join()).await.expect("ends in time");
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_are_bounded_and_start_up_errors_are_fatal() {
    let fake = FakeSessionFactory::default();
    fake.0.max_sessions.store(1, Ordering::Relaxed);
    let running = start(fake).await;
    let address = running.server.address();
    let mut open = Vec::new();
    for _ in 0..64 {
        open.push(TcpStream::connect(address).await.unwrap());
    }
    clock::sleep(Duration::from_millis(50)).await;
    let mut one_more = RawWireClient { stream: TcpStream::connect(address).await.unwrap() };
    assert_eq!(one_more.answer().await.1.as_deref(), Some("53300"));
    drop(open);
    clock::sleep(Duration::from_millis(100)).await;
    let config = format!("host={} port={} user=root dbname=other", address.ip(), address.port());
    let error = tokio_postgres::connect(&config, NoTls).await.err().unwrap();
    let error = error.as_db_error().unwrap();
    assert_eq!((error.severity(), error.code().code()), ("FATAL", "3D000"));
}

#[tokio::test(flavor = "multi_thread")]
async fn garbage_ends_the_connection_and_nothing_else() {
    let running = start(FakeSessionFactory::default()).await;
    let seed = random::next_u64();
    let mut rng = random::seeded(seed);
    for round in 0..300 {
        let mut bytes: Vec<u8> = (0..rng.random_range(0..300)).map(|_| rng.random()).collect();
        if rng.random() {
            // Into the message loop, with a type that exists.
            let mut raw = RawWireClient::connect(running.server.address()).await;
            if let Some(first) = bytes.first_mut() {
                *first = b"QPBDCESHXdcfFp"[rng.random_range(0..14)];
            }
            if rng.random() && bytes.len() > 5 {
                let length = bytes.len() as u32 - 1;
                bytes[1..5].copy_from_slice(&length.to_be_bytes());
            }
            let _ = raw.stream.write_all(&bytes).await;
        } else {
            let mut stream = TcpStream::connect(running.server.address()).await.unwrap();
            let _ = stream.write_all(&bytes).await;
        }
        if round % 50 == 0 {
            let client = connect(running.server.address()).await;
            assert_eq!(client.simple_query("rows 2").await.unwrap().len(), 4, "seed {seed}");
        }
    }
    // A panic in a connection would show as a lost session of the well-behaved client.
    let client = connect(running.server.address()).await;
    client.simple_query("rows 1").await.unwrap_or_else(|e| panic!("seed {seed}: {e}"));
    running.stop.notify_one();
    clock::timeout(Duration::from_secs(4), running.server.join())
        .await
        .unwrap_or_else(|| panic!("seed {seed}: a connection hangs"));
}
