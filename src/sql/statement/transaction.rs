//! Statements about transactions.

use eddyline_types::ObjectId;

/// See the module's documentation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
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

/// What BEGIN and SET TRANSACTION say.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct TransactionModes {
    pub read_only: Option<bool>,
    pub isolation: Option<Isolation>,
}

/// An isolation level, weakest first. As in PostgreSQL, the first two behave alike.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum Isolation {
    ReadUncommitted,
    #[default]
    ReadCommitted,
    RepeatableRead,
    Serializable,
}

impl Isolation {
    /// All levels.
    pub const ALL: [Isolation; 4] =
        [Isolation::ReadUncommitted, Isolation::ReadCommitted, Isolation::RepeatableRead, Isolation::Serializable];

    /// As SHOW gives it.
    pub fn name(self) -> &'static str {
        match self {
            Isolation::ReadUncommitted => "read uncommitted",
            Isolation::ReadCommitted => "read committed",
            Isolation::RepeatableRead => "repeatable read",
            Isolation::Serializable => "serializable",
        }
    }
}

/// What a mode of LOCK TABLE comes to. No lock keeps readers out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableLock {
    /// Nothing: reads are of one snapshot.
    Read,
    /// What every writer holds.
    Write,
    /// Keeps writers out.
    Exclusive,
}

/// What is done with a savepoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum SavepointKind {
    Set,
    Release,
    RollBack,
}
