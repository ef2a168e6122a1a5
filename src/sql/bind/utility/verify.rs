//! VERIFY MATERIALIZED VIEW: the rows in which a view differs from what its query gives now,
//! computed by the batch engine from the same snapshot. VERIFY SINK binds its query here too.

use crate::bind::{Binder, query};
use crate::parse::StatementTree;
use crate::statement::{
    AdminCommand, BoundStatement, ParsedStatement, SelectQuery, SinkVerification,
};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::{Distinct, LogicalPlan};
use eddyline_protocol::plan::{AggCall, AggFunction, SinkMode};
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_protocol::{
    Fragment, FragmentGraph, FragmentHead, OperatorKind, Relation, RelationKind,
};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{Ident, ObjectName, Spanned, Statement};

/// A suffix that makes a view's name resolve to its query.
pub(crate) const DEFINITION: &str = "\u{1}definition";

impl ParsedStatement {
    /// Whether it is VERIFY of a view or sink, which evaluates the rows of its inputs.
    pub fn recomputes_view(&self) -> bool {
        matches!(self.tree, StatementTree::Verify { .. } | StatementTree::VerifySink { .. })
    }
}

fn quoted(name: &str) -> String {
    Ident::with_quote('"', name.replace('"', "\"\"")).to_string()
}

fn bind_text(binder: &Binder<'_>, text: &str) -> Result<SelectQuery> {
    let Some(StatementTree::Sql(statement)) = crate::parse::parse(text)?.pop().map(|p| p.tree)
    else {
        return Err(Error::internal("a query was expected"));
    };
    let Statement::Query(query) = *statement else {
        return Err(Error::internal("a query was expected"));
    };
    query::bind_select(binder, &query)
}

/// `difference` is `missing` for rows that the view lacks, `extra` for those that it should not
/// have; then come the view's columns.
pub fn bind_verify(binder: &Binder<'_>, name: &ObjectName) -> Result<BoundStatement> {
    let view = binder.relation(name)?;
    if view.kind() != RelationKind::MaterializedView {
        return Err(Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!("\"{}\" is not a materialized view", view.name),
        )
        .with_position(binder.positions().of_location(name.span().start)));
    }
    let keeps_past = |f: &Fragment| {
        matches!(f.head, FragmentHead::TemporalJoin(_))
            || f.chain.iter().any(|node| node.kind.name() == "EmitOnClose")
    };
    if binder
        .context
        .catalog
        .jobs
        .get(&view.id.into())
        .is_some_and(|job| job.graph.fragments.iter().any(keeps_past))
    {
        return Err(Error::unsupported(
            "VERIFY of a view with EMIT ON WINDOW CLOSE or a temporal join is not supported",
        )
        .with_detail("Its rows depend on when its input arrived, which a query cannot repeat."));
    }
    let columns: Vec<String> =
        view.columns.iter().filter(|c| !c.hidden).map(|c| quoted(&c.name)).collect();
    let listed = |item: fn(usize, &String) -> String| {
        columns.iter().enumerate().map(|(at, name)| item(at, name)).collect::<String>()
    };
    let rows = |suffix: &str, weight: i32| {
        let name = quoted(&format!("{}{suffix}", view.name));
        format!(
            "SELECT {weight} AS weight{} FROM {}.{name}",
            listed(|at, name| format!(", {name} AS c{at}")),
            quoted(&view.schema_name)
        )
    };
    let (stored, computed) = (rows("", -1), rows(DEFINITION, 1));
    let numbered = listed(|at, _| format!(", c{at}"));
    // One aggregation computes the query once, and spills better than EXCEPT ALL in both
    // directions.
    let text = format!(
        "SELECT CASE WHEN d.excess > 0 THEN 'missing' ELSE 'extra' END AS difference{} FROM \
         (SELECT sum(weight) AS excess{numbered} FROM ({computed} UNION ALL {stored}) u GROUP BY \
         {} HAVING sum(weight) <> 0) d, generate_series(1, abs(d.excess)) ORDER BY d.excess < 0",
        listed(|at, name| format!(", d.c{at} AS {name}")),
        numbered.strip_prefix(',').unwrap_or("()"),
    );
    Ok(BoundStatement::Query(Box::new(bind_text(binder, &text)?)))
}

const ORDERED: &str = "depends on the order of rows";

/// Whether a query asks for a top-N. The planner also adds one to keep a row for each key of a sink.
fn picks_rows(query: &SelectQuery) -> bool {
    let search = query.query.plan.apply_with_subqueries(|node| {
        Ok(match node {
            LogicalPlan::Window(_)
            | LogicalPlan::Limit(_)
            | LogicalPlan::Sort(_)
            | LogicalPlan::Distinct(Distinct::On(_)) => TreeNodeRecursion::Stop,
            _ => TreeNodeRecursion::Continue,
        })
    });
    !matches!(search, Ok(TreeNodeRecursion::Continue))
}

