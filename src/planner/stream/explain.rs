//! EXPLAIN: the logical plan, the stream plan with keys and distribution, the fragments with their
//! state tables.

use super::aggregate::call_name;
use super::estimates::{job_estimates, query_estimates};
use super::ordered::PartitionOrder;
use super::plan::{RowDistribution, StreamOp, StreamPlan};
use super::recursion::{RecursiveStep, RecursiveStepOp};
use super::time::bounds::watermarks;
use super::{MAIN_TABLE, StreamJob};
use crate::bind;
use crate::ddl::create;
use eddyline_expr::pg_types;
use eddyline_protocol::plan::{ExpiryBound, Parallelism, RetainedRows};
use eddyline_protocol::{
    Catalog, Dispatch, EdgeFrom, Fragment, FragmentGraph, FragmentHead, OperatorKind, TableDesc,
};
use eddyline_sql::bind::Binder;
use eddyline_sql::encode::with_sql_constants;
use eddyline_sql::parse::StatementTree;
use eddyline_sql::redaction::redacted_plan;
use eddyline_sql::statement::{
    BindContext, BoundStatement, DdlStep, KeyLookup, LookupValue, ParsedStatement,
};
use eddyline_sql::without_marks;
use eddyline_types::{Error, Result};

/// Binds EXPLAIN statement.
pub(crate) fn bind_explain(
    inner: &ParsedStatement,
    context: &BindContext<'_>,
    json: bool,
) -> Result<BoundStatement> {
    let mut lines = Vec::new();
    match bind(inner, context, &[])? {
        BoundStatement::Query(select) => {
            lines.push("Logical plan:".to_string());
            logical(&select.query.plan, 1, &mut lines);
            if let Some(found) = &select.lookup {
                lines.push(String::new());
                lines.push(lookup(found, context.catalog));
            }
            direct(select.direct.as_deref(), &mut lines);
            if select.lookup.is_none() {
                query_estimates(&select.query.plan, context, &mut lines);
            }
        }
        BoundStatement::Dml(dml) => {
            lines.push(format!(
                "{:?} of {}",
                dml.kind,
                relation_name(context.catalog, dml.relation)
            ));
            logical(&dml.rows.plan, 1, &mut lines);
            direct(dml.direct.as_deref(), &mut lines);
        }
        BoundStatement::Ddl(ddl) if matches!(inner.tree, StatementTree::Create(_)) => {
            for step in &ddl.steps {
                if let DdlStep::Create(created) = step {
                    created
                        .graph
                        .iter()
                        .for_each(|graph| fragments(graph, context.catalog, &mut lines));
                }
            }
        }
        BoundStatement::CreateRelation(created) => match &created.graph {
            None => lines.push(format!(
                "{} {}: no streaming job",
                created.relation.kind().name(),
                created.relation.name
            )),
            Some(graph) => {
                let binder = Binder::new(inner, context, &[], false);
                binder.is_explained.set(true);
                if matches!(inner.tree, StatementTree::CreateView(_) | StatementTree::Create(_))
                    && let Some(job) = create::stream_job(&binder)?
                {
                    stream(&job, &mut lines);
                    job_estimates(&job, context, &mut lines);
                    lines.push(String::new());
                }
                fragments(graph, context.catalog, &mut lines);
            }
        },
        BoundStatement::Execute { name, .. } => {
            return Ok(BoundStatement::ExplainExecute { name, json });
        }
        _ => {
            return Err(Error::unsupported("EXPLAIN of this statement is not supported")
                .with_hint(
                    "Use EXPLAIN with SELECT, INSERT, UPDATE, DELETE, EXECUTE, or CREATE TABLE, \
                     MATERIALIZED VIEW or SINK.",
                ));
        }
    }
    Ok(BoundStatement::Explain { lines, json })
}

fn relation_name(catalog: &Catalog, id: eddyline_types::ObjectId) -> String {
    catalog.relations.get(&id).map_or_else(|| "(this)".to_string(), |r| r.name.clone())
}

