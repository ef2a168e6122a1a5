//! Whether a running plan can go on over a replaced input, and what a rebuild would lose instead.

use super::widening::TypeChange;
use datafusion::common::Column;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::Expr as Logical;
use eddyline_expr::encode::{column_name, decode, encode_positional};
use eddyline_expr::walk::WalkTree;
use eddyline_protocol::plan::{IndexJoinTable, TemporalJoinNode};
use eddyline_protocol::{
    Catalog, Dispatch, Edge, EdgeFrom, Fragment, FragmentGraph, FragmentHead, LostState,
    OperatorKind, OperatorNode, Relation, RelationKind, TableDesc,
};
use eddyline_types::{FragmentId, ObjectId};
use regex::Regex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

/// Why a plan cannot be kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RewireObstacle {
    pub reason: String,
    /// A plan for nullable columns may be kept.
    pub is_nullability: bool,
}

impl RewireObstacle {
    pub fn new(reason: impl Into<String>) -> Self {
        RewireObstacle { reason: reason.into(), is_nullability: false }
    }
}

type RewireResult<T> = Result<T, RewireObstacle>;

/// A table, materialized view or index, as the plans of its readers know it.
#[derive(Clone, Copy)]
pub struct StoredInput<'a> {
    catalog: &'a Catalog,
    relation: &'a Relation,
    table: &'a TableDesc,
    output: FragmentId,
}

impl<'a> StoredInput<'a> {
    /// `None` for a relation without rows.
    pub fn of(catalog: &'a Catalog, id: ObjectId) -> Option<Self> {
        let relation = catalog.relations.get(&id)?;
        Some(StoredInput {
            catalog,
            relation,
            table: catalog.rows_table(relation)?,
            output: catalog.output_of(id)?,
        })
    }

    /// What holds the watermark of a column back: the inputs that have one, and the delays.
    fn watermark_limits(&self, column: usize) -> BTreeSet<String> {
        let inputs =
            self.relation.depends_on.iter().filter_map(|id| self.catalog.relations.get(id));
        let inputs = inputs
            .filter(|input| !input.watermarked_columns().is_empty())
            .map(|input| input.qualified_name());
        let operators = self
            .catalog
            .jobs
            .get(&self.relation.id.into())
            .into_iter()
            .flat_map(|job| job.graph.operators());
        let published = operators
            .filter_map(|kind| {
                if let OperatorKind::DeriveWatermarks(all) = kind { Some(all) } else { None }
            })
            .last();
        let terms = published
            .into_iter()
            .flatten()
            .filter(|watermark| watermark.origin as usize == column)
            .flat_map(|watermark| &watermark.bound.0);
        inputs.chain(terms.map(|term| format!("{:?}", term.steps))).collect()
    }

    /// `None` if rows may repeat.
    fn key(&self) -> Option<&[usize]> {
        (!self.relation.key.is_empty() || self.table.key.is_empty()).then_some(&self.relation.key)
    }
}

/// Moves one reader from an input to its replacement.
pub struct InputRewirer<'a> {
    pub reader: &'a Relation,
    pub old: StoredInput<'a>,
    pub new: StoredInput<'a>,
    /// Number columns may be wider. The plan is then only compared with one for the new types.
    pub allows_widening: bool,
}

