//! Positions in the oplog are cluster times. The events of a transaction or a batch share one, and
//! are applied together or not at all. So a time never points into their middle, and is as exact as
//! a resume token. Unlike one, it stays valid when the filter changes.

use crate::connectors::database::cdc::contract::{
    LogPosition, SnapshotPosition, SnapshotVisibility,
};
use bson::Timestamp;
use eddyline_types::{Error, Result};
use std::fmt;

/// Seconds in the high half, and a counter in the low one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClusterTime(pub u64);

impl From<Timestamp> for ClusterTime {
    fn from(time: Timestamp) -> Self {
        ClusterTime(u64::from(time.time) << 32 | u64::from(time.increment))
    }
}

impl ClusterTime {
    pub fn timestamp(self) -> Timestamp {
        Timestamp { time: (self.0 >> 32) as u32, increment: self.0 as u32 }
    }

    fn parse(text: &str) -> Option<Self> {
        let (time, increment) = text.split_once(':')?;
        Some(Timestamp { time: time.parse().ok()?, increment: increment.parse().ok()? }.into())
    }

    /// A resume token is hexadecimal, and starts with the type byte of a timestamp and its value.
    pub fn of_token(token: &str) -> Option<Self> {
        u64::from_str_radix(token.strip_prefix("82")?.get(..16)?, 16).ok().map(ClusterTime)
    }
}

impl fmt::Display for ClusterTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.0 >> 32, self.0 as u32)
    }
}

/// The events of one cluster time, or only progress.
#[derive(Clone, Copy)]
pub(crate) struct OplogStep {
    pub time: ClusterTime,
    /// The wall time of its events, in Unix milliseconds.
    pub commit_ms: Option<i64>,
}

impl fmt::Display for OplogStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.time.fmt(f)
    }
}

#[derive(Clone)]
pub(crate) struct OplogPosition {
    pub time: ClusterTime,
    pub last_event: Option<ClusterTime>,
}

impl fmt::Display for OplogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.time.fmt(f)
    }
}

impl std::str::FromStr for OplogPosition {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let time = ClusterTime::parse(text)
            .ok_or_else(|| Error::corruption(format!("\"{text}\" is not a cluster time")))?;
        Ok(OplogPosition { time, last_event: None })
    }
}

impl LogPosition for OplogPosition {
    type LogStep = OplogStep;

    fn advance(&mut self, step: &OplogStep) {
        self.time = self.time.max(step.time);
        self.last_event = step.commit_ms.map(|_| step.time).or(self.last_event);
    }

    fn includes(&self, other: &Self) -> bool {
        self.time >= other.time
    }

    fn offset(&self) -> u64 {
        self.time.0
    }

    fn last_commit(&self) -> String {
        self.last_event.map(|time| time.to_string()).unwrap_or_default()
    }

    fn with_last_commit(self, text: &str) -> Self {
        OplogPosition { last_event: ClusterTime::parse(text), ..self }
    }

    fn commit_of(step: &OplogStep) -> (i64, String) {
        (step.commit_ms.unwrap_or(0).saturating_mul(1000), step.to_string())
    }
}

impl SnapshotPosition<OplogPosition> for ClusterTime {
    fn end(&self) -> u64 {
        self.0
    }

    fn sees(&self, step: &OplogStep) -> SnapshotVisibility {
        if step.time <= *self { SnapshotVisibility::Visible } else { SnapshotVisibility::Invisible }
    }

    fn covers(&self, position: &OplogPosition) -> bool {
        position.time <= *self
    }
}
