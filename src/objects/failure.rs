//! Classifies object store errors: not found, disk full, access denied, or temporarily unavailable.

use eddyline_types::ErrorCause;
use eddyline_types::{Error, ErrorKind, SqlState};

/// Turns an error of an operation on an object into ours. The text of the store goes into the
/// detail.
pub(crate) fn map(operation: &str, name: &str, error: opendal::Error) -> Error {
    use opendal::ErrorKind as K;
    let text = without_signatures(&error.to_string());
    let full = std::error::Error::source(&error)
        .and_then(|s| s.downcast_ref::<std::io::Error>())
        .is_some_and(|e| e.kind() == std::io::ErrorKind::StorageFull)
        || text.contains("No space left on device");
    let made = if full {
        Error::new(
            ErrorKind::Unavailable,
            SqlState::DISK_FULL,
            format!("could not {operation} object \"{name}\": the disk is full"),
        )
        .with_hint("Free space on the device that holds the object store.")
    } else if is_missing_bucket(&error) {
        // Jobs wait for it, as in an outage.
        Error::new(
            ErrorKind::Unavailable,
            SqlState::INVALID_PARAMETER_VALUE,
            "the bucket or container does not exist",
        )
    } else {
        match error.kind() {
            K::NotFound => {
                Error::user(SqlState::UNDEFINED_OBJECT, format!("object \"{name}\" does not exist"))
            }
            K::PermissionDenied => Error::new(
                ErrorKind::Unavailable,
                SqlState::INSUFFICIENT_PRIVILEGE,
                format!("permission denied to {operation} object \"{name}\""),
            ),
            K::ConfigInvalid => Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                "the object store's URL is not valid".to_owned(),
            ),
            _ => Error::new(
                ErrorKind::Unavailable,
                SqlState::IO_ERROR,
                format!("could not {operation} object \"{name}\""),
            ),
        }
    };
    let made =
        if is_rejection(&text) { made.with_cause(ErrorCause::RequestRejected) } else { made };
    made.with_detail(text)
}

/// Whether the response blames the request. opendal has the status only in its text.
fn is_rejection(text: &str) -> bool {
    let status: Option<u16> =
        text.split_once("{ status: ").and_then(|(_, rest)| rest.get(..3)?.parse().ok());
    match status {
        // A timeout, a conflict, throttling, and R2's closed connection.
        Some(408 | 409 | 429 | 499) => false,
        // S3 reports a stalled upload with 400.
        Some(300..500) => !text.contains("RequestTimeout"),
        _ => false,
    }
}

/// opendal has no kind for it. These are the words of S3, Azure and GCS.
pub(crate) fn is_missing_bucket(error: &opendal::Error) -> bool {
    ["NoSuchBucket", "ContainerNotFound", "specified bucket does not exist"]
        .iter()
        .any(|words| error.message().contains(words))
}

/// An error may quote the request's URL, which has the signature of an Azure SAS token.
fn without_signatures(text: &str) -> String {
    let mut parts = text.split("sig=");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, rest| {
        text + "sig=***"
            + rest.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "%+/=".contains(c))
    })
}

/// The same for errors of the local filesystem.
pub(crate) fn map_io(operation: &str, path: &std::path::Path, error: std::io::Error) -> Error {
    let state = match error.kind() {
        std::io::ErrorKind::StorageFull => SqlState::DISK_FULL,
        std::io::ErrorKind::PermissionDenied => SqlState::INSUFFICIENT_PRIVILEGE,
        _ => SqlState::IO_ERROR,
    };
    let made = Error::new(
        ErrorKind::Unavailable,
        state,
        format!("could not {operation} \"{}\": {error}", path.display()),
    );
    if state == SqlState::DISK_FULL {
        made.with_hint("Free space on the device that holds the object store.")
    } else {
        made
    }
}
