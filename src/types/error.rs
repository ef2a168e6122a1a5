//! The one error type that crosses crate borders: what went wrong for the user, and what the caller
//! should do.
//!
//! Wording follows Postgres: a primary message without a full stop, a detail that gives facts, a
//! hint that gives advice. Errors are logged once, where they are handled.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::any::Any;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Mutex, PoisonError};

/// `Result` with [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// What the caller should do about an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErrorKind {
    /// The statement or its data is invalid: report it; a retry would fail again.
    User,
    /// A dependency is temporarily unavailable: retry with back-off.
    Unavailable,
    /// The caller lost a race or read state that was rolled back: run the statement again.
    Conflict,
    /// The user or a deadline ended the work.
    Cancelled,
    /// Stored data is corrupt: stop the work that needs it.
    Corruption,
    /// A broken invariant of ours: stop the domain and report.
    Internal,
}

/// Why something failed, where a caller must tell apart errors of one SQLSTATE. Code decides by
/// this, by the kind or by the SQLSTATE, and never by an error's words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ErrorCause {
    /// A job is quarantined. The detail is its failure, which may quote its input rows.
    Quarantined,
    /// A commit has taken too long, and may still take effect.
    CommitTimeout,
    /// No node accepts a table's locks or writes.
    TableNotRunning,
    /// A newer release wrote the data.
    NewerFormat,
    /// The object store blames the request, as for an expired token or a wrong region.
    RequestRejected,
    /// A compute node has failed or cannot be reached.
    NodeLost,
    /// An evaluation has used up its memory, which fewer rows may avoid.
    AllowanceExceeded,
    /// The bytes end inside a value.
    EndOfInput,
    /// A file ends early, and may still be being written.
    IncompleteFile,
    /// Bytes are not UTF-8.
    InvalidEncoding,
    /// A captured table must be copied again, and the hint says how.
    NeedsResnapshot,
    /// No relation has this name.
    UnknownRelation(String),
    /// Two rows have this key, given as `(a)=(1)`.
    DuplicateKey(String),
}

/// The causes that travel between nodes. Positions are part of the protocol, so a new one goes last.
const REMOTE_CAUSES: [ErrorCause; 5] = [
    ErrorCause::Quarantined,
    ErrorCause::CommitTimeout,
    ErrorCause::TableNotRunning,
    ErrorCause::NewerFormat,
    ErrorCause::RequestRejected,
];

/// A five-character SQLSTATE.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SqlState(pub &'static str);

/// Interned codes received from other nodes. The limit is well above the number of standard codes.
static INTERNED_CODES: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
const MAX_INTERNED_CODES: usize = 1000;

impl SqlState {
    /// Interns a code from another node. An invalid code becomes an internal error.
    pub fn of_code(code: &str) -> Self {
        let mut known = INTERNED_CODES.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(code) = known.get(code) {
            return SqlState(code);
        }
        let is_code =
            code.len() == 5 && code.bytes().all(|b| b.is_ascii_digit() || b.is_ascii_uppercase());
        if !is_code || known.len() == MAX_INTERNED_CODES {
            return SqlState::INTERNAL_ERROR;
        }
        let code: &'static str = Box::leak(code.into());
        known.insert(code);
        SqlState(code)
    }
}

macro_rules! states {
    ($($name:ident = $code:literal),* $(,)?) => {
        impl SqlState {
            $(pub const $name: SqlState = SqlState($code);)*
        }
    };
}

