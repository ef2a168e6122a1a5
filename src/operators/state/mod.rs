//! In-memory state: hash tables over keys, columnar row arenas, and the way they are written to
//! state tables.
//!
//! Reading order: [`keys`] (key -> record of words), [`arena`] (columnar rows), [`hash`] (column
//! hashing), [`mod@write`] (sorted table writes), [`consolidation`] (consolidation). For partly
//! resident state: [`resident_keys`], [`eviction`] and [`deferred_chunks`].
//! Nothing here knows operators or SQL.

pub mod arena;
mod byte_slabs;
pub mod column;
pub mod consolidation;
pub mod deferred_chunks;
pub mod eviction;
pub mod hash;
pub mod index;
pub mod keys;
pub mod resident_keys;
pub mod write;
