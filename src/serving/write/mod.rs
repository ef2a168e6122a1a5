//! What a write computes and checks; `eddyline_session::write` decides when, and sends it.
//!
//! Reading order: [`rows`] (the rows of INSERT, UPDATE and DELETE), [`conflict`] (ON CONFLICT), [`changes`] (a transaction's uncommitted rows),
//! [`keys`] (rows by the values of any columns), [`constraints`], [`reads`] (what SERIALIZABLE validates), [`locks`] and [`held`].

pub mod changes;
pub mod conflict;
pub mod constraints;
mod declared_types;
pub mod held;
pub mod keys;
pub mod locks;
pub mod reads;
pub mod rows;