impl InputRewirer<'_> {
    /// Succeeds if the replacement has all that the plan may rely on: types, key, distribution,
    /// watermarks and the lack of retractions.
    pub fn rewire(&self, graph: &mut FragmentGraph) -> RewireResult<()> {
        let Self { old, new, .. } = self;
        self.check_index()?;
        let loses_append_only = old.relation.append_only
            && !new.relation.append_only
            && !graph.takes_retractions(self.reader);
        let uses_watermarks = graph.uses_watermarks(self.reader);
        let edges = graph.edges.clone();
        for edge in
            graph.edges.iter_mut().filter(|edge| edge.from == EdgeFrom::Fragment(old.output))
        {
            edge.from = EdgeFrom::Fragment(new.output);
            self.require(
                !loses_append_only || edge.dispatch == Dispatch::Barriers,
                "is no longer append-only",
            )?;
            edge.columns = match edge.dispatch {
                Dispatch::NoShuffle => (0..new.relation.columns.len()).collect(),
                _ => self.columns(&edge.columns)?,
            };
        }
        for fragment in graph
            .fragments
            .iter_mut()
            .filter(|fragment| fragment.head.upstream_table() == Some(old.table.id))
        {
            let relies_on_distribution =
                old.table.distribution == 0 || needs_distribution(fragment, &edges);
            match &mut fragment.head {
                FragmentHead::Backfill { upstream, table, columns, .. } => {
                    *columns = self.scanned(columns, relies_on_distribution)?;
                    (*upstream, *table) = (new.relation.id, new.table.id);
                    self.watermarks(fragment, uses_watermarks)?;
                }
                FragmentHead::TemporalJoin(join) => self.temporal_join(join)?,
                FragmentHead::IndexJoin(join) => {
                    self.check_lookup_key()?;
                    self.require(new.relation.time == Default::default(), "has a watermark")?;
                    join.columns = self.columns(&join.columns)?;
                    if let IndexJoinTable::Current(table)
                    | IndexJoinTable::Backfilled { table, .. } = &mut join.table
                    {
                        *table = new.table.id;
                    }
                }
                _ => {}
            }
        }
        graph.rename_input(old.relation.id, new.relation.id);
        Ok(())
    }

    fn require(&self, holds: bool, otherwise: &str) -> RewireResult<()> {
        if holds {
            Ok(())
        } else {
            Err(RewireObstacle::new(format!("\"{}\" {otherwise}", self.old.relation.name)))
        }
    }

    fn column(&self, position: usize) -> RewireResult<usize> {
        let column = &self.old.relation.columns[position];
        let obstacle = |what: &str| {
            RewireObstacle::new(format!(
                "column \"{}\" of \"{}\" {what}",
                column.name, self.old.relation.name
            ))
        };
        let found = self.old.relation.counterpart(position, self.new.relation);
        self.require(found.is_some() || !column.hidden, "has another key")?;
        let at = found.ok_or_else(|| obstacle("is gone"))?;
        let new = &self.new.relation.columns[at];
        let has_type = new.ty.data_type == column.ty.data_type
            || self.allows_widening
                && TypeChange::between(&column.ty.data_type, &new.ty.data_type).is_some();
        if !has_type
            || (new.ty.length, &new.ty.declared) != (column.ty.length, &column.ty.declared)
                && !column.hidden
        {
            return Err(obstacle("has another type"));
        }
        // An index stores every column as nullable.
        if new.nullable && !column.nullable && self.reader.index().is_none() {
            return Err(RewireObstacle { is_nullability: true, ..obstacle("can be NULL") });
        }
        Ok(at)
    }

    fn columns(&self, positions: &[usize]) -> RewireResult<Vec<usize>> {
        positions.iter().map(|position| self.column(*position)).collect()
    }

    fn scanned(&self, read: &[usize], relies_on_distribution: bool) -> RewireResult<Vec<usize>> {
        let columns = self.columns(read)?;
        if let Some(key) =
            self.old.key().filter(|key| key.iter().all(|column| read.contains(column)))
        {
            let key = self.columns(key)?;
            self.require(
                self.new.key().is_some_and(|new| new.iter().all(|column| key.contains(column))),
                "has another key",
            )?;
        }
        let placed = self.old.table.distribution_among(read).filter(|_| relies_on_distribution);
        self.require(
            placed.is_none() || placed == self.new.table.distribution_among(&columns),
            "is distributed by other columns",
        )?;
        Ok(columns)
    }

    fn check_lookup_key(&self) -> RewireResult<()> {
        let is_same = self.columns(&self.old.table.key_columns())? == self.new.table.key_columns()
            && self.new.key().is_some();
        self.require(
            is_same && self.old.table.distribution == self.new.table.distribution,
            "has another key",
        )
    }

    /// An index names columns by position, and a covering one has all of them.
    fn check_index(&self) -> RewireResult<()> {
        let Some(index) = self.reader.index() else { return Ok(()) };
        let used: Vec<usize> =
            (0..self.old.relation.columns.len()).filter(|at| index.uses(*at)).collect();
        let is_complete = !index.is_covering()
            || self.allows_widening
            || self.old.relation.schema() == self.new.relation.schema();
        self.require(is_complete && self.columns(&used)? == used, "has other columns")?;
        self.check_lookup_key()
    }

    /// A relation publishes each watermark under its column's position.
    fn watermarks(&self, scan: &mut Fragment, are_used: bool) -> RewireResult<()> {
        let published = self.new.relation.watermarked_columns();
        match scan.chain.first_mut().map(|node| &mut node.kind) {
            Some(OperatorKind::DeriveWatermarks(adopted)) => {
                for mut watermark in std::mem::take(adopted) {
                    let column = self.column(watermark.bound.0[0].origin as usize)?;
                    self.require(published.contains(&column) || !are_used, "has lost a watermark")?;
                    let limits = self.old.watermark_limits(watermark.bound.0[0].origin as usize);
                    self.require(
                        !are_used || self.new.watermark_limits(column).is_subset(&limits),
                        "has a watermark that may be earlier",
                    )?;
                    watermark.bound.0[0].origin = column as u32;
                    watermark.label.iter_mut().for_each(|label| label.column = column);
                    adopted.extend(published.contains(&column).then_some(watermark));
                }
            }
            _ if published.is_empty() => {}
            // The plan would take them for those of its other inputs.
            _ => scan.chain.insert(
                0,
                OperatorNode {
                    id: scan.head_id,
                    kind: OperatorKind::DeriveWatermarks(Vec::new()),
                    schema: scan.head_schema.clone(),
                },
            ),
        }
        Ok(())
    }

    fn temporal_join(&self, join: &mut TemporalJoinNode) -> RewireResult<()> {
        self.check_lookup_key()?;
        let width = join.schema.fields().len();
        let moved = |at: usize| {
            at.checked_sub(width).map_or(Ok(at), |column| Ok(width + self.column(column)?))
        };
        join.output = join.output.iter().map(|at| moved(*at)).collect::<RewireResult<_>>()?;
        (join.upstream, join.table) = (self.new.relation.id, self.new.table.id);
        let Some(residual) = &mut join.residual else { return Ok(()) };
        let unreadable = || RewireObstacle::new("its join condition cannot be read");
        let condition = decode(&residual.bytes).map_err(|_| unreadable())?;
        let column = |at: usize| Column::new_unqualified(column_name(at));
        let used = (width..width + self.old.relation.columns.len())
            .filter(|at| condition.column_refs().contains(&column(*at)));
        let renamed = used
            .map(|at| Ok((column(at), column(moved(at)?))))
            .collect::<RewireResult<BTreeMap<_, _>>>()?;
        let condition = condition.map_up(|part| {
            let new = part.try_as_col().and_then(|old| renamed.get(old));
            Ok(new.map_or(Transformed::no(part), |new| {
                Transformed::yes(Logical::Column(new.clone()))
            }))
        });
        residual.bytes = condition
            .ok()
            .and_then(|condition| encode_positional(&condition.data).ok())
            .ok_or_else(unreadable)?;
        Ok(())
    }
}