/// Describes a key lookup.
pub(crate) fn lookup(lookup: &KeyLookup, catalog: &Catalog) -> String {
    let relation = catalog.relations.get(&lookup.relation);
    let column =
        |c: usize| relation.and_then(|r| r.columns.get(c)).map_or("?", |c| c.name.as_str());
    let table = relation.and_then(|r| r.table).and_then(|t| catalog.table(t));
    let key: Vec<String> = lookup
        .key
        .iter()
        .zip(table.map(|t| t.key_columns()).unwrap_or_default())
        .map(|(value, c)| match value {
            LookupValue::Constant(v) if v.data_type() == eddyline_types::sql_types::NUMERIC => {
                let text = v
                    .to_array()
                    .map(|number| eddyline_types::value_text::TextColumn::new(&number).text(0));
                format!("{} = {}", column(c), text.unwrap_or_default())
            }
            LookupValue::Constant(v) => format!("{} = {v}", column(c)),
            LookupValue::Parameter(n) => format!("{} = ${}", column(c), n + 1),
        })
        .collect();
    let what = if lookup.whole_key { "Point lookup" } else { "Prefix lookup" };
    format!("{what}: {} by {}", relation_name(catalog, lookup.relation), key.join(", "))
}

/// DataFusion's plan without the marks of unique names.
fn logical(plan: &datafusion::logical_expr::LogicalPlan, depth: usize, lines: &mut Vec<String>) {
    let plan = redacted_plan(plan)
        .and_then(with_sql_constants)
        .map_or_else(|| "(cannot be shown)".to_owned(), |plan| plan.display_indent().to_string());
    lines.extend(plan.lines().map(|line| format!("{}{}", "  ".repeat(depth), without_marks(line))));
}

fn stream(job: &StreamJob, lines: &mut Vec<String>) {
    lines.push("Logical plan:".to_string());
    logical(&job.logical, 1, lines);
    lines.push(String::new());
    lines.push("Stream plan:".to_string());
    let visible: Vec<&str> =
        job.columns.iter().filter(|c| !c.hidden).map(|c| c.name.as_str()).collect();
    if job.columns.is_empty() {
        lines.push("  Sink".to_string());
    } else {
        let key: Vec<&str> = job.key.iter().map(|k| job.columns[*k].name.as_str()).collect();
        let key =
            if job.key.is_empty() && job.columns.len() == visible.len() && job.tree.key.is_none() {
                "rows may repeat".to_string()
            } else {
                format!("key ({})", key.join(", "))
            };
        lines.push(format!("  Materialize ({}), {key}", visible.join(", ")));
    }
    node(&job.tree, 2, lines);
}

pub(super) fn names(plan: &StreamPlan, columns: &[usize]) -> String {
    columns.iter().map(|c| name(plan, *c)).collect::<Vec<_>>().join(", ")
}

pub(super) fn name(plan: &StreamPlan, column: usize) -> String {
    plan.schema.get(column).map_or_else(
        || format!("?{column}"),
        |f| eddyline_sql::bind_output_name(f.name()).to_string(),
    )
}

