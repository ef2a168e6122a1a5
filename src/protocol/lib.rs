//! The nouns that the engines share: what exists, what runs, how an epoch is closed, which files make a version.
//!
//! Reading order: [`catalog`] (what exists) with [`constraint`], [`database`] and [`staging`], [`plan`] (fragments and operators of a job), [`table`] (state tables),
//! [`barrier`] (how an epoch closes), [`version`] (files of a committed epoch), [`frontier`] (how far a reader may look),
//! [`control`] (who tells whom what: meta and the executor), [`node`] (the processes of a cluster), [`role`] and [`rights`] (who may do what), [`visibility`] (who may see a job's errors), [`report`] (poison rows), [`codec`] (bytes of all this) and [`chunk_bytes`] (of rows).
//! This crate does no I/O and knows no planner: scalar expressions are opaque bytes here.

pub mod barrier;
pub mod capture;
pub mod catalog;
pub mod chunk_bytes;
pub mod codec;
mod codec_1;
pub mod connector;
pub mod constraint;
pub mod control;
pub mod database;
pub mod declared;
mod definitions;
pub mod fence;
pub mod frontier;
pub mod function;
pub mod node;
pub mod plan;
pub mod report;
pub mod rights;
pub mod role;
pub mod sequence;
pub mod staging;
pub mod subscription;
pub mod table;
pub mod version;
pub mod visibility;
pub mod watermark;

pub use barrier::{Barrier, BarrierKind, Mutation};
pub use catalog::{Catalog, ColumnDef, ConnectorSpec, Job, JobStatus, Relation, RelationKind, TextLength};
pub use frontier::{Frontier, Frontiers};
pub use plan::{Dispatch, Edge, EdgeFrom, Expr, Fragment, FragmentGraph, Head, Node, NodeKind};
pub use report::ErrorRecord;
pub use table::{TableDesc, TableWrite};
pub use version::{SstInfo, Version, VersionDelta};
