//! The metric series of jobs. They are kept apart, because the exporter cannot unregister those of
//! a dropped job.

use metrics::{
    Counter, Gauge, Histogram, Key, KeyName, Level, Metadata, Recorder, SharedString, Unit,
};
use metrics_exporter_prometheus::PrometheusRecorder;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Labels whose value is a job ID.
const JOB_LABELS: [&str; 2] = ["job", "relation"];

#[derive(Clone, Copy)]
enum SeriesKind {
    Counter,
    Gauge,
}

#[derive(Clone)]
struct JobSeries {
    key: Key,
    kind: SeriesKind,
    value: Arc<AtomicU64>,
}

/// Keeps the counters and gauges of jobs, and passes all other series to the exporter.
pub(crate) struct JobRecorder {
    pub exporter: PrometheusRecorder,
    jobs: Mutex<BTreeMap<u32, Vec<JobSeries>>>,
}

impl JobRecorder {
    pub(crate) fn new(exporter: PrometheusRecorder) -> Self {
        JobRecorder { exporter, jobs: Mutex::default() }
    }

    /// `None`: the series belongs to no job.
    fn register(&self, key: &Key, kind: SeriesKind) -> Option<Arc<AtomicU64>> {
        let job =
            key.labels().find(|label| JOB_LABELS.contains(&label.key()))?.value().parse().ok()?;
        let mut jobs = self.jobs.lock();
        let all = jobs.entry(job).or_default();
        let known = all.iter().position(|series| series.key == *key);
        if known.is_none() {
            all.push(JobSeries { key: key.clone(), kind, value: Arc::default() });
        }
        Some(all[known.unwrap_or(all.len() - 1)].value.clone())
    }

    /// Removes the series of jobs that do not exist, once nobody has a handle: a shard may start
    /// before its node knows the job.
    pub(crate) fn retain(&self, exists: impl Fn(u32) -> bool) {
        self.jobs.lock().retain(|job, all| {
            exists(*job) || all.iter().any(|series| Arc::strong_count(&series.value) > 1)
        });
    }

    /// Records the current values of all jobs in another recorder.
    pub(crate) fn copy_to(&self, target: &impl Recorder) {
        let metadata = Metadata::new(module_path!(), Level::INFO, None);
        let all: Vec<JobSeries> = self.jobs.lock().values().flatten().cloned().collect();
        for JobSeries { key, kind, value } in all {
            let bits = value.load(Ordering::Relaxed);
            match kind {
                SeriesKind::Counter => target.register_counter(&key, &metadata).absolute(bits),
                SeriesKind::Gauge => {
                    target.register_gauge(&key, &metadata).set(f64::from_bits(bits))
                }
            }
        }
    }
}

impl Recorder for JobRecorder {
    fn describe_counter(&self, name: KeyName, unit: Option<Unit>, description: SharedString) {
        self.exporter.describe_counter(name, unit, description);
    }

    fn describe_gauge(&self, name: KeyName, unit: Option<Unit>, description: SharedString) {
        self.exporter.describe_gauge(name, unit, description);
    }

    fn describe_histogram(&self, name: KeyName, unit: Option<Unit>, description: SharedString) {
        self.exporter.describe_histogram(name, unit, description);
    }

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        self.register(key, SeriesKind::Counter).map_or_else(
            || self.exporter.register_counter(key, metadata),
            |cell| Counter::from_arc(cell),
        )
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        self.register(key, SeriesKind::Gauge).map_or_else(
            || self.exporter.register_gauge(key, metadata),
            |cell| Gauge::from_arc(cell),
        )
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        self.exporter.register_histogram(key, metadata)
    }
}