states! {
    SUCCESS = "00000", FEATURE_NOT_SUPPORTED = "0A000", CARDINALITY_VIOLATION = "21000",
    DATA_EXCEPTION = "22000", STRING_TRUNCATION = "22001", NUMERIC_OUT_OF_RANGE = "22003", NULL_NOT_ALLOWED = "22004",
    INVALID_DATETIME = "22007", DATETIME_OVERFLOW = "22008", DIVISION_BY_ZERO = "22012",
    INVALID_PARAMETER_VALUE = "22023", INVALID_TEXT = "22P02", INVALID_BINARY = "22P03", BAD_COPY_FORMAT = "22P04",
    NOT_NULL_VIOLATION = "23502", FOREIGN_KEY_VIOLATION = "23503", UNIQUE_VIOLATION = "23505", CHECK_VIOLATION = "23514",
    ACTIVE_TRANSACTION = "25001", READ_ONLY_TRANSACTION = "25006", NO_ACTIVE_TRANSACTION = "25P01", IN_FAILED_TRANSACTION = "25P02",
    INVALID_STATEMENT_NAME = "26000", DEPENDENT_OBJECTS = "2BP01", INVALID_CURSOR_NAME = "34000",
    INVALID_CATALOG_NAME = "3D000", INVALID_SCHEMA_NAME = "3F000", SERIALIZATION_FAILURE = "40001",
    SYNTAX_ERROR = "42601", INSUFFICIENT_PRIVILEGE = "42501", GROUPING_ERROR = "42803", DATATYPE_MISMATCH = "42804",
    WRONG_OBJECT_TYPE = "42809", CANNOT_COERCE = "42846", UNDEFINED_COLUMN = "42703", UNDEFINED_FUNCTION = "42883",
    UNDEFINED_TABLE = "42P01", UNDEFINED_PARAMETER = "42P02", UNDEFINED_OBJECT = "42704", DUPLICATE_COLUMN = "42701",
    DUPLICATE_TABLE = "42P07", DUPLICATE_SCHEMA = "42P06", DUPLICATE_OBJECT = "42710", DUPLICATE_PREPARED = "42P05",
    AMBIGUOUS_COLUMN = "42702", AMBIGUOUS_FUNCTION = "42725", DUPLICATE_FUNCTION = "42723", INVALID_FUNCTION_DEFINITION = "42P13", INVALID_COLUMN_REFERENCE = "42P10", INVALID_TABLE_DEFINITION = "42P16",
    INVALID_OBJECT_DEFINITION = "42P17", INDETERMINATE_DATATYPE = "42P18",
    OUT_OF_MEMORY = "53200", DISK_FULL = "53100", TOO_MANY_CONNECTIONS = "53300", LIMIT_EXCEEDED = "54000", STATEMENT_TOO_COMPLEX = "54001",
    CONFIGURATION_LIMIT_EXCEEDED = "53400",
    OBJECT_IN_USE = "55006", NOT_IN_PREREQUISITE_STATE = "55000", CANT_CHANGE_PARAM = "55P02", LOCK_NOT_AVAILABLE = "55P03",
    QUERY_CANCELED = "57014", ADMIN_SHUTDOWN = "57P01", CANNOT_CONNECT_NOW = "57P03",
    IO_ERROR = "58030", PROTOCOL_VIOLATION = "08P01", INTERNAL_ERROR = "XX000", DATA_CORRUPTED = "XX001",
}

/// An error for a user or a caller. Boxed inside, so that a `Result` stays small.
#[derive(Clone, PartialEq, Eq)]
pub struct Error(Box<ErrorInner>);

#[derive(Clone, PartialEq, Eq)]
struct ErrorInner {
    kind: ErrorKind,
    sqlstate: SqlState,
    message: String,
    detail: Option<String>,
    hint: Option<String>,
    position: Option<u32>,
    object: Option<Box<ErrorObject>>,
    cause: Option<ErrorCause>,
}

/// What a constraint violation is about. Only the frontend that found it knows: it is not
/// serialized.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ErrorObject {
    pub schema: String,
    pub table: String,
    pub column: Option<String>,
    pub constraint: Option<String>,
}

impl Error {
    /// An error of the given kind and SQLSTATE.
    pub fn new(kind: ErrorKind, sqlstate: SqlState, message: impl Into<String>) -> Self {
        Error(Box::new(ErrorInner {
            kind,
            sqlstate,
            message: message.into(),
            detail: None,
            hint: None,
            position: None,
            object: None,
            cause: None,
        }))
    }

    /// The user's statement or data are wrong.
    pub fn user(sqlstate: SqlState, message: impl Into<String>) -> Self {
        Self::new(ErrorKind::User, sqlstate, message)
    }

    /// A construct that is refused; say in the hint what to write instead.
    pub fn unsupported(message: impl Into<String>) -> Self {
        Self::user(SqlState::FEATURE_NOT_SUPPORTED, message)
    }

