//! Reading: `files` lists a snapshot, `pruning` narrows it, `deletes` finds the deleted rows, and
//! `scan` reads the others through `data_file` and `projection`. `changes` compares two
//! lists of files, which `ledger` keeps.

pub(crate) mod changes;
mod data_file;
pub(crate) mod deletes;
pub(crate) mod files;
pub(crate) mod inspect;
pub(crate) mod ledger;
pub(crate) mod projection;
mod pruning;
pub(crate) mod scan;
