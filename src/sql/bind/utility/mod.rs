//! Statements about the session, the server and running jobs.

pub(super) mod analyze;
pub(super) mod feed;
pub(super) mod session;
pub(super) mod show;
pub(super) mod verify;
