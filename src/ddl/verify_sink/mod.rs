//! VERIFY SINK: compares a sink's target with its query, while both change.
//!
//! A watch on the sink's log notes every key that changes. Once the earlier changes are delivered,
//! any other key has one row throughout, however long the two sides take to read. REPAIR puts rows
//! into the log, so they are ordered with the sink's own changes. Decision 0055 has the reasons.

mod comparison;
mod table_target;
mod watch;

use crate::output::CommandOutput;
use arrow::array::{RecordBatch, UInt32Array};
use comparison::{Comparison, Difference, HashRange};
use eddyline_connect::Redactor;
use eddyline_connect::sink_target::{KeyHash, SinkTargetReader, TargetParams};
use eddyline_env::clock;
use eddyline_ledger::{MemoryKind, MemoryLedger, MemoryOwner};
use eddyline_protocol::{JobStatus, RelationKind};
use eddyline_serving::{CancelToken, QueryRun, ReadFreshness};
use eddyline_session::{AuthorizedConnector, Frontend, Notice, RowStream, Session};
use eddyline_sql::statement::SinkVerification;
use eddyline_types::chunk::take_rows;
use eddyline_types::{Error, Result, SqlState};
use futures::TryStreamExt;
use std::collections::BTreeSet;
use std::time::Duration;
use watch::SinkWatch;

/// The keys that the result lists.
const MAX_LISTED: usize = 1000;
/// Extra entries that are dealt with at a time.
const EXTRA_BATCH: usize = 256;
/// A watch is lost whenever the sink's job restarts.
const ATTEMPTS: usize = 20;
const USE_VIEW: &str = "Put the query into a materialized view, and create the sink from that.";
const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Default)]
struct Findings {
    listed: BTreeSet<(Difference, String)>,
    differences: usize,
    compared: usize,
    changed: usize,
    warnings: BTreeSet<String>,
}

impl Findings {
    fn add(&mut self, difference: Difference, key: impl FnOnce() -> String) {
        self.differences += 1;
        if self.listed.len() < MAX_LISTED {
            self.listed.insert((difference, key()));
        }
    }
}

struct Verifier<'a> {
    frontend: &'a Frontend,
    statement: &'a SinkVerification,
    cancel: &'a CancelToken,
    memory: MemoryOwner,
}

/// The comparison of one range of keys.
struct Pass<'a> {
    verifier: &'a Verifier<'a>,
    target: SinkTargetReader,
    watch: SinkWatch,
    comparison: Comparison,
    repairs: bool,
    findings: Findings,
}

pub(crate) async fn run(
    session: &Session,
    statement: &SinkVerification,
    cancel: &CancelToken,
) -> Result<CommandOutput> {
    if statement.repairs {
        session.check_writable("VERIFY SINK ... REPAIR")?;
    }
    if session.catalog().is_upgrading() {
        let message = "VERIFY SINK cannot run until all nodes are upgraded";
        return Err(Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, message));
    }
    let memory = MemoryLedger::global().owner(cancel.owner());
    let verifier = Verifier { frontend: &session.frontend, statement, cancel, memory };
    let mut found = cancel.race(verifier.compare(statement.repairs)).await?;
    if statement.repairs && found.differences > 0 {
        let left = cancel.race(verifier.compare(false)).await?;
        found.warnings.extend(left.listed.first().map(|(_, key)| {
            let count = left.differences;
            format!("the target still differs in {count} of its keys, such as {key}")
        }));
    }
    let Findings { listed, differences, compared, changed, warnings } = found;
    let mut notices = vec![Notice::notice(match changed {
        0 => format!("compared {compared} rows"),
        _ => format!("compared {compared} rows; {changed} keys were left out because they changed"),
    })];
    notices.extend((differences > listed.len()).then(|| {
        Notice::notice(format!("{} of {differences} differences are listed", listed.len()))
    }));
    notices.extend(warnings.into_iter().map(|warning| Notice::warning("01000", warning)));
    let (kinds, keys) = listed.into_iter().map(|(of, key)| (of.name().to_owned(), key)).unzip();
    Ok(CommandOutput { columns: vec![kinds, keys], notices })
}

