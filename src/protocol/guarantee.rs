//! The delivery guarantee of a source or sink, and the settings of its peer that limit it.

use serde::{Deserialize, Serialize};

/// In ascending strength.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Delivery {
    /// Changes may be lost, or applied out of order.
    BestEffort,
    AtMostOnce,
    AtLeastOnce,
    /// A repeated change has no effect.
    Idempotent,
    ExactlyOnce,
}

impl Delivery {
    pub fn name(self) -> &'static str {
        match self {
            Self::BestEffort => "best effort",
            Self::AtMostOnce => "at most once",
            Self::AtLeastOnce => "at least once",
            Self::Idempotent => "idempotent",
            Self::ExactlyOnce => "exactly once",
        }
    }
}

/// Something that limits a guarantee.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caveat {
    /// What is left of the guarantee. `None`: it holds, or its failure is reported.
    pub remains: Option<Delivery>,
    /// A clause in lower case.
    pub cause: String,
    /// A sentence.
    pub remedy: String,
    /// A setting that may weaken the guarantee cannot be read.
    pub is_unchecked: bool,
}

impl Caveat {
    /// One that can make a result wrong without an error.
    pub fn weakens(remains: Delivery, cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Caveat { remains: Some(remains), ..Caveat::advice(cause, remedy) }
    }

    pub fn advice(cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Caveat { remains: None, cause: cause.into(), remedy: remedy.into(), is_unchecked: false }
    }

    pub fn unchecked(cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Caveat { is_unchecked: true, ..Caveat::advice(cause, remedy) }
    }

    /// The text of a warning, if it weakens the guarantee.
    pub fn warning(&self) -> Option<String> {
        Some(format!("delivery is {}: {}. {}", self.remains?.name(), self.cause, self.remedy))
    }
}

/// The guarantee that a connector's options ask for.
#[derive(Clone, Debug)]
pub struct RequestedGuarantee {
    pub delivery: Delivery,
    /// An option that would make it stronger.
    pub caveat: Option<Caveat>,
    /// It rests on settings of the peer.
    pub needs_check: bool,
}

/// The result of reading a peer's settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuaranteeCheck {
    pub caveats: Vec<Caveat>,
    /// In Unix milliseconds.
    pub checked_ms: u64,
}

impl GuaranteeCheck {
    /// The caveat that leaves the least.
    pub fn weakest(&self) -> Option<&Caveat> {
        self.caveats.iter().filter(|of| of.remains.is_some()).min_by_key(|of| of.remains)
    }
}
