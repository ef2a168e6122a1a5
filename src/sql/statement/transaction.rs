//! Statements about transactions.

use eddyline_types::ObjectId;

/// A transaction control statement, or one that takes effect at commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionStatement {
    /// BEGIN, START TRANSACTION.
    Begin(TransactionModes),
    /// COMMIT, END; `chains`: AND CHAIN.
    Commit {
        chains: bool,
    },
    /// ROLLBACK, ABORT.
    Rollback {
        chains: bool,
    },
    /// SAVEPOINT, RELEASE SAVEPOINT, ROLLBACK TO SAVEPOINT.
    Savepoint {
        kind: SavepointKind,
        name: String,
    },
    /// SET TRANSACTION.
    Set(TransactionModes),
    /// SET SESSION CHARACTERISTICS AS TRANSACTION.
    SetDefaults(TransactionModes),
    /// SET CONSTRAINTS; no names: ALL.
    SetConstraints {
        names: Vec<String>,
        are_deferred: bool,
    },
    /// LOCK TABLE.
    Lock {
        tables: Vec<ObjectId>,
        mode: TableLock,
        nowait: bool,
    },
    Listen(String),
    /// `None`: all channels.
    Unlisten(Option<String>),
    Notify {
        channel: String,
        payload: String,
    },
}

/// The modes of BEGIN and SET TRANSACTION.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransactionModes {
    pub read_only: Option<bool>,
    pub isolation: Option<IsolationLevel>,
}

/// An isolation level, weakest first. As in PostgreSQL, the first two behave alike.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum IsolationLevel {
    ReadUncommitted,
    #[default]
    ReadCommitted,
    RepeatableRead,
    Serializable,
}

impl IsolationLevel {
    /// All levels.
    pub const ALL: [IsolationLevel; 4] = [
        IsolationLevel::ReadUncommitted,
        IsolationLevel::ReadCommitted,
        IsolationLevel::RepeatableRead,
        IsolationLevel::Serializable,
    ];

    /// As SHOW gives it.
    pub fn name(self) -> &'static str {
        match self {
            IsolationLevel::ReadUncommitted => "read uncommitted",
            IsolationLevel::ReadCommitted => "read committed",
            IsolationLevel::RepeatableRead => "repeatable read",
            IsolationLevel::Serializable => "serializable",
        }
    }
}

/// The lock that a mode of LOCK TABLE maps to. No lock blocks readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableLock {
    /// No lock, because reads use a snapshot.
    Read,
    /// The shared lock that every writer holds.
    Write,
    /// Blocks writers.
    Exclusive,
}

/// What is done with a savepoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SavepointKind {
    Set,
    Release,
    RollBack,
}