fn node(plan: &StreamPlan, depth: usize, lines: &mut Vec<String>) {
    let what = match &plan.op {
        StreamOp::Source { relation, row_id } => {
            format!("Source {}{}", relation.name, if *row_id { " with row id" } else { "" })
        }
        StreamOp::Backfill { relation, columns } => {
            let columns: Vec<&str> =
                columns.iter().map(|c| relation.columns[*c].name.as_str()).collect();
            format!("Backfill {} ({})", relation.name, columns.join(", "))
        }
        StreamOp::Nothing => "Nothing".to_string(),
        StreamOp::Filter { predicate } => format!("Filter {}", predicate.text),
        StreamOp::Project { exprs } => {
            let items: Vec<String> = exprs
                .iter()
                .enumerate()
                .map(|(i, e)| {
                    if e.text == name(plan, i) {
                        e.text.clone()
                    } else {
                        format!("{} AS {}", e.text, name(plan, i))
                    }
                })
                .collect();
            format!("Project {}", items.join(", "))
        }
        StreamOp::Select { columns } => format!("Select {}", names(&plan.inputs[0], columns)),
        StreamOp::Agg { group, calls, closes } => {
            let calls: Vec<String> = calls.iter().map(|c| call_name(c, &plan.inputs[0])).collect();
            let group = if group.is_empty() {
                String::new()
            } else {
                format!(" by {}", names(&plan.inputs[0], group))
            };
            let closes =
                closes.map_or(String::new(), |at| format!(", emit on close by {}", name(plan, at)));
            format!(
                "HashAgg {}{group}{closes}",
                if calls.is_empty() { "distinct".to_string() } else { calls.join(", ") }
            )
        }
        StreamOp::Recursive { name } => format!("Recursive {name}"),
        StreamOp::Recursion { distinct, steps } => recursion(*distinct, steps),
        StreamOp::GroupAgg { group, calls } => {
            let calls: Vec<&str> = calls.iter().map(|c| c.text.as_str()).collect();
            let group = if group.is_empty() {
                String::new()
            } else {
                format!(" by {}", names(&plan.inputs[0], group))
            };
            format!("GroupAgg {}{group}", calls.join(", "))
        }
        StreamOp::Expand { lists } => format!("Expand {} times", lists.len()),
        StreamOp::Unnest(unnest) => {
            let lists: Vec<usize> =
                unnest.columns.iter().filter(|(_, is_list)| *is_list).map(|(c, _)| *c).collect();
            format!("Unnest {}", names(&plan.inputs[0], &lists))
        }
        StreamOp::Window { rows, functions, .. } => {
            let calls: Vec<&str> = functions.iter().map(|f| f.text.as_str()).collect();
            format!("Window {}{}", calls.join(", "), order(&plan.inputs[0], rows))
        }
        StreamOp::Union => "Union".to_string(),
        StreamOp::Exchange { hash } if hash.is_empty() => "Exchange to one shard".to_string(),
        StreamOp::Exchange { hash } => format!("Exchange by {}", names(plan, hash)),
        other => other.description().map(|own| own.explain(plan)).unwrap_or_default(),
    };
    let mut notes = vec![match &plan.key {
        None => "no key".to_string(),
        Some(key) if key.is_empty() => "one row".to_string(),
        Some(key) => format!("key ({})", names(plan, key)),
    }];
    if plan.append_only {
        notes.push("append only".to_string());
    }
    let marked: Vec<usize> = watermarks(plan)
        .iter()
        .enumerate()
        .filter_map(|(at, bound)| bound.as_ref().map(|_| at))
        .collect();
    if !marked.is_empty() {
        notes.push(format!("watermark ({})", names(plan, &marked)));
    }
    notes.push(match &plan.dist {
        RowDistribution::Single => "single".to_string(),
        RowDistribution::Hash(hash) => format!("by ({})", names(plan, hash)),
        RowDistribution::Any => "anywhere".to_string(),
    });
    lines.push(format!("{}{what}  [{}]", "  ".repeat(depth), notes.join("; ")));
    for input in &plan.inputs {
        node(input, depth + 1, lines);
    }
}

/// Whether a state table can grow for ever.
fn growth(table: &TableDesc, graph: &FragmentGraph) -> String {
    if let Some(expiry) = graph.expiries.iter().find(|expiry| expiry.table == table.id) {
        let column = eddyline_sql::bind_output_name(table.schema.field(expiry.column).name());
        return match (&expiry.bound, &expiry.spared) {
            (ExpiryBound::Age(seconds), _) => {
                format!("bounded by a retention of {seconds} seconds")
            }
            (_, Some((_, RetainedRows::Last(rows)))) => {
                format!("bounded by the watermark of {column}, and {rows} older in each partition")
            }
            _ => format!("bounded by the watermark of {column}"),
        };
    }
    let of_fragment = |fragment: &Fragment| match &fragment.head {
        FragmentHead::Source { offsets, .. } if *offsets == table.id => {
            Some("bounded by the splits")
        }
        FragmentHead::Backfill { progress, .. } if *progress == table.id => Some("bounded"),
        FragmentHead::IndexJoin(join)
            if join.shared_table().is_some() && fragment.head.tables() == [table.id] =>
        {
            Some("bounded")
        }
        _ => fragment
            .chain
            .iter()
            .find(|node| node.kind.tables().contains(&table.id))
            .and_then(|node| node.kind.description().state_bound()),
    };
    if table.key.is_empty() {
        "bounded"
    } else {
        graph.fragments.iter().find_map(of_fragment).unwrap_or("unbounded")
    }
    .to_owned()
}

