//! The state store: an LSM of Arrow blocks on an object store.
//!
//! One concrete type, [`Store`], with the object store as the only seam below it. The store decides
//! nothing about commits: it hands out a `VersionDelta` for an upload or a compaction, meta commits
//! it through Raft, and [`Store::install`] makes the new version readable.
//!
//! Reading order, from the bottom: `block` (sorted rows in memory), `sst` (the file format and its
//! cache), `merge` and `source` (the k-way merge), `memtable` (small checkpoints), `levels` (a
//! version, opened), `buffer` (what is not committed), `snapshot` with `scan`, `get` and `prefixes`
//! (reads), `upload` (buffer to files), [`store`] (the handle). Above the handle: `flush`, `spill`
//! (large transactions), [`compaction`], `history` (retention), `row_versions` (changes by commit),
//! [`verify`], [`backup`] and `garbage` (unreferenced files).

pub mod backup;
mod block;
mod buffer;
pub mod compaction;
mod costs;
mod damage;
mod deletion;
mod dense;
pub mod difference;
mod filter;
mod flush;
mod garbage;
mod get;
mod history;
mod levels;
mod logged;
mod memtable;
mod merge;
pub mod net_changes;
mod prefixes;
mod refill;
mod retention;
mod row_versions;
mod sample;
mod scan;
mod scheduler;
mod snapshot;
mod source;
mod spill;
mod spilled_runs;
mod sst;
mod stats;
pub mod store;
mod stripes;
mod upload;
pub mod verify;
mod vnode_bounds;
mod window;

pub use deletion::DeletionAuthority;
pub use garbage::MAX_DELETES_PER_PASS;
pub use prefixes::PrefixRows;
pub use row_versions::{RowVersionBlocks, RowVersions};
pub use sample::TableSample;
pub use scan::ScanOptions;
pub use snapshot::StoreSnapshot;
pub use source::prefetch::ReadAhead;
pub use source::row_groups::ScanCondition;
pub use spill::rows::{KeyedRows, SpilledRows};
pub use stats::StoreStats;
pub use store::{Store, StoreConfig};
pub use window::{KeyWindow, WindowLimit, WindowPage};
