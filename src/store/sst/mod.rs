//! Sorted string tables: the immutable files of the store. docs/FORMAT.md gives them byte by byte.
//!
//! Reading order: [`mod@format`] (footer and index as bytes), [`encode`], [`packed`] and [`wide`]
//! (blocks), [`mod@write`] (building a file), [`read`] (opening one). Every part has a checksum,
//! and every read verifies it before it trusts a byte.

pub(crate) mod cache;
pub(crate) mod encode;
pub(crate) mod format;
pub(crate) mod packed;
pub(crate) mod read;
pub(crate) mod remote;
mod suspects;
mod wide;
pub(crate) mod write;

#[cfg(test)]
mod golden;
pub(crate) mod zone_map;