pub(super) fn order(input: &StreamPlan, rows: &PartitionOrder) -> String {
    let within = if rows.partition.is_empty() {
        String::new()
    } else {
        format!(" within {}", names(input, &rows.partition))
    };
    let by = rows.order.iter().map(|k| {
        // NULLs are the largest values, as in Postgres.
        let nulls = match (k.descending, k.nulls_first) {
            (false, true) => " NULLS FIRST",
            (true, false) => " NULLS LAST",
            _ => "",
        };
        format!("{}{}{nulls}", name(input, k.column), if k.descending { " DESC" } else { "" })
    });
    let by: Vec<String> = by.collect();
    if by.is_empty() { within } else { format!("{within} by {}", by.join(", ")) }
}

fn recursion(distinct: bool, steps: &[RecursiveStep]) -> String {
    let line = steps.iter().map(|s| match &s.kind {
        RecursiveStepOp::Linear(OperatorKind::Filter { predicate }) => {
            format!("Filter {}", predicate.text)
        }
        RecursiveStepOp::Linear(kind) => kind.name().to_string(),
        RecursiveStepOp::Join { join, port } => {
            format!("HashJoin {:?} from the {}", join.kind, ["left", "right"][*port]).to_lowercase()
        }
    });
    format!(
        "Recursion {}: {}",
        if distinct { "UNION" } else { "UNION ALL" },
        line.collect::<Vec<_>>().join(" > ")
    )
}

fn fragments(graph: &FragmentGraph, catalog: &Catalog, lines: &mut Vec<String>) {
    lines.push("Fragments:".to_string());
    for fragment in &graph.fragments {
        let parallelism = match fragment.parallelism {
            Parallelism::Single => "1 shard".to_string(),
            Parallelism::Default => "n shards".to_string(),
            Parallelism::SameAs(edge) => format!("as the sender of edge {edge}"),
        };
        let output = if graph.output == Some(fragment.id) { ", output" } else { "" };
        lines.push(format!("  Fragment {} ({parallelism}{output})", fragment.id));
        lines.push(format!("    {}", head(&fragment.head, catalog)));
        for node in &fragment.chain {
            let readers = graph
                .edges
                .iter()
                .filter(|edge| edge.from == EdgeFrom::Fragment(fragment.id))
                .count();
            let is_shared = readers > 1 && matches!(node.kind, OperatorKind::HashAgg(_));
            let shared =
                if is_shared { format!("; shared by {readers} readers") } else { String::new() };
            let state: String = match node.kind.description().state_text() {
                Some(state) => format!("  [{state}{shared}]"),
                None => node
                    .kind
                    .tables()
                    .iter()
                    .map(|table| format!("  [state table {table}]"))
                    .collect(),
            };
            lines.push(format!("    {}{state}", node.kind.name()));
        }
    }
    lines.push("Edges:".to_string());
    for edge in &graph.edges {
        let from = match edge.from {
            EdgeFrom::Fragment(f) => format!("fragment {f}"),
            EdgeFrom::Relation(r) => relation_name(catalog, r),
        };
        let how = match &edge.dispatch {
            Dispatch::Hash(columns) => format!("hash {columns:?}"),
            Dispatch::HashAs(columns) => {
                format!("hash {:?}", Vec::from_iter(columns.iter().map(|(at, _)| at)))
            }
            Dispatch::Broadcast => "broadcast".into(),
            Dispatch::Single => "single".into(),
            Dispatch::NoShuffle => "no shuffle".into(),
            Dispatch::Forward => "forward".into(),
            Dispatch::Local => "local, with all watermarks".into(),
            Dispatch::Watermarks => "watermarks only".into(),
            Dispatch::Barriers => "barriers only".into(),
            Dispatch::Addressed => "own packets".into(),
        };
        lines.push(format!(
            "  {}: {from} -> fragment {}, columns {:?}, {how}",
            edge.id, edge.to, edge.columns
        ));
    }
    lines.push("State tables:".to_string());
    for table in graph.tables.iter().filter(|t| t.id != graph.errors_table) {
        let columns: Vec<String> = table
            .schema
            .fields()
            .iter()
            .map(|f| {
                format!(
                    "{} {}",
                    eddyline_sql::bind_output_name(f.name()),
                    pg_types::name(f.data_type())
                )
            })
            .collect();
        let keys: Vec<&str> = table
            .key
            .iter()
            .map(|k| eddyline_sql::bind_output_name(table.schema.field(k.column).name()))
            .collect();
        let main = if table.id == MAIN_TABLE { " (materialized)" } else { "" };
        let (columns, keys, growth) = (columns.join(", "), keys.join(", "), growth(table, graph));
        lines.push(format!(
            "  {}{main}: ({columns}) key ({keys}) distribution {}; {growth}",
            table.id, table.distribution
        ));
    }
}

