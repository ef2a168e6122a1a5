//! The Postgres wire: connections, the simple and the extended protocol, text and binary values.
//!
//! Reading order: [`server`] (listening, bounds, shutdown), `connection` (start-up and the message
//! loop), `extended` (statements and portals), [`message`] (what clients send), `reply` (what they
//! get), `encode` and `parameters` (values), [`session`] (the seam to the session crate).
//! This crate knows bytes and message order; what a statement means is the session's. Bytes from a
//! client never panic: every message is parsed inside its own length
//! (docs/decisions/0006-own-wire-messages.md).

mod array_dimensions;
mod connection;
mod copy;
mod copy_binary;
mod copy_in;
mod encode;
mod extended;
pub mod message;
mod parameters;
mod reply;
pub mod server;
pub mod session;
mod socket;
#[cfg(test)]
mod tests;
mod wire;

pub use server::{PgwireServer, serve};
