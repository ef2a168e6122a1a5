//! The job of a sink: the query, gathered on one shard, and the sink log.
//!
//! A keyed target needs at most one row per key. If the plan cannot prove that, the first row of
//! each key is taken.

use super::fragment::{GraphBuilder, PlannedJob};
use super::plan::{RowDistribution, StreamPlan};
use super::time::bounds::time_bounds;
use arrow::datatypes::Schema;
use datafusion::logical_expr::{Expr, LogicalPlan};
use eddyline_expr::ordering::canonical;
use eddyline_protocol::plan::{SinkLog, SinkMode, SinkNode};
use eddyline_protocol::{ConnectorSpec, OperatorKind, Relation};
use eddyline_sql::bind::plans::first_rows;
use eddyline_sql::statement::NEW_RELATION;
use eddyline_types::{Error, Result, SqlState};

/// Plans a sink from its options.
pub(crate) struct SinkPlanner<'a> {
    spec: &'a ConnectorSpec,
    /// Columns given as `primary_key`.
    key: Vec<usize>,
    /// Updates are sent as inserts; deletes are dropped.
    force_append_only: bool,
    visible: usize,
    /// The fields of a message. The plan's columns have other names.
    names: &'a [String],
}

impl<'a> SinkPlanner<'a> {
    /// Reads the options of a sink whose query has columns of these names.
    pub(crate) fn of(spec: &'a ConnectorSpec, names: &'a [String]) -> Result<Self> {
        let option = |name: &str| spec.encode_options.get(name).or_else(|| spec.options.get(name));
        let mut key = spec.key.clone();
        for name in option("primary_key")
            .iter()
            .flat_map(|k| k.split(','))
            .map(str::trim)
            .filter(|n| !n.is_empty())
        {
            let position = names.iter().position(|n| n == name);
            let position = position.ok_or_else(|| {
                Error::user(
                    SqlState::UNDEFINED_COLUMN,
                    format!("column \"{name}\" named in option \"primary_key\" does not exist"),
                )
            })?;
            if !key.contains(&position) {
                key.push(position);
            }
        }
        let force_append_only =
            option("force_append_only").is_some_and(|v| v.eq_ignore_ascii_case("true"));
        Ok(SinkPlanner { spec, key, force_append_only, visible: names.len(), names })
    }

    fn is_plain(&self) -> bool {
        matches!(self.spec.format.as_str(), "" | "plain")
    }

    fn is_blackhole(&self) -> bool {
        self.spec.discards()
    }

    /// Whether new rows go into a table as INSERT puts them there: the last one of a key stays.
    fn inserts(&self, tree: &StreamPlan) -> bool {
        tree.append_only && self.spec.target_table().is_some()
    }

    /// Whether the plan must provide a stream key.
    pub(crate) fn needs_key(&self) -> bool {
        !self.is_blackhole() && (!self.is_plain() || self.force_append_only)
    }

