//! Lost replies and a slow link, against a mock of S3.

use crate::harness::{TestServer, rows, run, value};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

#[derive(Default)]
struct MockS3 {
    objects: Mutex<BTreeMap<String, Vec<u8>>>,
    uploads: Mutex<BTreeMap<String, BTreeMap<u32, Vec<u8>>>>,
    /// So many requests with this method and this part of a target take effect and get no reply.
    lost_replies: Mutex<(&'static str, &'static str, u32)>,
    /// All request bodies share a link of so many bytes per second.
    link: Mutex<Option<f64>>,
}

impl MockS3 {
    fn server(self: &Arc<Self>, dir: &std::path::Path) -> TestServer {
        let (listener, mock) = (TcpListener::bind("127.0.0.1:0").expect("a port"), self.clone());
        let url = format!(
            "s3://b?endpoint=http://{}&access_key_id=a&secret_access_key=b",
            listener.local_addr().expect("an address")
        );
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let mock = mock.clone();
                std::thread::spawn(move || mock.serve(&socket));
            }
        });
        TestServer::start_with(dir, &["--store-url", &url], &[])
    }

    fn serve(&self, mut socket: &TcpStream) -> Option<()> {
        let mut reader = BufReader::new(socket);
        let head: Vec<String> = reader
            .by_ref()
            .lines()
            .map_while(Result::ok)
            .take_while(|line| !line.is_empty())
            .collect();
        let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name));
        let mut body = vec![0; header("content-length: ").map_or(Ok(0), str::parse).ok()?];
        for piece in body.chunks_mut(32 << 10) {
            reader.read_exact(piece).ok()?;
            let link = self.link.lock();
            std::thread::sleep(Duration::from_secs_f64(
                link.map_or(0.0, |rate| piece.len() as f64 / rate),
            ));
        }
        let (method, target) = head.first()?.trim_end_matches(" HTTP/1.1").split_once(' ')?;
        let (mut status, mut reply) = self.apply(method, &target.replace("%2F", "/"), body)?;
        let mut range = String::new();
        if let Some((from, to)) = header("range: bytes=")
            .and_then(|range| range.split_once('-'))
            .filter(|_| status == 200)
        {
            range = format!("content-range: bytes {from}-{to}/{}\r\n", reply.len());
            (status, reply) = (206, reply[from.parse().ok()?..=to.parse().ok()?].to_vec());
        }
        if let (lost_method, part, left @ 1..) = &mut *self.lost_replies.lock()
            && method == *lost_method
            && target.contains(*part)
        {
            *left -= 1;
            return None;
        }
        let head = format!(
            "HTTP/1.1 {status} X\r\n{range}etag: \"e\"\r\ncontent-length: {}\r\nconnection: \
             close\r\n\r\n",
            reply.len()
        );
        socket
            .write_all(&[head.as_bytes(), if method == "HEAD" { &[] } else { &reply }].concat())
            .ok()
    }

    fn apply(&self, method: &str, target: &str, body: Vec<u8>) -> Option<(u16, Vec<u8>)> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let option = |name: &str| query.split('&').find_map(|pair| pair.strip_prefix(name));
        let key = path.strip_prefix("/b/").unwrap_or_default().to_owned();
        let (mut objects, mut uploads) = (self.objects.lock(), self.uploads.lock());
        let missing =
            |code: &str| Some((404, format!("<Error><Code>{code}</Code></Error>").into_bytes()));
        let mut reply = String::new();
        match (method, option("uploadId=")) {
            ("GET", _) if key.is_empty() => {
                for (name, bytes) in objects
                    .iter()
                    .filter(|(name, _)| name.starts_with(option("prefix=").unwrap_or_default()))
                {
                    let size = bytes.len();
                    reply += &format!(
                        "<Contents><Key>{name}</Key><Size>{size}</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
                    );
                }
                reply = format!(
                    "<ListBucketResult><IsTruncated>false</IsTruncated>{reply}</ListBucketResult>"
                );
            }
            ("GET" | "HEAD", _) => {
                return objects
                    .get(&key)
                    .map(|bytes| (200, bytes.clone()))
                    .or_else(|| missing("NoSuchKey"));
            }
            ("PUT", None) => drop(objects.insert(key, body)),
            ("PUT", Some(_)) => drop(
                uploads.entry(key).or_default().insert(option("partNumber=")?.parse().ok()?, body),
            ),
            ("POST", None) => {
                reply += "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>"
            }
            ("POST", Some(_)) => {
                let Some(parts) = uploads.remove(&key) else { return missing("NoSuchUpload") };
                objects.insert(key, parts.into_values().collect::<Vec<_>>().concat());
                reply +=
                    "<CompleteMultipartUploadResult><ETag>e</ETag></CompleteMultipartUploadResult>";
            }
            (_, None) => drop(objects.remove(&key)),
            (_, Some(_)) => drop(uploads.remove(&key)),
        }
        Some((if method == "DELETE" { 204 } else { 200 }, reply.into_bytes()))
    }
}

