//! The result of an administrative command.

use eddyline_session::outcome::Notice;

/// The result of a command.
#[derive(Default)]
pub(crate) struct CommandOutput {
    /// The values of each of the command's columns.
    pub columns: Vec<Vec<String>>,
    pub notices: Vec<Notice>,
}