/// Why a batch query may give other rows than an operator. A repair with those would be wrong for
/// good, since the operator never retracts them.
fn unrepeatable(operator: &OperatorKind, picks_rows: bool) -> Option<&'static str> {
    use OperatorKind as K;
    let is_inexact = |call: &AggCall| match call.function {
        AggFunction::Count | AggFunction::BoolAnd | AggFunction::BoolOr => false,
        AggFunction::Min | AggFunction::Max => false,
        AggFunction::Sum | AggFunction::Avg => call.output.is_floating(),
        AggFunction::OrderedSet(_) | AggFunction::CoMoment(_) => true,
    };
    match operator {
        _ if operator.name() == "EmitOnClose" => Some("has EMIT ON WINDOW CLOSE"),
        K::Embed(_) | K::FunctionCall(_) => {
            Some("calls a model, or a function in another language")
        }
        K::History(_) => Some("reads a history"),
        K::HashAgg(node) if node.closes.is_some() => Some("has EMIT ON WINDOW CLOSE"),
        K::HashAgg(node) => {
            node.calls.iter().any(is_inexact).then_some("has an aggregate that rounds or has ties")
        }
        K::Window(_) | K::GroupAgg(_) | K::AsOfJoin(_) => Some(ORDERED),
        K::Top(_) => picks_rows.then_some(ORDERED),
        K::DynamicFilter(_) => Some("compares with the clock or a watermark"),
        K::RowId
        | K::Filter { .. }
        | K::Project { .. }
        | K::Expand(_)
        | K::Unnest(_)
        | K::PartialAgg(_)
        | K::Materialize(_)
        | K::Sink(_)
        | K::Watermark(_)
        | K::LateRows(_)
        | K::DeriveWatermarks(_)
        | K::VectorIndex(_) => None,
    }
}

/// Why a batch query cannot repeat a sink's job.
fn obstacle(
    binder: &Binder<'_>,
    sink: &Relation,
    graph: &FragmentGraph,
    picks_rows: bool,
) -> Option<&'static str> {
    let catalog = binder.context.catalog;
    let of_fragment = |fragment: &Fragment| match fragment.head {
        FragmentHead::Source { .. } => Some("reads a source"),
        FragmentHead::TemporalJoin(_) => Some("has a temporal join"),
        _ => fragment.chain.iter().find_map(|node| unrepeatable(&node.kind, picks_rows)),
    };
    let mut inputs =
        Vec::from_iter(sink.depends_on.iter().filter(|id| Some(**id) != sink.target_table()));
    while let Some(id) = inputs.pop() {
        match catalog.relations.get(id) {
            Some(input) if input.time.retention_seconds.is_some() => {
                return Some("reads a table whose rows expire");
            }
            Some(view) if view.kind() == RelationKind::View => inputs.extend(&view.depends_on),
            _ => {}
        }
    }
    graph.fragments.iter().find_map(of_fragment)
}

/// Checks that a sink keeps one row for each key, and binds its query.
pub fn bind_verify_sink(
    binder: &Binder<'_>,
    name: &ObjectName,
    repairs: bool,
) -> Result<BoundStatement> {
    let qualified = binder.qualified(name)?;
    let sink = binder.find(&qualified).ok_or_else(|| binder.unknown_relation(&qualified))?;
    let job = binder.context.catalog.jobs.get(&sink.id.into());
    let Some((job, node)) = job.and_then(|job| Some((job, job.graph.sink()?))) else {
        let message = format!("\"{}\" is not a sink", sink.name);
        return Err(Error::user(SqlState::WRONG_OBJECT_TYPE, message));
    };
    binder.check_owner(&PrivilegeObject::Relation(sink.id))?;
    if let Some(table) = sink.target_table() {
        binder.check_privilege(Privilege::Select, &PrivilegeObject::Relation(table))?;
    }
    let mode = node.log.as_ref().map(|log| log.mode).filter(|_| !node.key.is_empty());
    if !matches!(mode, Some(SinkMode::Upserts | SinkMode::Appends)) {
        return Err(Error::unsupported("VERIFY SINK needs a sink that upserts by key"));
    }
    let definition = quoted(&format!("{}{DEFINITION}", sink.name));
    let text = format!("SELECT * FROM {}.{definition}", quoted(&sink.schema_name));
    // The query of a sink that has an obstacle may not bind.
    let query = bind_text(binder, &text);
    let picks_rows = query.as_ref().is_ok_and(picks_rows);
    if let Some(obstacle) = obstacle(binder, sink, &job.graph, picks_rows) {
        let message = format!("VERIFY SINK is not supported for a sink that {obstacle}");
        return Err(Error::unsupported(message)
            .with_hint("Put its query into a materialized view, and create the sink from that."));
    }
    let verification = SinkVerification { sink: sink.clone(), query: query?, repairs };
    Ok(BoundStatement::Admin(AdminCommand::VerifySink(Box::new(verification))))
}
