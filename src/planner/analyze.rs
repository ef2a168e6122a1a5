//! EXPLAIN ANALYZE: operator statistics of a query, or of a running job since it was started.

use crate::bind;
use eddyline_protocol::RelationKind;
use eddyline_sql::bind::{Binder, query};
use eddyline_sql::parse::{StatementTree, parse};
use eddyline_sql::statement::{BindContext, BoundStatement, ParsedStatement};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{ObjectName, Spanned, Statement};

/// EXPLAIN ANALYZE of a query.
pub(crate) fn bind_analyze(
    inner: &ParsedStatement,
    context: &BindContext<'_>,
) -> Result<BoundStatement> {
    match bind(inner, context, &[])? {
        BoundStatement::Query(select) => {
            let lookup =
                select.lookup.as_ref().map(|l| crate::stream::explain::lookup(l, context.catalog));
            Ok(BoundStatement::Analyze { query: select, lookup })
        }
        _ => Err(Error::unsupported("EXPLAIN ANALYZE of this statement is not supported")
            .with_hint(
                "Use it with a SELECT, or use EXPLAIN ANALYZE MATERIALIZED VIEW or SINK for a \
                 running job.",
            )),
    }
}

/// Each shard of a job with its operators below it.
pub(crate) fn bind_analyze_job(binder: &Binder<'_>, name: &ObjectName) -> Result<BoundStatement> {
    let relation = binder.relation(name)?;
    if !matches!(relation.kind(), RelationKind::MaterializedView | RelationKind::Sink) {
        return Err(Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!("\"{}\" is not a materialized view or sink", relation.name),
        )
        .with_position(binder.positions().of_location(name.span().start)));
    }
    let job = relation.id;
    let text = format!(
        "SELECT fragment, shard, operator, rows_in, rows_out, busy_us, blocked_us, state_rows, \
         state_bytes FROM (SELECT fragment, shard, 0 AS place, operators AS operator, rows_in, \
         rows_out, busy_us, blocked_us, CAST(NULL AS BIGINT) AS state_rows, state_bytes FROM \
         eddy_catalog.shards WHERE job = {job} UNION ALL SELECT fragment, shard, place, '  ' || \
         operator, rows_in, rows_out, busy_us, CAST(NULL AS BIGINT), state_rows, state_bytes FROM \
         eddy_catalog.operators WHERE job = {job}) AS parts ORDER BY fragment, shard, place"
    );
    let Some(StatementTree::Sql(statement)) = parse(&text)?.pop().map(|p| p.tree) else {
        return Err(Error::internal("a query was expected"));
    };
    let Statement::Query(stats) = *statement else {
        return Err(Error::internal("a query was expected"));
    };
    Ok(BoundStatement::Query(Box::new(query::bind_select(binder, &stats)?)))
}