/// Whether state may follow a scan without an exchange.
fn needs_distribution(scan: &Fragment, edges: &[Edge]) -> bool {
    let keeps_shards = |edge: &Edge| {
        edge.from == EdgeFrom::Fragment(scan.id)
            && matches!(edge.dispatch, Dispatch::NoShuffle | Dispatch::Local)
    };
    scan.chain.iter().any(|node| !node.kind.tables().is_empty()) || edges.iter().any(keeps_shards)
}

/// Whether two plans compute the same in the same way, whatever their columns are called and
/// whether those are declared nullable.
pub fn is_same_plan(a: &FragmentGraph, b: &FragmentGraph) -> bool {
    static LABELS: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r#"\b(name|text): "(\\.|[^"\\])*"|, nullable: (true|false)"#)
            .expect("a valid pattern")
    });
    let shape = |graph: &FragmentGraph| {
        // The edge of a scan has all columns that its table had when the plan was made.
        let mut graph = graph.clone();
        let scans: Vec<_> = graph
            .fragments
            .iter()
            .filter(|f| matches!(f.head, FragmentHead::Backfill { .. }))
            .map(|f| f.id)
            .collect();
        graph
            .edges
            .iter_mut()
            .filter(|edge| scans.contains(&edge.to))
            .for_each(|edge| edge.columns.clear());
        LABELS.replace_all(&format!("{graph:?}"), "").into_owned()
    };
    // A function's source may look like a label.
    let routines = |graph: &FragmentGraph| {
        let calls = graph.operators().filter_map(|kind| {
            if let OperatorKind::FunctionCall(call) = kind { Some(call) } else { None }
        });
        Vec::from_iter(calls.map(|call| call.routine.clone()))
    };
    shape(a) == shape(b) && routines(a) == routines(b)
}

