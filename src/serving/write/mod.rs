//! Computes and validates writes. `eddyline_session::write` sequences these steps and sends the
//! result.
//!
//! Reading order: [`statement_rows`] and [`rows`] (the rows of INSERT, UPDATE and DELETE),
//! [`conflict`] (ON CONFLICT), [`changes`] and [`spilled`] (a transaction's uncommitted rows),
//! [`sorter`], [`keys`] (lookups by any columns), [`constraints`], [`reads`] (read sets for
//! SERIALIZABLE), [`locks`] and `lock_guard`.

pub mod changes;
pub mod conflict;
pub mod constraints;
mod declared_types;
pub mod keys;
pub mod lock_guard;
pub mod locks;
pub mod reads;
pub mod rows;
pub mod sorter;
pub mod spilled;
pub mod statement_rows;
pub mod versions;
