//! Statements about the session and the server.

pub mod feed;
pub mod session;
pub mod verify;
