//! The types that the engines share: catalog, plans, barriers, control messages and store versions.
//!
//! Reading order: [`catalog`] with [`constraint`], [`database`] and [`staging`]; [`plan`] (fragments and operators); [`table`] (state tables);
//! [`barrier`]; [`version`] (committed files); [`frontier`] (readable epochs); [`control`] (between meta and executors); [`node`];
//! [`role`], [`rights`] and [`visibility`] (access control); [`report`] (rows in error); [`codec`] and [`chunk_bytes`] (serialization).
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
