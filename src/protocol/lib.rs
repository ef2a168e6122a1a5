//! The types that the engines share: catalog, plans, barriers, control messages and store versions.
//!
//! Reading order: [`catalog`] with [`constraint`], [`database`] and [`staging`]; [`plan`]
//! (fragments and operators); [`table`] (state tables); [`barrier`]; [`version`] and [`memtable`]
//! (committed rows); [`frontier`] (readable epochs); [`control`] (between meta and executors);
//! [`node`]; [`role`], [`privileges`] and [`visibility`] (access control); [`error_record`] (rows
//! in error); [`codec`] and [`chunk_bytes`] (serialization).
//! This crate does no I/O and knows no planner: scalar expressions are opaque bytes here.

pub mod advisory;
pub mod backfill;
pub mod barrier;
pub mod catalog;
pub mod cdc;
pub mod chunk_bytes;
pub mod codec;
mod codec_1;
pub mod column_type;
pub mod connector;
pub mod constraint;
pub mod control;
pub mod database;
pub mod declared_type;
mod definitions;
pub mod delay;
pub mod domain_type;
pub mod error_record;
pub mod fault;
pub mod fence;
pub mod frontier;
pub mod function;
pub mod guarantee;
pub mod hold;
pub mod inheritance;
pub mod initial_default;
pub mod lag;
mod lost_state;
pub mod memtable;
pub mod model_cap;
pub mod node;
pub mod persistent;
pub mod plan;
pub mod privileges;
pub mod rejections;
pub mod replacement;
pub mod resource_group;
pub mod role;
pub mod row_action;
pub mod sequence;
pub mod sink_watch;
pub mod staging;
pub mod store_change;
pub mod stored_expr;
pub mod subscription;
pub mod table;
pub mod timeline;
pub mod version;
pub mod visibility;
pub mod watermark;

pub use barrier::{Barrier, BarrierKind, BarrierMutation};
pub use catalog::{
    Catalog, ColumnDef, ConnectorSpec, Job, JobStatus, Relation, RelationBody, RelationKind,
};
pub use column_type::{ColumnType, TextLength};
pub use error_record::ErrorRecord;
pub use frontier::{Frontier, Frontiers};
pub use lost_state::LostState;
pub use plan::{
    Dispatch, Edge, EdgeFrom, Expr, Fragment, FragmentGraph, FragmentHead, OperatorKind,
    OperatorNode,
};
pub use row_action::RowAction;
pub use stored_expr::StoredExpr;
pub use table::{TableDesc, TableWrite};
pub use version::{SstInfo, StoreVersion, VersionDelta};
