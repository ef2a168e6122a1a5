//! What memory is used for.

/// The purpose of a reservation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemoryKind {
    /// The operators of a query, and the rows that a statement computes.
    Query,
    /// Rows and responses that wait for their client.
    Result,
    Cursor,
    Feed,
    /// Messages, request bodies and parameters.
    Request,
    /// Syntax trees.
    Parser,
    /// Bound statements.
    Plan,
    /// What a transaction holds until it commits.
    Transaction,
    /// The engines of JavaScript functions.
    Function,
    /// The changes that a sink is delivering.
    Sink,
    /// The cached state of streaming operators.
    State,
    BlockCache,
    SharedBuffer,
}

impl MemoryKind {
    pub const ALL: [MemoryKind; 13] = [
        Self::Query,
        Self::Result,
        Self::Cursor,
        Self::Feed,
        Self::Request,
        Self::Parser,
        Self::Plan,
        Self::Transaction,
        Self::Function,
        Self::Sink,
        Self::State,
        Self::BlockCache,
        Self::SharedBuffer,
    ];

    /// As metrics and `eddy_catalog.memory` show it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Query => "query",
            Self::Result => "result",
            Self::Cursor => "cursor",
            Self::Feed => "feed",
            Self::Request => "request",
            Self::Parser => "parser",
            Self::Plan => "plan",
            Self::Transaction => "transaction",
            Self::Function => "function",
            Self::Sink => "sink",
            Self::State => "state",
            Self::BlockCache => "block_cache",
            Self::SharedBuffer => "shared_buffer",
        }
    }

    /// Whether it counts against [`MemoryPlan::work_bytes`](crate::MemoryPlan::work_bytes). The
    /// other kinds are never refused: they have shares of their own, and are written to the store
    /// or read from it again.
    pub fn is_work(self) -> bool {
        !matches!(self, Self::State | Self::BlockCache | Self::SharedBuffer)
    }
}