fn head(head: &FragmentHead, catalog: &Catalog) -> String {
    match head {
        FragmentHead::Source { relation, spec, offsets } => {
            format!(
                "Source {} ({})  [offsets table {offsets}]",
                relation_name(catalog, *relation),
                spec.connector
            )
        }
        FragmentHead::Dml { .. } => "Dml".to_string(),
        FragmentHead::Cdc(capture) => format!("Capture  [marks table {}]", capture.marks),
        FragmentHead::DynamicFilter(filter) => {
            let edges: Vec<String> = filter.edges().iter().map(ToString::to_string).collect();
            format!(
                "DynamicFilter of edges {}  [state table {}]",
                edges.join(" and "),
                filter.state
            )
        }
        FragmentHead::TemporalJoin(join) => {
            let state = join
                .emitted
                .as_ref()
                .map_or(String::new(), |(_, table)| format!("  [state table {table}]"));
            format!(
                "TemporalJoin of edge {} with {}{state}",
                join.edges[0],
                relation_name(catalog, join.upstream)
            )
        }
        FragmentHead::IndexJoin(join) => {
            let shared = join
                .shared_table()
                .and_then(|table| catalog.table(table))
                .map(|table| relation_name(catalog, table.job.into()));
            let state: String =
                head.tables().iter().map(|table| format!("  [state table {table}]")).collect();
            format!(
                "IndexJoin of edge {} with {}{state}",
                join.edges[0],
                shared.map_or("its own copy".into(), |name| format!("{name} (shared)"))
            )
        }
        FragmentHead::Receive { edges } if edges.is_empty() => "Receive nothing".to_string(),
        FragmentHead::Receive { edges } => {
            format!(
                "Receive edges {}",
                edges.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
            )
        }
        FragmentHead::Join(join) => format!(
            "HashJoin of edges {} and {}  [state tables {}, {}]",
            join.left.edge, join.right.edge, join.left.state, join.right.state
        ),
        FragmentHead::Recursion(recursion) => {
            let edges: Vec<String> = recursion.edges().iter().map(ToString::to_string).collect();
            format!(
                "Recursion of edges {}, {} steps  [rows table {}]",
                edges.join(", "),
                recursion.steps.len(),
                recursion.state
            )
        }
        FragmentHead::Backfill { edge, upstream, columns, progress, .. } => {
            format!(
                "Backfill {} over edge {edge}, columns {columns:?}  [progress table {progress}]",
                relation_name(catalog, *upstream)
            )
        }
    }
}

fn direct(plan: Option<&eddyline_expr::direct::DirectPlan>, lines: &mut Vec<String>) {
    if let Some(plan) = plan {
        lines.extend([String::new(), "Direct plan:".to_owned()]);
        lines.extend(
            plan.steps.iter().map(|(depth, step)| format!("{}{step}", "  ".repeat(depth + 1))),
        );
    }
}
