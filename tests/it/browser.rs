//! In Chromium, no cross-origin page can run SQL, not even through DNS rebinding.

use crate::harness::{TestServer, until, value};
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;

/// Tries same-origin, CORS, no-cors and form requests, and reports the results in its title.
const PAGE: &str = r#"<!doctype html><title>loaded</title><iframe name=f></iframe><script>
const sql = n => JSON.stringify({ sql: `CREATE TABLE ${n} (k INT PRIMARY KEY)` });
const json = { 'content-type': 'application/json' };
const ask = (what, url, options) => fetch(url, options).then(r => what + r.status, () => what + 'refused');
(async () => {
  const said = [
    await ask('own:', '/v1/sql', { method: 'POST', headers: json, body: sql('own') }),
    await ask('read:', '/v1/tables/t/rows'),
    await ask('other:', 'http://SERVER/v1/sql', { method: 'POST', headers: json, body: sql('other') }),
    await ask('blind:', 'http://SERVER/v1/sql', { method: 'POST', mode: 'no-cors', body: sql('blind') }),
  ];
  const form = document.createElement('form');
  Object.assign(form, { action: 'http://SERVER/v1/sql', method: 'POST', enctype: 'text/plain', target: 'f' });
  const field = document.createElement('input');
  [field.name, field.value] = ['{"sql": "CREATE TABLE form (k INT PRIMARY KEY)", "x": "', '"}'];
  form.append(field);
  document.body.append(form);
  form.submit();
  await new Promise(done => setTimeout(done, 500));
  document.title = said.join(' ');
})();
</script>"#;

/// Simulates DNS rebinding: serves `/page` and proxies everything else to the server. Returns its
/// port.
async fn start_site(server: String) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let port = listener.local_addr().expect("an address").port();
    tokio::spawn(async move {
        while let Ok((mut browser, _)) = listener.accept().await {
            let server = server.clone();
            tokio::spawn(async move {
                let mut start = vec![0; 64 << 10];
                let length = browser.read(&mut start).await.unwrap_or(0);
                if start.starts_with(b"GET /page") {
                    let page = PAGE.replace("SERVER", &server);
                    let head = format!(
                        "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: \
                         {}\r\nConnection: close\r\n\r\n",
                        page.len()
                    );
                    let _ = browser.write_all((head + &page).as_bytes()).await;
                    return;
                }
                let mut behind = TcpStream::connect(&server).await.expect("the server listens");
                behind.write_all(&start[..length]).await.expect("the server reads");
                let _ = tokio::io::copy_bidirectional(&mut browser, &mut behind).await;
            });
        }
    });
    port
}

/// Opens a page and gives what it shows after its script has run.
async fn page(profile: &Path, url: &str) -> String {
    let mut chromium = Command::new("chromium");
    chromium.args([
        "--headless",
        "--no-sandbox",
        "--disable-gpu",
        "--disable-quic",
        "--no-first-run",
        "--disable-background-networking",
    ]);
    chromium.args([
        "--host-resolver-rules=MAP *.example 127.0.0.1",
        "--virtual-time-budget=20000",
        "--dump-dom",
    ]);
    chromium.arg(format!("--user-data-dir={}", profile.display())).arg(url).kill_on_drop(true);
    // Virtual time stops while a request is open, so its budget is no timeout.
    let output = tokio::time::timeout(Duration::from_secs(120), chromium.output())
        .await
        .expect("chromium exits in time")
        .expect("chromium runs: install the package `chromium`");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// The title of a page after its script has run.
async fn visit(profile: &Path, url: &str) -> String {
    let page = page(profile, url).await;
    let title = page.split_once("<title>").and_then(|(_, rest)| rest.split_once("</title>"));
    title.unwrap_or_else(|| panic!("{page}")).0.to_owned()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "nightly"]
async fn pages_of_other_sites_run_no_sql() {
    let (dir, profile) =
        (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    client.batch_execute("CREATE TABLE t (k INT PRIMARY KEY)").await.expect("created");
    let port = start_site(server.http.clone()).await;
    const MADE: &str =
        "SELECT count(*) FROM eddy_catalog.jobs WHERE name IN ('own', 'other', 'blind', 'form')";

    // Another site's name now resolves to this server.
    assert_eq!(
        visit(profile.path(), &format!("http://rebound.example:{port}/page")).await,
        "own:403 read:403 other:refused blind:refused"
    );
    assert_eq!(value(&client, MADE).await, "0");
    // Control: from the server's own origin, the same page does run SQL.
    assert_eq!(
        visit(profile.path(), &format!("http://127.0.0.1:{port}/page")).await,
        "own:200 read:200 other:refused blind:refused"
    );
    until(&client, "SELECT name FROM eddy_catalog.jobs WHERE name <> 't'", |r| r == [["own"]])
        .await;
}
