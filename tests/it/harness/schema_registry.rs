//! A mock of Confluent's schema registry that serves fixed schemas to readers.

use serde_json::json;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

/// Listens until the test program ends.
pub struct MockSchemaRegistry {
    pub url: String,
}

impl MockSchemaRegistry {
    /// With schemas by number, the subject of each, and the password that it wants.
    pub fn start(schemas: Vec<(u32, &'static str, String)>) -> MockSchemaRegistry {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let schemas = Arc::new(schemas);
        std::thread::spawn(move || {
            for connection in listener.incoming().flatten() {
                let schemas = schemas.clone();
                std::thread::spawn(move || answer(connection, &schemas));
            }
        });
        MockSchemaRegistry { url }
    }
}

fn answer(connection: TcpStream, schemas: &[(u32, &str, String)]) {
    let mut reader = BufReader::new(connection);
    loop {
        let mut request = String::new();
        if reader.read_line(&mut request).unwrap_or(0) == 0 {
            return;
        }
        let mut allowed = false;
        loop {
            let mut header = String::new();
            if reader.read_line(&mut header).unwrap_or(0) <= 2 {
                break;
            }
            // user:password
            allowed |=
                header.trim_end().eq_ignore_ascii_case("authorization: basic dXNlcjpwYXNzd29yZA==");
        }
        let path = request.split(' ').nth(1).unwrap_or_default();
        let found = match path.trim_start_matches('/').split('/').collect::<Vec<_>>().as_slice() {
            ["schemas", "ids", id] => schemas.iter().find(|(n, ..)| n.to_string() == *id),
            ["subjects", subject, "versions", "latest"] => {
                schemas.iter().rev().find(|(_, s, _)| s == subject)
            }
            _ => None,
        };
        let (status, body) = match found {
            _ if !allowed => {
                ("401 Unauthorized", json!({"error_code": 401, "message": "who are you?"}))
            }
            Some((id, subject, schema)) => {
                ("200 OK", json!({"id": id, "subject": subject, "version": 1, "schema": schema}))
            }
            None => ("404 Not Found", json!({"error_code": 40403, "message": "Schema not found"})),
        };
        let body = body.to_string();
        let head = format!(
            "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        if reader.get_mut().write_all((head + &body).as_bytes()).is_err() {
            return;
        }
    }
}
