//! `GET /metrics`: process and job metrics in the Prometheus text format.

use crate::app::HttpState;
use actix_web::{HttpResponse, web};
use eddyline_protocol::database::DEFAULT_DATABASE;
use eddyline_protocol::{Catalog, JobStatus, RelationKind};
use eddyline_session::WatermarkRow;
use eddyline_types::JobId;
use std::collections::{BTreeSet, HashMap};
use std::fmt::Write;
use std::fs;

/// Labels whose value is a job ID.
const JOB_LABELS: [&str; 2] = ["job=\"", "relation=\""];
/// The unit of times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;

/// `GET /metrics`, for Prometheus.
#[utoipa::path(get, path = "/metrics", operation_id = "getMetrics", tag = "figures", summary = "Get Prometheus metrics", description = "", responses((status = 200, description = "The text format of Prometheus", body = String, content_type = "text/plain")))]
pub(crate) async fn metrics(app: web::Data<HttpState>) -> HttpResponse {
    let catalog = app.frontend.default_catalog();
    let names = catalog.jobs.keys().map(|job| (job.to_string(), name(&catalog, *job))).collect();
    let mut text = with_names(&eddyline_env::metrics::render(), &names);
    let mut families = jobs_of(&catalog);
    families.push(MetricFamily {
        name: "eddyline_build_info",
        kind: "gauge",
        help: "Server version",
        samples: vec![(format!("version=\"{}\"", env!("CARGO_PKG_VERSION")), 1.0)],
    });
    families.extend(watermarks(&catalog, &app.frontend.watermarks()));
    families.extend(health(&app.frontend).await);
    families.extend(process().unwrap_or_default());
    families.iter().for_each(|family| family.write(&mut text));
    HttpResponse::Ok().content_type("text/plain; version=0.0.4; charset=utf-8").body(text)
}

/// Adds a `name` label to each job's metrics, because Prometheus has its own `job` label and IDs
/// are hard to read. Omits the series of dropped jobs and empty store levels.
fn with_names(text: &str, names: &HashMap<String, String>) -> String {
    let is_empty_level = |line: &str| {
        line.ends_with("\"} 0\n") && line.contains("{level=\"") && !line.contains("{level=\"0\"")
    };
    let mut out = String::with_capacity(text.len() * 5 / 4);
    for line in text.split_inclusive('\n') {
        let number = JOB_LABELS
            .iter()
            .find_map(|label| Some(line.find(label)? + label.len()))
            .filter(|_| !line.starts_with('#'));
        match number.and_then(|at| Some((at, at + line[at..].find('"')?))) {
            _ if is_empty_level(line) => {}
            None => out.push_str(line),
            Some((at, end)) => {
                if let Some(name) = names.get(&line[at..end]) {
                    out.push_str(&line[..=end]);
                    // Writing to a `String` cannot fail.
                    let _ = write!(out, ",name=\"{name}\"");
                    out.push_str(&line[end + 1..]);
                }
            }
        }
    }
    out
}

/// A metric with its samples: labels and value.
struct MetricFamily {
    name: &'static str,
    kind: &'static str,
    help: &'static str,
    samples: Vec<(String, f64)>,
}