impl Verifier<'_> {
    async fn compare(&self, repairs: bool) -> Result<Findings> {
        let (mut ranges, mut all, mut attempts) =
            (vec![HashRange::default()], Findings::default(), 1);
        while let Some(range) = ranges.pop() {
            let (findings, postponed) = match Box::pin(self.pass(range, repairs)).await {
                Err(error)
                    if error.sqlstate() == SqlState::SERIALIZATION_FAILURE
                        && attempts < ATTEMPTS =>
                {
                    attempts += 1;
                    ranges.push(range);
                    clock::sleep(RETRY_PAUSE).await;
                    continue;
                }
                done => done?,
            };
            ranges.extend(postponed);
            let room = MAX_LISTED - all.listed.len();
            all.listed.extend(findings.listed.into_iter().take(room));
            all.warnings.extend(findings.warnings);
            all.differences += findings.differences;
            all.compared += findings.compared;
            all.changed += findings.changed;
        }
        Ok(all)
    }

    async fn pass(&self, range: HashRange, repairs: bool) -> Result<(Findings, Vec<HashRange>)> {
        let (params, redactor) = self.target_params()?;
        let max_bytes = params.memory_bytes;
        let work = async {
            let mut pass = Pass {
                verifier: self,
                target: self.open_target(params).await?,
                watch: SinkWatch::start(
                    self.frontend,
                    self.statement.sink.id.into(),
                    self.memory.reservation(MemoryKind::Query),
                )
                .await?,
                comparison: Comparison::new(
                    range,
                    self.memory.reservation(MemoryKind::Query),
                    max_bytes,
                ),
                repairs,
                findings: Findings::default(),
            };
            pass.run().await?;
            Ok((pass.findings, pass.comparison.postponed))
        };
        redactor.result(work.await)
    }

    fn target_params(&self) -> Result<(TargetParams, Redactor)> {
        let catalog = self.frontend.catalog();
        let (id, name) = (self.statement.sink.id, &self.statement.sink.name);
        let found = catalog.relations.get(&id).zip(catalog.jobs.get(&id.into()));
        let (sink, job) = found.ok_or_else(|| {
            let message = format!("sink \"{name}\" was dropped or replaced concurrently");
            Error::user(SqlState::UNDEFINED_TABLE, message)
        })?;
        let node = job.graph.sink().filter(|_| job.status == JobStatus::Running);
        let (node, log) =
            node.and_then(|node| Some((node, node.log.as_ref()?))).ok_or_else(|| {
                let message = format!("sink \"{name}\" is not running");
                Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, message)
            })?;
        let mut spec = node.spec.clone();
        for at in catalog.text_views(node) {
            spec.columns[at].ty.data_type = arrow::datatypes::DataType::Utf8;
        }
        let AuthorizedConnector { spec, redactor, access } =
            self.frontend.authorizer(&catalog).connector(sink, &spec)?;
        let memory_bytes = self.memory.ledger().plan().query_bytes() / 4;
        let (key, mode) = (node.key.clone(), log.mode);
        Ok((TargetParams { relation: id, spec, access, key, mode, memory_bytes }, redactor))
    }

    async fn open_target(&self, params: TargetParams) -> Result<SinkTargetReader> {
        let Some((table, columns)) = params.spec.target_table() else {
            return eddyline_connect::open_target(params).await;
        };
        let table = self.frontend.catalog().relations.get(&table).cloned();
        let table = table.ok_or_else(eddyline_protocol::sink_watch::lost)?;
        let (frontend, key) = (self.frontend.clone(), params.key.clone());
        let reader = table_target::TableTarget { frontend, table, columns, key, scan: None };
        Ok(SinkTargetReader::new(Box::new(reader), &params))
    }

    /// The sink's query as of the last commit.
    async fn rows(&self) -> Result<RowStream> {
        let (serving, select) = (self.frontend.serving(), &self.statement.query);
        let point = serving.pin(&select.reads, ReadFreshness::Committed)?;
        let (query, cancel) = (&select.query, self.cancel);
        let run = QueryRun {
            query,
            parameters: &[],
            cancel,
            optimize: true,
            without_rule: "",
            profile: None,
        };
        // Where the sink has NULL and an error record, a query fails.
        let explain = |error: Error| match error.sqlstate().0.get(..2) {
            Some("21" | "22") => error.with_hint(USE_VIEW),
            _ => error,
        };
        let rows = Box::pin(serving.query(&point, run)).await.map_err(explain)?.rows;
        Ok(Box::pin(rows.map_err(explain)))
    }

    /// Another sink whose rows this one would take for extra.
    async fn other_writer(&self, target: &mut SinkTargetReader) -> Result<Option<String>> {
        let (sink, catalog) = (&self.statement.sink, self.frontend.catalog());
        let others = catalog.relations.values();
        for other in others.filter(|of| of.kind() == RelationKind::Sink && of.id != sink.id) {
            let Some((own, spec)) = sink.spec().zip(other.spec()) else { continue };
            let is_alike = own.connector == spec.connector
                || own.writes_documents() && spec.writes_documents()
                || own.writes_table() && spec.writes_table();
            if eddyline_connect::shares_target(own, spec)
                || is_alike && target.reader.is_written_by(other.id, spec).await?
            {
                return Ok(Some(other.name.clone()));
            }
        }
        Ok(None)
    }
}

