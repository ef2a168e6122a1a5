//! The state store: an LSM of Arrow blocks on an object store.
//!
//! One concrete type, [`Store`], with the object store as the only seam below it. The store decides
//! nothing about commits: it hands out a `VersionDelta` for an upload or a compaction, meta commits
//! it through Raft, and [`Store::install`] makes the new version readable.
//!
//! Reading order: [`store`] (the handle), `block` (sorted rows in memory), `buffer` (what is not
//! committed), `upload` (buffer to files), `memtable` and `flush` (small checkpoints), `spill`
//! (large transactions), `snapshot` (reads), `sst` (the file format), `levels` (a version, opened),
//! `merge` and `source` (the k-way merge), `scan`, `get`, `prefixes`, `cache`, `filter`, `prefetch`
//! and `refill` (hiding a remote store's latency), [`compaction`], `history` (retention),
//! `row_versions` (changes by commit), [`verify`], [`backup`], `garbage` (unreferenced files),
//! `stats`.

pub mod backup;
mod block;
mod buffer;
mod cache;
pub mod compaction;
mod dense;
pub mod difference;
mod filter;
mod flush;
mod garbage;
mod get;
mod history;
mod levels;
mod memtable;
mod merge;
mod prefetch;
mod prefixes;
mod refill;
mod row_groups;
mod row_versions;
mod sample;
mod scan;
mod snapshot;
mod source;
mod spill;
mod sst;
mod stats;
pub mod store;
mod stripes;
mod upload;
pub mod verify;
mod window;

pub use garbage::{DeletionAuthority, MAX_DELETES_PER_PASS};
pub use prefetch::ReadAhead;
pub use prefixes::PrefixRows;
pub use row_groups::ScanCondition;
pub use row_versions::{RowVersionBlocks, RowVersions};
pub use sample::TableSample;
pub use snapshot::{ScanOptions, StoreSnapshot};
pub use spill::rows::{KeyedRows, SpilledRows};
pub use stats::StoreStats;
pub use store::{Store, StoreConfig};
pub use window::{KeyWindow, WindowLimit, WindowPage};