/// Whether a plan of the same query can continue with the state of a running one.
pub fn has_same_state(running: &FragmentGraph, new: &FragmentGraph) -> bool {
    let layout = |graph: &FragmentGraph| {
        let fields = graph.tables.iter().flat_map(|table| table.schema.fields());
        let fields = fields.map(|field| {
            (
                eddyline_sql::without_marks(field.name()),
                field.data_type().clone(),
                field.is_nullable(),
            )
        });
        let operators = graph
            .operators()
            .map(|kind| (kind.name(), kind.tables()))
            .filter(|(_, tables)| !tables.is_empty());
        (
            Vec::from_iter(fields),
            Vec::from_iter(operators),
            Vec::from_iter(graph.fragments.iter().map(|f| f.head.upstream_table())),
        )
    };
    layout(running) == layout(new)
}

/// The state of a relation's job that a rebuild cannot compute again.
pub fn irrecoverable_state(catalog: &Catalog, relation: &Relation) -> Vec<LostState> {
    let is_derived = matches!(relation.kind(), RelationKind::MaterializedView | RelationKind::Sink);
    let Some(job) = catalog
        .jobs
        .get(&relation.id.into())
        .filter(|_| is_derived && catalog.is_visible(relation.id))
    else {
        return Vec::new();
    };
    let of_head = |fragment: &Fragment| match &fragment.head {
        FragmentHead::Source { spec, .. } if spec.retracts() => None,
        FragmentHead::Source { relation, .. } => {
            Some(LostState::SourceRows(catalog.relations.get(relation)?.name.clone()))
        }
        FragmentHead::Backfill { upstream, .. } => {
            let table = catalog
                .relations
                .get(upstream)
                .filter(|table| table.time.retention_seconds.is_some())?;
            Some(LostState::ExpiredRows(table.name.clone()))
        }
        FragmentHead::TemporalJoin(_) => Some(LostState::LookedUpValues),
        FragmentHead::Dml { .. } | FragmentHead::Cdc(_) => Some(LostState::Rows),
        FragmentHead::Receive { .. }
        | FragmentHead::Join(_)
        | FragmentHead::Recursion(_)
        | FragmentHead::DynamicFilter(_)
        | FragmentHead::IndexJoin(_) => None,
    };
    let reads_clock =
        |id: &ObjectId| catalog.jobs.get(&(*id).into()).is_some_and(|job| job.graph.reads_clock());
    // The clock takes rows away without changing the windows that they were in.
    let closed = (job.graph.closing_bounds().next().is_some()
        && catalog.with_inputs(&[relation.id]).iter().any(reads_clock))
    .then_some(LostState::ClosedWindows);
    let of_operators =
        job.graph.operators().filter_map(|kind| kind.description().irrecoverable_state());
    let mut lost = Vec::from_iter(
        job.graph.fragments.iter().filter_map(of_head).chain(of_operators).chain(closed),
    );
    lost.sort_by_cached_key(ToString::to_string);
    lost.dedup();
    lost
}