    /// A broken invariant of ours.
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Internal, SqlState::INTERNAL_ERROR, message)
    }

    /// Converts a caught panic: an `Error` that was thrown through infallible code is returned,
    /// anything else is an internal error.
    pub fn from_panic(panic: Box<dyn Any + Send>) -> Self {
        let panic = match panic.downcast::<Error>() {
            Ok(thrown) => return *thrown,
            Err(other) => other,
        };
        let text = panic
            .downcast_ref::<&str>()
            .map(|s| (*s).to_owned())
            .or_else(|| panic.downcast_ref::<String>().cloned());
        Self::internal(format!("panic: {}", text.unwrap_or_else(|| "of unknown kind".to_owned())))
    }

    /// Stored data is corrupt. The message should name the object, block and table.
    pub fn corruption(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Corruption, SqlState::DATA_CORRUPTED, message)
    }

    /// A dependency is temporarily unavailable.
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Unavailable, SqlState::CANNOT_CONNECT_NOW, message)
    }

    /// The work was ended by the user or a deadline.
    pub fn cancelled(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Cancelled, SqlState::QUERY_CANCELED, message)
    }

    /// Adds a detail (facts).
    pub fn with_detail(mut self, detail: impl Into<String>) -> Self {
        self.0.detail = Some(detail.into());
        self
    }

    /// Adds a hint (advice).
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.0.hint = Some(hint.into());
        self
    }

    /// Adds a hint, unless the error has one of its own.
    pub fn or_hint(mut self, hint: impl Into<String>) -> Self {
        self.0.hint.get_or_insert_with(|| hint.into());
        self
    }

    /// The same error in other words. It keeps its cause.
    pub fn with_message(mut self, message: impl Into<String>) -> Self {
        self.0.message = message.into();
        self
    }

    /// Takes the hint of another error.
    pub fn with_hint_of(mut self, other: &Error) -> Self {
        self.0.hint.clone_from(&other.0.hint);
        self
    }

    pub fn with_cause(mut self, cause: ErrorCause) -> Self {
        self.0.cause = Some(cause);
        self
    }

    pub fn cause(&self) -> Option<&ErrorCause> {
        self.0.cause.as_ref()
    }

    pub fn is_caused_by(&self, cause: ErrorCause) -> bool {
        self.0.cause == Some(cause)
    }

    /// The number of its cause between nodes; 0 if it has none that travels.
    pub fn cause_number(&self) -> u32 {
        let position = REMOTE_CAUSES.iter().position(|cause| Some(cause) == self.cause());
        position.map_or(0, |position| position as u32 + 1)
    }

    /// Restores the cause of an error from another node. Release 027af10 and stored errors have no
    /// number: what may be a quarantine then counts as one, so that its detail stays private.
    pub fn with_cause_number(mut self, number: Option<u32>) -> Self {
        self.0.cause = match number {
            Some(number) => {
                number.checked_sub(1).and_then(|at| REMOTE_CAUSES.get(at as usize)).cloned()
            }
            None => (self.0.sqlstate == SqlState::NOT_IN_PREREQUISITE_STATE)
                .then_some(ErrorCause::Quarantined),
        };
        self
    }

    /// Adds the 1-based character position in the statement's text.
    pub fn with_position(mut self, position: u32) -> Self {
        self.0.position = Some(position);
        self
    }

    /// For an error in a text that the client has not sent as a statement.
    pub fn without_position(mut self) -> Self {
        self.0.position = None;
        self
    }

    /// Puts `context: ` before the message.
    pub fn context(mut self, context: impl fmt::Display) -> Self {
        self.0.message = format!("{context}: {}", self.0.message);
        self
    }

    /// What the caller should do.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    pub fn sqlstate(&self) -> SqlState {
        self.0.sqlstate
    }

    /// The primary message.
    pub fn message(&self) -> &str {
        &self.0.message
    }

    pub fn detail(&self) -> Option<&str> {
        self.0.detail.as_deref()
    }

    pub fn hint(&self) -> Option<&str> {
        self.0.hint.as_deref()
    }

    /// 1-based character position in the statement's text, if known.
    pub fn position(&self) -> Option<u32> {
        self.0.position
    }

    /// Names the table, and the column or constraint.
    pub fn with_object(mut self, object: ErrorObject) -> Self {
        self.0.object = Some(Box::new(object));
        self
    }

    /// See [`Error::with_object`].
    pub fn object(&self) -> Option<&ErrorObject> {
        self.0.object.as_deref()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.message)?;
        if let Some(detail) = &self.0.detail {
            write!(f, " ({detail})")?;
        }
        Ok(())
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}] {self}", self.0.sqlstate.0)
    }
}

impl std::error::Error for Error {}

/// An error's parts, as they travel between nodes.
type SerializedError<'a> =
    (ErrorKind, &'a str, &'a str, Option<&'a str>, Option<&'a str>, Option<u32>);

impl Serialize for Error {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        let parts: SerializedError<'_> = (
            self.kind(),
            self.sqlstate().0,
            self.message(),
            self.detail(),
            self.hint(),
            self.position(),
        );
        parts.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Error {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        let (kind, code, message, detail, hint, position) = Deserialize::deserialize(deserializer)?;
        let code: String = code;
        let sqlstate = SqlState::of_code(&code);
        let inner = ErrorInner {
            kind,
            sqlstate,
            message,
            detail,
            hint,
            position,
            object: None,
            cause: None,
        };
        Ok(Error(Box::new(inner)).with_cause_number(None))
    }
}

/// Maps Arrow's errors to SQLSTATEs, so that a failed kernel says what Postgres would.
impl From<arrow::error::ArrowError> for Error {
    fn from(e: arrow::error::ArrowError) -> Self {
        use arrow::error::ArrowError as A;
        match e {
            A::DivideByZero => Error::user(SqlState::DIVISION_BY_ZERO, "division by zero"),
            A::ArithmeticOverflow(m) => {
                Error::user(SqlState::NUMERIC_OUT_OF_RANGE, "value out of range").with_detail(m)
            }
            A::CastError(m) => Error::user(SqlState::INVALID_TEXT, m),
            A::ParseError(m) => Error::user(SqlState::INVALID_TEXT, m),
            A::InvalidArgumentError(m) => Error::internal(m),
            other => Error::internal(other.to_string()),
        }
    }
}
