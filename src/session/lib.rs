//! Statement execution, shared by the Postgres wire and REST: from text and parameters to a tag,
//! batches and notices.
//!
//! Reading order: [`frontend`] (shared state), [`session`] (one client), [`prepared`] (binding),
//! [`run`] (execution), [`write`](mod@write) (DML), [`transaction`], [`outcome`] (results).
//! DDL runs in the crate above, behind a [`DdlExecutor`].
//!
//! This crate speaks no protocol: parameters come in as Arrow arrays of one row, results go out as
//! Arrow batches. See docs/decisions/0004-session-crate.md.

// The proof that a statement's future is `Send` goes through all of the syntax tree.
#![recursion_limit = "256"]

mod audit;
pub mod budget;
pub mod client;
mod commit_conditions;
pub mod connectors;
mod control;
mod ddl_executor;
mod deadline;
mod defaults;
mod failures;
pub mod feeds;
mod file_functions;
pub mod frontend;
mod functions;
mod health;
mod identity;
pub mod internal;
mod literals;
pub mod login;
pub mod meta;
pub mod meta_client;
mod named_plans;
pub mod outcome;
mod panic_guard;
mod plan_cache;
mod plan_validity;
mod planning;
pub mod prepared;
mod query_cursor;
mod read_consistency;
mod registry;
pub mod replacement;
pub mod run;
mod sequences;
pub mod session;
mod session_catalog;
mod source_preview;
pub mod statement;
mod statement_shape;
mod statistics;
mod table_sink;
mod temporary;
mod tickets;
mod time_zone;
pub mod transaction;
mod transaction_modes;
mod variable_specs;
pub mod variables;
pub mod write;

pub use budget::{ClientMemoryAccount, ClientMemoryBudget, MemoryCharge};
pub use client::{CancelKey, ClientProtocol, DATABASE, SessionInfo, SessionOptions};
pub use connectors::{AuthorizedConnector, ConnectorAuthorizer};
pub use ddl_executor::DdlExecutor;
pub use defaults::{column_defaults, current_defaults};
pub use eddyline_planner::deploy::ApplyRequest;
pub use eddyline_planner::upgrade::migrated_catalog;
pub use eddyline_serving::feed::{ChangeBatch, FeedEvent, FeedStart as FeedFrom};
pub use eddyline_sql::parse::upload_options;
pub use eddyline_sql::statement::{CopyIn, CopyOptions};
pub use eddyline_sql::{parse, redacted_definition, unparsed_without_secrets, without_secrets};
pub use eddyline_system::SystemState;
pub use eddyline_system::health::{HealthReport, ObjectHealth, label as relation_label};
pub use eddyline_system::watermarks::WatermarkRow;
pub use feeds::ChangeFeed;
pub use file_functions::inference_notices;
pub use frontend::{Frontend, FrontendLimits, FrontendParts};
pub use functions::advisory::advisory_lock_table;
pub use identity::LoginProof;
pub use login::LoginCredentials;
pub use meta::{RaftMetaClient, RunningConnectors};
pub use meta_client::MetaClient;
pub use outcome::{CommandTag, Notice, NoticeSeverity, RowStream, StatementOutcome};
pub use registry::{SessionInbox, SuspendedStatement};
pub use run::copy::CopyRows;
pub use run::idempotency::{IdempotentInsert, IdempotentRequest};
pub use run::lookup::{KeyLookupRows, has_lookup};
pub use session::client_statement::ClientStatement;
pub use session::{Session, TimeLimit};
pub use statement::{PreparedStatement, SessionStatement};
pub use table_sink::open_table_sink;
pub use transaction::TransactionStatus;
