//! State that a replacement or a drop loses, because no rebuild can compute it again.

use std::fmt;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LostState {
    /// What a view has read from the source of this name.
    SourceRows(String),
    /// The rows that have expired from the table of this name.
    ExpiredRows(String),
    LookedUpValues,
    /// The results of a temporal join that looks rows up again.
    RepeatedLookups,
    ChatAnswers,
    Embeddings,
    History,
    SinkPosition,
    /// The changes of a subscription.
    RetainedChanges,
    /// The results for windows whose rows have since left their input.
    ClosedWindows,
    /// That of the operator of this name, which does not say whether it can be computed again.
    Operator(&'static str),
    /// The rows of a table.
    Rows,
    /// What a step of a table's migration says that it loses.
    Migrated(&'static str),
}

impl fmt::Display for LostState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::SourceRows(name) => return write!(f, "what it has read from source \"{name}\""),
            Self::ExpiredRows(name) => {
                return write!(f, "the rows that have expired from \"{name}\"");
            }
            Self::Operator(name) => return write!(f, "the state of its {name} operator"),
            Self::ClosedWindows => "the windows that it has closed",
            Self::LookedUpValues => "the values that its temporal join has looked up",
            Self::RepeatedLookups => "the results of its temporal join for rows that change",
            Self::ChatAnswers => "the answers of its chat model",
            Self::Embeddings => "its embeddings",
            Self::History => "the earlier versions in its history()",
            Self::SinkPosition => "its record of what it has delivered",
            Self::RetainedChanges => "the changes that it has retained",
            Self::Rows => "its rows",
            Self::Migrated(what) => what,
        })
    }
}

impl LostState {
    /// Several, joined by "and".
    pub fn listed(all: &[LostState]) -> String {
        Vec::from_iter(all.iter().map(ToString::to_string)).join(" and ")
    }
}
