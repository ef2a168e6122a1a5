//! Backend messages, appended to one buffer.
//!
//! Every message is written whole; lengths are filled in at its end.

use crate::encode::{ColumnEncoder, TextSettings, WireFormat};
use arrow::datatypes::Schema;
use eddyline_session::{Notice, NoticeSeverity, TransactionStatus};
use eddyline_types::client_encoding::ClientEncoding;
use eddyline_types::wire_column::WireColumn;
use eddyline_types::{Error, Result, SqlState, SqlType};

/// Bytes that wait to be written to the socket.
#[derive(Default)]
pub(crate) struct ReplyBuffer {
    bytes: Vec<u8>,
    /// Where the last whole message ends.
    whole: usize,
    pub text_settings: TextSettings,
}

impl ReplyBuffer {
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Clears the buffer after a write, and frees it if it has grown large.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.whole = 0;
        if self.bytes.capacity() > 1 << 20 {
            self.bytes.shrink_to(64 << 10);
        }
    }

    /// Declines an encryption request with a single unframed byte.
    pub fn refuse_encryption(&mut self) {
        self.bytes.push(b'N');
        self.whole = self.bytes.len();
    }

    /// Accepts an SSLRequest.
    pub fn accept_encryption(&mut self) {
        self.bytes.push(b'S');
        self.whole = self.bytes.len();
    }

    fn message(&mut self, kind: u8, body: impl FnOnce(&mut Vec<u8>)) {
        self.bytes.push(kind);
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&[0; 4]);
        body(&mut self.bytes);
        self.close(start);
    }

    fn close(&mut self, start: usize) {
        let length = (self.bytes.len() - start) as u32;
        self.bytes[start..start + 4].copy_from_slice(&length.to_be_bytes());
        self.whole = self.bytes.len();
    }

    /// Discards a message that a panic left half-written.
    pub fn drop_partial(&mut self) {
        self.bytes.truncate(self.whole);
    }

    pub fn authentication_ok(&mut self) {
        self.message(b'R', |b| b.extend_from_slice(&0u32.to_be_bytes()));
    }

    /// A SASL message: 10 offers mechanisms, 11 continues, 12 is final.
    pub fn sasl(&mut self, step: u32, content: &str) {
        self.message(b'R', |b| {
            b.extend_from_slice(&step.to_be_bytes());
            b.extend_from_slice(content.as_bytes());
        });
    }

    /// NegotiateProtocolVersion: the supported version and the unrecognized options.
    pub fn negotiate_version(&mut self, unknown: &[String]) {
        self.message(b'v', |b| {
            b.extend_from_slice(&(3u32 << 16).to_be_bytes());
            b.extend_from_slice(&(unknown.len() as u32).to_be_bytes());
            unknown.iter().for_each(|option| text(b, option));
        });
    }

    pub fn parameter_status(&mut self, name: &str, value: &str) {
        let encoding = self.text_settings.encoding;
        self.message(b'S', |b| {
            text(b, name);
            users_text(b, value, encoding);
        });
    }

    pub fn notification(&mut self, sender: i32, channel: &str, payload: &str) {
        let encoding = self.text_settings.encoding;
        self.message(b'A', |b| {
            b.extend_from_slice(&sender.to_be_bytes());
            users_text(b, channel, encoding);
            users_text(b, payload, encoding);
        });
    }

    pub fn backend_key(&mut self, process_id: i32, secret: i32) {
        self.message(b'K', |b| {
            b.extend_from_slice(&process_id.to_be_bytes());
            b.extend_from_slice(&secret.to_be_bytes());
        });
    }

    pub fn ready_for_query(&mut self, status: TransactionStatus) {
        let byte = match status {
            TransactionStatus::Idle => b'I',
            TransactionStatus::Open => b'T',
            TransactionStatus::Failed => b'E',
        };
        self.message(b'Z', |b| b.push(byte));
    }

    /// A message without a body: ParseComplete `1`, BindComplete `2`, CloseComplete `3`, NoData
    /// `n`, PortalSuspended `s`, EmptyQueryResponse `I`.
    pub fn bare(&mut self, kind: u8) {
        self.message(kind, |_| ());
    }

    pub fn command_complete(&mut self, tag: &str) {
        self.message(b'C', |b| text(b, tag));
    }

    pub fn parameter_description(&mut self, oids: &[u32]) {
        self.message(b't', |b| {
            b.extend_from_slice(&(oids.len() as u16).to_be_bytes());
            oids.iter().for_each(|oid| b.extend_from_slice(&oid.to_be_bytes()));
        });
    }

    /// `format` returns the format of each column.
    pub fn row_description(&mut self, schema: &Schema, format: impl Fn(usize) -> WireFormat) {
        let encoding = self.text_settings.encoding;
        self.message(b'T', |b| {
            b.extend_from_slice(&(schema.fields().len() as u16).to_be_bytes());
            for (i, field) in schema.fields().iter().enumerate() {
                let stored = SqlType::of(field.data_type());
                users_text(b, field.name(), encoding);
                let told = WireColumn::of(field);
                let (table, column) = told.map_or((0, 0), |t| (t.table, t.column));
                let type_oid = told.and_then(|t| t.type_oid).unwrap_or_else(|| stored.oid());
                let modifier = told
                    .and_then(|t| t.modifier.or(t.type_oid.map(|_| -1)))
                    .unwrap_or_else(|| stored.modifier());
                b.extend_from_slice(&table.to_be_bytes());
                b.extend_from_slice(&column.to_be_bytes());
                b.extend_from_slice(&type_oid.to_be_bytes());
                b.extend_from_slice(
                    &told.and_then(|t| t.length).unwrap_or_else(|| stored.length()).to_be_bytes(),
                );
                b.extend_from_slice(&modifier.to_be_bytes());
                b.extend_from_slice(&(format(i) as u16).to_be_bytes());
            }
        });
    }

    /// CopyInResponse (`G`) or CopyOutResponse (`H`).
    pub fn copy_response(&mut self, kind: u8, columns: usize, binary: bool) {
        self.message(kind, |b| {
            b.push(u8::from(binary));
            b.extend_from_slice(&(columns as u16).to_be_bytes());
            (0..columns).for_each(|_| b.extend_from_slice(&i16::from(binary).to_be_bytes()));
        });
    }

    /// One CopyData message. On error the buffer is unchanged.
    pub fn copy_data(&mut self, body: impl FnOnce(&mut Vec<u8>) -> Result<()>) -> Result<()> {
        let (begin, mut written) = (self.bytes.len(), Ok(()));
        self.message(b'd', |out| written = body(out));
        if written.is_err() {
            self.bytes.truncate(begin);
            self.whole = begin;
        }
        written
    }

    /// One DataRow. On error the buffer is unchanged.
    pub fn data_row(&mut self, columns: &[ColumnEncoder<'_>], row: usize) -> Result<()> {
        let begin = self.bytes.len();
        self.bytes.push(b'D');
        self.bytes.extend_from_slice(&[0; 4]);
        self.bytes.extend_from_slice(&(columns.len() as u16).to_be_bytes());
        for column in columns {
            if let Err(e) = column.write(row, &mut self.bytes) {
                self.bytes.truncate(begin);
                return Err(e);
            }
        }
        if self.bytes.len() - begin > i32::MAX as usize {
            self.bytes.truncate(begin);
            return Err(Error::user(SqlState::LIMIT_EXCEEDED, "a row exceeds 2 GiB"));
        }
        self.close(begin + 1);
        Ok(())
    }

    /// An error; `severity`: `ERROR`, or `FATAL` when the connection ends.
    pub fn error(&mut self, severity: &str, error: &Error) {
        let (position, object) = (error.position().map(|p| p.to_string()), error.object());
        let fields = [
            (b'S', Some(severity)),
            (b'V', Some(severity)),
            (b'C', Some(error.sqlstate().0)),
            (b'M', Some(error.message())),
            (b'D', error.detail()),
            (b'H', error.hint()),
            (b'P', position.as_deref()),
            (b's', object.map(|object| object.schema.as_str())),
            (b't', object.map(|object| object.table.as_str())),
            (b'c', object.and_then(|object| object.column.as_deref())),
            (b'n', object.and_then(|object| object.constraint.as_deref())),
        ];
        self.fields(b'E', &fields);
    }

    pub fn notice(&mut self, notice: &Notice) {
        let severity = match notice.severity {
            NoticeSeverity::Notice => "NOTICE",
            NoticeSeverity::Warning => "WARNING",
        };
        let fields = [
            (b'S', Some(severity)),
            (b'V', Some(severity)),
            (b'C', Some(notice.sqlstate)),
            (b'M', Some(&*notice.message)),
        ];
        self.fields(b'N', &fields);
    }

    fn fields(&mut self, kind: u8, fields: &[(u8, Option<&str>)]) {
        let encoding = self.text_settings.encoding;
        self.message(kind, |b| {
            for (field, value) in fields {
                if let Some(value) = value {
                    b.push(*field);
                    users_text(b, value, encoding);
                }
            }
            b.push(0);
        });
    }
}

/// Writes a name or message, even if the client encoding lacks some of its characters.
fn users_text(bytes: &mut Vec<u8>, value: &str, encoding: ClientEncoding) {
    let start = bytes.len();
    text(bytes, value);
    let _ = encoding.encode_from(bytes, start);
}

/// Writes a null-terminated string, dropping embedded zero bytes.
fn text(bytes: &mut Vec<u8>, value: &str) {
    bytes.extend(value.bytes().filter(|b| *b != 0));
    bytes.push(0);
}
