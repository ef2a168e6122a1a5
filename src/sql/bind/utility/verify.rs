//! VERIFY MATERIALIZED VIEW: the rows in which a view differs from what its query gives now,
//! computed by the batch engine from the same snapshot.

use crate::bind::{Binder, query};
use crate::statement::{BoundStatement, ParsedStatement};
use eddyline_protocol::{Fragment, FragmentHead, RelationKind};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{Ident, ObjectName, Spanned, Statement};

/// A suffix that makes a view's name resolve to its query.
pub(crate) const DEFINITION: &str = "\u{1}definition";

impl ParsedStatement {
    /// Whether it is VERIFY MATERIALIZED VIEW, which evaluates the rows of the view's inputs.
    pub fn recomputes_view(&self) -> bool {
        matches!(self.tree, crate::parse::StatementTree::Verify { .. })
    }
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
    let quoted = |name: &str| Ident::with_quote('"', name.replace('"', "\"\"")).to_string();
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
    let parsed = crate::parse::parse(&text)?.pop().map(|p| p.tree);
    let Some(crate::parse::StatementTree::Sql(statement)) = parsed else {
        return Err(Error::internal("a query was expected"));
    };
    let Statement::Query(differences) = *statement else {
        return Err(Error::internal("a query was expected"));
    };
    Ok(BoundStatement::Query(Box::new(query::bind_select(binder, &differences)?)))
}
