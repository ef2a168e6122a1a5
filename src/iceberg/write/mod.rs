//! Writing: `committer` leads a transaction. `definition` and `values` map SQL to Iceberg,
//! `data_files` and `delete_files` write, `locator` finds the rows to delete, and `snapshot`
//! publishes. `maintenance` schedules `compaction` and `cleanup`.

mod cleanup;
pub(crate) mod committer;
mod compaction;
mod data_files;
pub(crate) mod definition;
mod delete_files;
mod locator;
pub(crate) mod maintenance;
mod snapshot;
pub(crate) mod values;