/// Inserts about so many MiB that do not compress.
fn insert(mebibytes: u32) -> String {
    let hashes: Vec<String> = (0..16).map(|n| format!("md5('{n}-' || g)")).collect();
    format!(
        "INSERT INTO t SELECT g, {} FROM generate_series(1, {}) g",
        hashes.join(" || "),
        mebibytes * 2048
    )
}

#[tokio::test]
async fn a_lost_reply_to_the_ownership_mark_does_not_stop_the_server() {
    for folder in ["starts/", "cluster/"] {
        let (mock, dir) = (Arc::new(MockS3::default()), tempfile::tempdir().expect("a directory"));
        // The request and all its retries.
        *mock.lost_replies.lock() = ("PUT", folder, 5);
        let server = mock.server(dir.path());
        let client = server.connect().await;
        // Compaction waits until the claim is complete.
        for sql in [
            "CREATE TABLE t (id int)",
            "INSERT INTO t VALUES (1)",
            "INSERT INTO t VALUES (2)",
            "VACUUM FULL",
        ] {
            run(&client, sql).await;
        }
        assert_eq!(
            (value(&client, "SELECT count(*) FROM t").await.as_str(), mock.lost_replies.lock().2),
            ("2", 0)
        );
    }
}

#[tokio::test]
#[cfg_attr(debug_assertions, ignore = "needs a release build")]
async fn a_lost_reply_to_complete_multipart_upload_does_not_roll_back() {
    let (mock, dir) = (Arc::new(MockS3::default()), tempfile::tempdir().expect("a directory"));
    let server = mock.server(dir.path());
    let client = server.connect().await;
    run(&client, "CREATE TABLE t (id int PRIMARY KEY, s text)").await;
    *mock.lost_replies.lock() = ("POST", "uploadId", 1);
    run(&client, &insert(20)).await;
    assert_eq!(mock.lost_replies.lock().2, 0, "no reply was lost");
    assert_eq!(rows(&client, "VERIFY STORE").await, Vec::<Vec<String>>::new());
}

#[tokio::test]
#[ignore = "nightly"]
async fn a_large_upload_finishes_over_five_megabits() {
    let (mock, dir) = (Arc::new(MockS3::default()), tempfile::tempdir().expect("a directory"));
    let server = mock.server(dir.path());
    let client = server.connect().await;
    run(
        &client,
        "CREATE TABLE t (id int PRIMARY KEY, s text); SET synchronous_commit = off; SET \
         read_freshness = committed",
    )
    .await;
    *mock.link.lock() = Some(5e6 / 8.0);
    run(&client, &insert(53)).await;
    tokio::time::sleep(Duration::from_secs(90)).await;
    crate::harness::until(&client, "SELECT count(*) FROM t", |rows| {
        rows == [[(53 * 2048).to_string()]]
    })
    .await;
}
