//! Estimates what the requests and the files of an object store cost.

use eddyline_env::clock::{self, Instant};
use eddyline_objects::RequestStats;
use std::collections::VecDeque;
use std::time::Duration;

/// The list prices of S3 Standard in us-east-1. Deletes are free.
const DOLLARS_PER_WRITE_OR_LIST: f64 = 5e-6;

const DOLLARS_PER_READ: f64 = 0.4e-6;

const DOLLARS_PER_BYTE_MONTH: f64 = 0.023 / (1u64 << 30) as f64;

const MONTH: Duration = Duration::from_secs(730 * 3600);

pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// The estimate extrapolates the requests of this period.
const COST_WINDOW: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(crate) struct CostEstimator {
    /// Dollars spent on requests by each time.
    samples: VecDeque<(Instant, f64)>,
    listing: Option<(Instant, u64)>,
}

impl CostEstimator {
    pub(crate) fn listed(&mut self, bytes: u64) {
        self.listing = Some((clock::now(), bytes));
    }

    pub(crate) fn stored_bytes(&self) -> Option<u64> {
        self.listing.filter(|(at, _)| at.elapsed() < LISTING_LIFETIME).map(|(_, bytes)| bytes)
    }

    pub(crate) fn sample(&mut self, requests: &RequestStats) {
        self.samples.push_back((clock::now(), dollars(requests)));
        self.samples.retain(|(at, _)| at.elapsed() <= COST_WINDOW);
    }

    /// 0 without samples, as for a local store.
    pub(crate) fn monthly_dollars(&self, requests: &RequestStats) -> f64 {
        let Some((since, spent)) = self.samples.front() else { return 0.0 };
        let storage = self.stored_bytes().unwrap_or(0) as f64 * DOLLARS_PER_BYTE_MONTH;
        (dollars(requests) - spent) * MONTH.div_duration_f64(since.elapsed().max(SAMPLE_INTERVAL))
            + storage
    }
}

fn dollars(requests: &RequestStats) -> f64 {
    (requests.writes + requests.lists) as f64 * DOLLARS_PER_WRITE_OR_LIST
        + requests.reads as f64 * DOLLARS_PER_READ
}

/// After this long without a listing, another node collects garbage and reports the stored bytes.
const LISTING_LIFETIME: Duration = Duration::from_secs(120);