impl MetricFamily {
    fn write(&self, out: &mut String) {
        let MetricFamily { name, kind, help, samples } = self;
        if samples.is_empty() {
            return;
        }
        // Writing to a `String` cannot fail.
        let _ = write!(out, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
        for (labels, value) in samples {
            let labels = if labels.is_empty() { String::new() } else { format!("{{{labels}}}") };
            let _ = writeln!(out, "{name}{labels} {value}");
        }
        out.push('\n');
    }
}

fn quoted(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

/// `totals`, `sales.totals`, as the value of a label.
fn name(catalog: &Catalog, job: JobId) -> String {
    catalog.relations.get(&job.into()).map_or_else(
        || job.to_string(),
        |relation| quoted(&eddyline_session::relation_label(relation)),
    )
}

/// Names of jobs for dashboards to join with, and which of them run.
fn jobs_of(catalog: &Catalog) -> Vec<MetricFamily> {
    let (mut names, mut running) = (vec![], vec![]);
    for job in catalog.jobs.values() {
        let Some(relation) = catalog.relations.get(&job.id.into()) else { continue };
        let (schema, name, kind) =
            (quoted(&relation.schema_name), quoted(&relation.name), relation.kind().name());
        names.push((
            format!("job=\"{}\",schema=\"{schema}\",name=\"{name}\",kind=\"{kind}\"", job.id),
            1.0,
        ));
        running.push((
            format!("job=\"{}\",name=\"{}\"", job.id, self::name(catalog, job.id)),
            if job.status == JobStatus::Running { 1.0 } else { 0.0 },
        ));
    }
    let family = |name, help, samples| MetricFamily { name, kind: "gauge", help, samples };
    vec![
        family("eddyline_job_info", "Maps a job ID to its relation", names),
        family(
            "eddyline_job_running",
            "1 if the job is running, 0 while it is being created or is quarantined",
            running,
        ),
    ]
}

/// The health model, for the relations of all databases.
async fn health(frontend: &eddyline_session::Frontend) -> [MetricFamily; 4] {
    let report = frontend.health().await;
    let backlogs: HashMap<JobId, u64> =
        frontend.sinks().iter().map(|sink| (sink.job, sink.backlog)).collect();
    let gauge = |name, help| MetricFamily { name, kind: "gauge", help, samples: Vec::new() };
    let mut status =
        gauge("eddyline_health", "0: healthy, 1: degraded or lagging, 2: stalled, 3: failed");
    let mut lag = gauge(
        "eddyline_lag_seconds",
        "How far a relation, or a sink's target, is behind the outside world",
    );
    let mut target =
        gauge("eddyline_freshness_target_seconds", "The lag above which a relation is lagging");
    let mut backlog =
        gauge("eddyline_sink_backlog_rows", "Number of changes that a sink has not delivered");
    let all = frontend.catalog();
    for database in
        BTreeSet::from_iter(all.databases.keys().map(String::as_str).chain([DEFAULT_DATABASE]))
    {
        let catalog = all.projected(database);
        for (relation, health) in catalog
            .relations
            .values()
            .filter_map(|relation| Some((relation, report.get(&relation.id)?)))
        {
            let labels = format!(
                "database=\"{}\",name=\"{}\",kind=\"{}\"",
                quoted(database),
                name(&catalog, relation.id.into()),
                relation.kind().name()
            );
            let (reason, object) = health
                .problem()
                .map(|problem| (problem.reason.code, name(&catalog, problem.object.into())))
                .unwrap_or_default();
            status.samples.push((
                format!("{labels},reason=\"{reason}\",at_fault=\"{object}\""),
                f64::from(health.status().severity()),
            ));
            lag.samples.push((labels.clone(), health.lag_ms as f64 / 1e3));
            target.samples.push((labels.clone(), health.target_ms as f64 / 1e3));
            if relation.kind() == RelationKind::Sink {
                backlog.samples.push((
                    labels,
                    backlogs.get(&relation.id.into()).map_or(0.0, |rows| *rows as f64),
                ));
            }
        }
    }
    [status, lag, target, backlog]
}

/// Computed for each scrape, because the lag of an idle job grows without a barrier.
fn watermarks(catalog: &Catalog, rows: &[WatermarkRow]) -> Vec<MetricFamily> {
    let labels = |row: &WatermarkRow| {
        format!(
            "job=\"{}\",name=\"{}\",input=\"{}\",column=\"{}\"",
            row.job,
            name(catalog, row.job),
            quoted(&row.relation),
            quoted(&row.column)
        )
    };
    let gauge = |name, help, value: fn(&WatermarkRow) -> Option<f64>| MetricFamily {
        name,
        kind: "gauge",
        help,
        samples: rows.iter().filter_map(|row| Some((labels(row), value(row)?))).collect(),
    };
    let holder = |row: &WatermarkRow| {
        let (relation, split) = row.held_by.as_ref()?;
        Some((
            format!("{},held_by=\"{}\",split=\"{}\"", labels(row), quoted(relation), quoted(split)),
            1.0,
        ))
    };
    vec![
        gauge(
            "eddyline_watermark_timestamp_seconds",
            "The watermark, in seconds since 1970",
            |row| Some(row.micros? as f64 / 1e6),
        ),
        gauge(
            "eddyline_watermark_lag_seconds",
            "How far the watermark is behind the wall clock",
            WatermarkRow::lag_seconds,
        ),
        MetricFamily {
            name: "eddyline_watermark_held_by",
            kind: "gauge",
            help: "The input and split that hold the watermark back; absent while all are idle",
            samples: rows.iter().filter_map(holder).collect(),
        },
    ]
}

/// The standard `process_*` metrics, if `/proc` is available.
fn process() -> Option<Vec<MetricFamily>> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    // The command name may contain any character; it ends at the last parenthesis.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3).and_then(|text| text.parse::<f64>().ok());
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let resident = status.lines().find_map(|line| {
        line.strip_prefix("VmRSS:")?.split_whitespace().next()?.parse::<f64>().ok()
    })?;
    let system = fs::read_to_string("/proc/stat").ok()?;
    let booted =
        system.lines().find_map(|line| line.strip_prefix("btime ")?.trim().parse::<f64>().ok())?;
    let limits = fs::read_to_string("/proc/self/limits").ok()?;
    let most = limits.lines().find_map(|line| {
        line.strip_prefix("Max open files")?.split_whitespace().next()?.parse::<f64>().ok()
    });
    let open = fs::read_dir("/proc/self/fd").ok()?.count() as f64;
    let family = |name, kind, help, value: f64| MetricFamily {
        name,
        kind,
        help,
        samples: vec![(String::new(), value)],
    };
    let mut all = vec![
        family(
            "process_cpu_seconds_total",
            "counter",
            "User and system CPU time, in seconds",
            (field(14)? + field(15)?) / TICKS_PER_SECOND,
        ),
        family(
            "process_resident_memory_bytes",
            "gauge",
            "Resident memory in bytes",
            resident * 1024.0,
        ),
        family(
            "process_start_time_seconds",
            "gauge",
            "Process start time in Unix seconds",
            booted + field(22)? / TICKS_PER_SECOND,
        ),
        family("process_open_fds", "gauge", "Open file descriptors", open),
    ];
    all.extend(
        most.map(|most| family("process_max_fds", "gauge", "Limit on open file descriptors", most)),
    );
    Some(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_jobs_have_no_metrics() {
        let kept = "# HELP x job=\"2\"\nx{job=\"1\",operator=\"Scan\"} 5\ny 3\n";
        let text = kept.replace("y 3", "x{job=\"2\",operator=\"Scan\"} 6\ny 3");
        let names = HashMap::from([("1".to_owned(), "totals".to_owned())]);
        assert_eq!(
            with_names(&text, &names),
            kept.replace("job=\"1\"", "job=\"1\",name=\"totals\"")
        );
        let levels = "files{level=\"0\"} 0\nfiles{level=\"6\"} 0\nfiles{level=\"7\"} 10\n";
        assert_eq!(
            with_names(levels, &HashMap::new()),
            levels.replace("files{level=\"6\"} 0\n", "")
        );
    }

    #[test]
    fn the_process_is_described() {
        let mut text = String::new();
        process().expect("a Linux system").iter().for_each(|family| family.write(&mut text));
        assert!(
            text.contains("# TYPE process_cpu_seconds_total counter\nprocess_cpu_seconds_total "),
            "{text}"
        );
        let memory = text.lines().find_map(|line| {
            line.strip_prefix("process_resident_memory_bytes ")?.parse::<f64>().ok()
        });
        assert!(memory.is_some_and(|bytes| bytes > 1e6), "{text}");
    }
}
