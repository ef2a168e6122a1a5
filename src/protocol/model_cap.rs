//! What all calls of models through a connection have used of its caps.

use serde::{Deserialize, Serialize};

/// The options that only a connection sets begin with this.
pub const CAP_PREFIX: &str = "cap_";
/// The option with which the binder names the connection that has the caps.
pub const CAP_CONNECTION: &str = "cap_connection";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelUsage {
    /// In Unix milliseconds.
    pub period_start_ms: u64,
    pub requests: u64,
    pub tokens: u64,
}

/// Adds to a connection's usage. One with a request is refused if a cap is reached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelSpend {
    pub connection: String,
    pub usage: ModelUsage,
    pub period_ms: u64,
    pub max_requests: Option<u64>,
    pub max_tokens: Option<u64>,
}

impl ModelSpend {
    /// The usage after it. `Err` has the option whose cap is reached, and its value.
    pub fn added_to(&self, before: ModelUsage) -> Result<ModelUsage, (&'static str, u64)> {
        let start = self.usage.period_start_ms;
        // A node whose clock is behind pays into the newer period, unless the clock was reset.
        let is_current = (start..=start + self.period_ms).contains(&before.period_start_ms);
        let empty = ModelUsage { period_start_ms: start, ..ModelUsage::default() };
        let used = if is_current { before } else { empty };
        let caps = [
            ("cap_requests", self.max_requests, used.requests),
            ("cap_tokens", self.max_tokens, used.tokens),
        ];
        for (name, cap, used) in caps {
            if let Some(cap) = cap.filter(|cap| self.usage.requests > 0 && used >= *cap) {
                return Err((name, cap));
            }
        }
        Ok(ModelUsage {
            requests: used.requests.saturating_add(self.usage.requests),
            tokens: used.tokens.saturating_add(self.usage.tokens),
            ..used
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_begins_once_for_all_clocks() {
        let full = ModelUsage { period_start_ms: 50, requests: 2, tokens: 7 };
        let spend = |period_start_ms, requests| {
            let usage = ModelUsage { period_start_ms, requests, tokens: 1 };
            let (connection, max_requests) = (String::new(), Some(2));
            let spend =
                ModelSpend { connection, usage, period_ms: 10, max_requests, max_tokens: None };
            spend.added_to(full).map(|used| (used.period_start_ms, used.requests, used.tokens))
        };
        assert_eq!([spend(50, 1), spend(40, 1)], [Err(("cap_requests", 2)); 2]);
        assert_eq!(spend(50, 0), Ok((50, 2, 8)));
        assert_eq!([spend(60, 1), spend(20, 1)], [Ok((60, 1, 1)), Ok((20, 1, 1))]);
    }
}
