//! Writes: every row that a session changes passes here, whether a statement, COPY, REST or a sink
//! brings it.
//!
//! Reading order: [`statement`] (INSERT, UPDATE, DELETE: compute, lock, check, hand over),
//! [`compound`] (MERGE and data-modifying WITH), [`bulk`] and `bulk_steps` (statements that
//! are larger than memory),
//! [`locks`], [`constraints`] with `checks` and `actions`, [`isolation`] (snapshots, and what they
//! forbid), [`commit`] (the end of a transaction), [`request`] (its way to the tables and meta),
//! [`retry`], `abandoned`. The rows themselves are computed and compared by
//! `eddyline_serving::write`.

mod abandoned;
mod actions;
pub mod bulk;
mod bulk_steps;
pub mod catalog_changes;
pub(crate) mod checks;
pub mod commit;
pub(crate) mod compound;
pub(crate) mod conditions;
pub mod constraints;
pub(crate) mod isolation;
pub mod locks;
pub mod pin;
pub mod request;
pub(crate) mod retry;
pub mod statement;
mod step_keys;