impl Pass<'_> {
    async fn run(&mut self) -> Result<()> {
        let sink = &*self.verifier.statement.sink;
        self.watch.wait_for_delivery(sink).await?;
        self.watch.catch_up(sink).await?;
        let mut rows = self.watch.during(self.verifier.rows()).await?;
        while let Some(batch) = self.watch.during(rows.try_next()).await? {
            let batch = self.target.conform(batch.columns())?;
            let expected = self.watch.during(self.target.expected(&batch)).await?;
            self.comparison.add_expected(expected)?;
            self.note_changed().await?;
        }
        drop(rows);
        while let Some(entries) = self.watch.during(self.target.reader.next()).await? {
            self.comparison.add_found(entries)?;
            self.note_changed().await?;
        }
        self.watch.catch_up(sink).await?;
        self.note_changed().await?;
        [self.findings.compared, self.findings.changed] = self.comparison.counts();
        self.findings.warnings.extend(self.target.reader.warnings());
        self.findings.warnings.extend(self.comparison.warnings());
        if self.comparison.lacks_rows() {
            self.find_lacking_rows().await?;
        }
        self.find_extra_rows().await?;
        if self.repairs && self.findings.differences > 0 {
            self.watch.wait_for_delivery(sink).await?;
        }
        Ok(())
    }

    /// Takes all keys that the watch has fetched. It does not poll, so that none is left.
    async fn note_changed(&mut self) -> Result<()> {
        for keys in self.watch.take_changed() {
            let rows = self.target.rows_of_keys(keys.columns())?;
            self.comparison.add_changed(self.target.key_hashes(&rows).await?)?;
        }
        Ok(())
    }

    /// Runs the query again, because the comparison has only hashes.
    async fn find_lacking_rows(&mut self) -> Result<()> {
        let mut rows = self.watch.during(self.verifier.rows()).await?;
        self.watch.catch_up(&self.verifier.statement.sink).await?;
        while let Some(batch) = self.watch.during(rows.try_next()).await? {
            let batch = self.target.conform(batch.columns())?;
            let keys = self.watch.during(self.target.key_hashes(&batch)).await?;
            self.note_changed().await?;
            let mut lacking = Vec::new();
            for (row, key) in keys.iter().enumerate() {
                let difference = self.comparison.difference(key);
                if let Some(difference) = difference.filter(|of| *of != Difference::Extra) {
                    self.findings.add(difference, || self.target.key_json(&batch, row));
                    self.comparison.settle(key);
                    lacking.extend((!self.comparison.is_ambiguous(key)).then_some(row as u32));
                }
            }
            if self.repairs {
                self.watch.resend(&take_rows(&batch, &UInt32Array::from(lacking))?, 1).await?;
            }
        }
        self.note_changed().await?;
        if self.comparison.lacks_rows() {
            let message = "the target differs in keys that a second run of the query did not give";
            return Err(
                Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, message).with_hint(USE_VIEW)
            );
        }
        Ok(())
    }

    async fn find_extra_rows(&mut self) -> Result<()> {
        let mut extra = self.comparison.take_extra().peekable();
        if extra.peek().is_none() {
            return Ok(());
        }
        let other_writer = self.watch.during(self.verifier.other_writer(&mut self.target)).await?;
        while extra.peek().is_some() {
            let mut rows: Vec<(KeyHash, RecordBatch)> = Vec::new();
            for (hash, key) in extra.by_ref().take(EXTRA_BATCH) {
                if self.comparison.difference(&hash).is_none() {
                    continue;
                }
                self.findings.warnings.extend(other_writer.iter().map(|other| {
                    format!(
                        "sink \"{other}\" may have written the extra keys, so REPAIR keeps them"
                    )
                }));
                let deletes = self.repairs && other_writer.is_none();
                let mut row = None;
                if deletes || self.findings.listed.len() < MAX_LISTED {
                    row = self.watch.during(self.target.row_of_entry(&key)).await?;
                }
                self.findings.add(Difference::Extra, || match &row {
                    Some(row) => self.target.key_json(row, 0),
                    None => String::from_utf8(key)
                        .unwrap_or_else(|of| of.as_bytes().escape_ascii().to_string()),
                });
                rows.extend(row.filter(|_| deletes).map(|row| (hash, row)));
            }
            self.note_changed().await?;
            rows.retain(|(hash, _)| self.comparison.difference(hash).is_some());
            if let Some((_, first)) = rows.first() {
                let all = rows.iter().map(|(_, row)| row);
                let deletes = arrow::compute::concat_batches(first.schema_ref(), all)?;
                self.watch.resend(&deletes, -1).await?;
            }
        }
        Ok(())
    }
}
