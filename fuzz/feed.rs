//! Sends a fuzz input to a running server, through one of its network interfaces.
//!
//! Used by the fuzzer (`main.rs`) and by the test that repeats what it has found
//! (`tests/it/fuzz.rs`).
#![allow(
    clippy::disallowed_methods,
    reason = "it stands outside the server and keeps its own time"
)]

use std::io::{Error, ErrorKind, Read, Result, Write};
use std::net::TcpStream;
use std::time::Duration;

/// Longer than any answer may take.
const HANG: Duration = Duration::from_secs(30);

/// Inputs run as this user, who cannot lock others out.
pub const USER: &str = "fuzz";

/// Creates the objects that inputs refer to. Root repeats it periodically to clean up.
pub const SETUP: &str = "
    DROP SCHEMA IF EXISTS f CASCADE; CREATE SCHEMA f; GRANT USAGE, CREATE ON SCHEMA f TO fuzz;
    CREATE TABLE f.t (id INT PRIMARY KEY, a BIGINT, b TEXT, c NUMERIC(10,2), d TIMESTAMP, e DOUBLE PRECISION, f BOOLEAN, g INT[], h JSONB, i UUID);
    CREATE TABLE f.u (x INT, y TEXT DEFAULT 'y', z SERIAL);
    CREATE MATERIALIZED VIEW f.v AS SELECT b, count(*) AS n, sum(a) AS s FROM f.t GROUP BY b;
    INSERT INTO f.t (id, a, b, c, d, g, h) VALUES (1, 2, 'x', 1.5, '2020-01-01', '{1,2}', '{\"k\": [1]}'), (2, NULL, NULL, 0, NULL, NULL, NULL);
    GRANT ALL ON f.t, f.u, f.v TO fuzz";

#[derive(Clone, Copy, Debug)]
pub enum FuzzTarget {
    /// The first bytes of a Postgres connection.
    Startup,
    /// Messages of the Postgres wire, each with its right length; a byte 0x1f ends one.
    Wire,
    /// The text of a simple query.
    Sql,
    /// An HTTP request: its method's first letter and path up to a line's end, then the body.
    Rest,
    /// Rows as an Arrow stream.
    Arrow,
    /// Rows of a COPY; the first byte chooses the format.
    Copy,
}

/// All of them, by name.
pub const DOORS: [(&str, FuzzTarget); 6] = [
    ("startup", FuzzTarget::Startup),
    ("wire", FuzzTarget::Wire),
    ("sql", FuzzTarget::Sql),
    ("rest", FuzzTarget::Rest),
    ("arrow", FuzzTarget::Arrow),
    ("copy", FuzzTarget::Copy),
];

/// Sends an input and waits until it is processed. Fails if the server hangs or is unreachable.
pub fn feed(door: FuzzTarget, input: &[u8], pg: &str, http: &str) -> Result<()> {
    // Setting a password would enable authentication and lock the fuzzer out.
    if input.windows(8).any(|w| w.eq_ignore_ascii_case(b"password")) {
        return Ok(());
    }
    match door {
        FuzzTarget::Startup => exchange(connect(pg)?, input),
        FuzzTarget::Wire => {
            let messages: Vec<u8> = input
                .split(|b| *b == 0x1f)
                .filter_map(|m| Some(message(*m.first()?, &m[1..])))
                .flatten()
                .collect();
            session(pg, &messages)
        }
        FuzzTarget::Sql => session(pg, &message(b'Q', &[input, b"\0"].concat())),
        FuzzTarget::Copy => {
            let (format, rows) = input.split_first().unwrap_or((&0, b""));
            let format = ["text", "csv", "binary"][usize::from(format % 3)];
            let copy = format!("COPY f.t FROM STDIN WITH (FORMAT {format})\0");
            session(
                pg,
                &[message(b'Q', copy.as_bytes()), message(b'd', rows), message(b'c', b"")].concat(),
            )
        }
        FuzzTarget::Rest => {
            let end = input.iter().position(|b| *b == b'\n').unwrap_or(input.len());
            let (line, body) = (&input[..end], input.get(end + 1..).unwrap_or_default());
            let (method, path) = match line.split_first() {
                Some((b'G', path)) => ("GET", path),
                Some((b'D', path)) => ("DELETE", path),
                Some((_, path)) => ("POST", path),
                None => ("GET", line),
            };
            request(http, method, path, "application/json", body)
        }
        FuzzTarget::Arrow => request(
            http,
            "POST",
            b"/v1/tables/f.t/rows",
            "application/vnd.apache.arrow.stream",
            input,
        ),
    }
}

fn connect(address: &str) -> Result<TcpStream> {
    let stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(HANG))?;
    stream.set_write_timeout(Some(HANG))?;
    Ok(stream)
}

fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    [&[kind][..], &(body.len() as u32 + 4).to_be_bytes(), body].concat()
}

/// Logs in, sends messages and leaves.
fn session(pg: &str, messages: &[u8]) -> Result<()> {
    let parameters = format!(
        "user\0{USER}\0database\0dev\0options\0-c statement_timeout=1000 -c search_path=f\0\0"
    );
    let hello = [
        &(parameters.len() as u32 + 8).to_be_bytes()[..],
        &(3u32 << 16).to_be_bytes(),
        parameters.as_bytes(),
    ]
    .concat();
    // A COPY that was not ended would wait for more: the last message ends it, too.
    exchange(
        connect(pg)?,
        &[&hello, messages, &message(b'f', b"\0"), &message(b'S', b""), &message(b'X', b"")]
            .concat(),
    )
}

fn request(http: &str, method: &str, path: &[u8], kind: &str, body: &[u8]) -> Result<()> {
    let path: Vec<u8> = path.iter().copied().filter(|b| b.is_ascii_graphic()).collect();
    let head = format!(
        " HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\nauthorization: Basic \
         ZnV6ejo=\r\ncontent-type: {kind}\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    exchange(connect(http)?, &[method.as_bytes(), b" ", &path, head.as_bytes(), body].concat())
}

/// Writes everything, then reads to the end.
fn exchange(mut stream: TcpStream, bytes: &[u8]) -> Result<()> {
    // The server may have ended the connection: that is an answer.
    let _ = stream.write_all(bytes).and_then(|()| stream.shutdown(std::net::Shutdown::Write));
    let mut answer = [0; 16 << 10];
    loop {
        match stream.read(&mut answer) {
            Ok(0) => return Ok(()),
            Ok(_) => {}
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                return Err(Error::new(ErrorKind::TimedOut, "the server does not answer"));
            }
            Err(_) => return Ok(()),
        }
    }
}
