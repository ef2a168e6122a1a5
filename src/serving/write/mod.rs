//! Computes and validates writes. `eddyline_session::write` sequences these steps and sends the result.
//!
//! Reading order: [`rows`] (the rows of INSERT, UPDATE and DELETE), [`conflict`] (ON CONFLICT), [`changes`] (a transaction's uncommitted rows),
//! [`keys`] (lookups by any columns), [`constraints`], [`reads`] (read sets for SERIALIZABLE), [`locks`] and `lock_guard`.

pub mod changes;
pub mod conflict;
pub mod constraints;
mod declared_types;
pub mod keys;
pub mod lock_guard;
pub mod locks;
pub mod reads;
pub mod rows;
pub mod versions;
