//! In-memory state: hash tables over keys, columnar row arenas, and the way they are written to state tables.
//!
//! Reading order: [`keys`] (key -> record of words), [`arena`] (columnar rows), [`hash`] (column hashing), [`mod@write`] (sorted table writes),
//! [`net`] (consolidation). For partly resident state: [`known`], [`recent`] and [`waiting`].
//! Nothing here knows operators or SQL.

pub mod arena;
mod blob;
pub mod column;
pub mod hash;
pub mod index;
pub mod keys;
pub mod known;
pub mod net;
pub mod recent;
pub mod waiting;
pub mod write;