    /// The columns that identify a row in the target.
    fn message_key(&self, tree: &StreamPlan) -> Result<Vec<usize>> {
        if !self.key.is_empty() || self.is_plain() {
            return Ok(self.key.clone());
        }
        let derived =
            tree.key.clone().filter(|k| !k.is_empty() && k.iter().all(|c| *c < self.visible));
        derived.ok_or_else(|| {
            Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("FORMAT {} requires a message key", self.spec.format.to_uppercase()),
            )
            .with_hint("Add primary_key = 'column, ...' to WITH.")
        })
    }

    /// Whether several rows can have the same message key.
    pub(crate) fn is_ambiguous(&self, tree: &StreamPlan) -> Result<bool> {
        if self.is_blackhole() || self.is_plain() || self.inserts(tree) {
            return Ok(false);
        }
        let key = self.message_key(tree)?;
        Ok(!tree.key.as_ref().is_some_and(|unique| unique.iter().all(|c| key.contains(c))))
    }

    /// The query with one row for each key.
    pub(crate) fn one_row_per_key(&self, plan: LogicalPlan) -> Result<LogicalPlan> {
        let columns: Vec<Expr> = plan.schema().columns().into_iter().map(Expr::Column).collect();
        let is_number =
            |at: usize| *plan.schema().field(at).data_type() == eddyline_types::sql_types::NUMERIC;
        let on = self
            .key
            .iter()
            .map(|at| {
                if is_number(*at) { canonical(columns[*at].clone()) } else { columns[*at].clone() }
            })
            .collect();
        first_rows(plan, on, Vec::new(), datafusion::common::Column::new_unqualified("first"))
    }

    pub(crate) fn job(&self, tree: &StreamPlan, relation: &Relation) -> Result<PlannedJob> {
        let mut builder = GraphBuilder::for_query(relation, tree);
        let append_only = tree.append_only;
        if self.is_blackhole() {
            let tree = tree.clone().select((0..self.visible).collect());
            let mut open = builder.open_tree(&tree)?;
            let node = SinkNode {
                relation: NEW_RELATION,
                spec: self.spec.clone(),
                key: Vec::new(),
                log: None,
            };
            builder.push(&mut open, OperatorKind::Sink(Box::new(node)), tree.arrow_schema());
            builder.close(open);
            return Ok(PlannedJob {
                graph: builder.finish(None),
                columns: Vec::new(),
                key: Vec::new(),
                append_only,
                watermarked: Vec::new(),
                tree,
            });
        }
        let mode = match (self.spec.format.as_str(), append_only) {
            _ if self.inserts(tree) => SinkMode::Appends,
            ("upsert", _) => SinkMode::Upserts,
            ("debezium", _) => SinkMode::Pairs,
            (_, true) => SinkMode::Appends,
            (_, false) if self.force_append_only => SinkMode::Puts,
            (_, false) if self.spec.target_table().is_some() => {
                let error = Error::user(
                    SqlState::INVALID_PARAMETER_VALUE,
                    "the sink can only append, and rows of this query change",
                );
                return Err(error.with_hint(
                    "Give it all columns of the table's PRIMARY KEY, or add force_append_only = \
                     'true' to insert every new version.",
                ));
            }
            (_, false) if self.spec.has_native_format() => {
                let error = Error::user(
                    SqlState::INVALID_PARAMETER_VALUE,
                    "the sink can only append, and rows of this query change",
                );
                return Err(error.with_hint(
                    "Use type = 'upsert', or force_append_only = 'true' to append every new \
                     version.",
                ));
            }
            (_, false) => {
                let error = Error::user(
                    SqlState::INVALID_PARAMETER_VALUE,
                    "FORMAT PLAIN accepts new rows only, but the query is not append-only",
                );
                return Err(error.with_hint(
                    "Use FORMAT UPSERT or DEBEZIUM, or force_append_only = 'true' to send updates \
                     as inserts and drop deletes.",
                ));
            }
        };
        let key = self.message_key(tree)?;
        let mut tree = tree.clone().select((0..self.visible).collect());
        if tree.dist != RowDistribution::Single {
            tree = tree.exchange(Vec::new());
        }
        tree.schema.iter_mut().zip(self.names).for_each(|(field, name)| field.set_name(name));
        let mut open = builder.open_tree(&tree)?;
        let changes = SinkLog::change_fields(&Schema::new(tree.schema.clone()));
        let log = SinkLog {
            changes: builder.table("log", changes, vec![0], 0),
            progress: builder.table("progress", SinkLog::progress_fields(), Vec::new(), 0),
            // Without a key, the whole row identifies a version.
            key: if key.is_empty() { (0..self.visible).collect() } else { key.clone() },
            mode,
            watermarks: if self.spec.target_table().is_some() {
                time_bounds(&tree)
            } else {
                Vec::new()
            },
        };
        let node =
            SinkNode { relation: NEW_RELATION, spec: self.spec.clone(), key, log: Some(log) };
        builder.push(&mut open, OperatorKind::Sink(Box::new(node)), tree.arrow_schema());
        builder.close(open);
        Ok(PlannedJob {
            graph: builder.finish(None),
            columns: Vec::new(),
            key: Vec::new(),
            append_only,
            watermarked: Vec::new(),
            tree,
        })
    }
}
