//! Statement execution, shared by the Postgres wire and REST: from text and parameters to a tag, batches and notices.
//!
//! Reading order: [`frontend`] (shared state), [`session`] (one client), [`prepared`] (binding), [`run`] (execution), `write` (DML),
//! `ddl` and `session_catalog`, [`transaction`], `control` (advisory locks, NOTIFY), [`variables`], [`outcome`] (results), `meta_client`,
//! `registry` (open sessions), [`feeds`], [`budget`] (client memory), `audit`, and for authentication [`login`], [`scram`], `tokens`,
//! `login_throttle` and [`tls`].
//! This crate speaks no protocol: parameters come in as Arrow arrays of one row, results go out as Arrow batches. Layer 5, see
//! docs/decisions/0004-session-crate.md.

// The proof that a statement's future is `Send` goes through all of the syntax tree.
#![recursion_limit = "256"]

mod audit;
pub mod budget;
mod capture_host;
mod connectors;
mod contained;
mod control;
pub mod coordinator;
mod ddl;
mod defaults;
mod draft;
pub mod feeds;
pub mod frontend;
pub mod guessing;
pub mod login;
pub mod meta;
mod modes;
mod numbers;
pub mod outcome;
pub mod prepared;
mod registry;
pub mod run;
pub mod scram;
pub mod session;
mod table_sink;
mod temporary;
#[cfg(test)]
mod testing;
pub mod tls;
mod tokens;
pub mod transaction;
mod upgrade;
pub mod variables;
mod write;
mod zone;

pub use budget::{Account, Budget, Charge};
pub use capture_host::capture_host;
pub use connectors::{Authorized, Authorizer};
pub use coordinator::Coordinator;
pub use defaults::column_defaults;
pub use eddyline_serving::feed::{From as FeedFrom, News, Part};
pub use eddyline_serving::system::SystemState;
pub use eddyline_serving::system::watermarks::WatermarkRow;
pub use eddyline_sql::statement::{CopyIn, CopyOptions};
pub use eddyline_sql::upgrade::migrated_catalog;
pub use eddyline_sql::{parse, redacted_definition, unparsed_without_secrets, without_secrets};
pub use feeds::Feed;
pub use frontend::{DATABASE, Frontend, FrontendParts, Limits, Protocol, SessionInfo, SessionOptions};
pub use guessing::Turn;
pub use login::Credentials;
pub use meta::MetaCoordinator;
pub use outcome::{Notice, Outcome, RowStream, Severity, Tag};
pub use prepared::Prepared;
pub use registry::Inbox;
pub use run::lookup::{Found, has_lookup};
pub use run::once::{Done, Request};
pub use session::{CancelKey, Session, Statement, TimeLimit, TransactionStatus};
pub use table_sink::open_table_sink;
