//! SUBSCRIBE: the relation and the columns of a change feed.

use crate::bind::Binder;
use crate::parse::FeedTree;
use crate::statement::{BoundStatement, SubscribeStatement};
use arrow::array::AsArray;
use arrow::datatypes::{DataType, Field, IntervalMonthDayNanoType, IntervalUnit, Schema};
use eddyline_protocol::{Relation, RelationKind};
use eddyline_types::value_parse::parse_column;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{ObjectName, Spanned};
use std::sync::Arc;
use std::time::Duration;

/// A table or materialized view.
pub fn followed(binder: &Binder<'_>, name: &ObjectName) -> Result<Arc<Relation>> {
    let relation = binder.relation(name)?;
    if matches!(relation.kind(), RelationKind::Table | RelationKind::MaterializedView) {
        return Ok(relation);
    }
    let message = format!("cannot subscribe to {} \"{}\"", relation.kind().name(), relation.name);
    let error = Error::user(SqlState::WRONG_OBJECT_TYPE, message)
        .with_hint("Subscribe to a table or a materialized view.");
    Err(error.with_position(binder.positions().of_location(name.span().start)))
}

pub fn bind_subscribe(binder: &Binder<'_>, tree: &FeedTree) -> Result<BoundStatement> {
    let named = binder.relation(&tree.name)?;
    let subscription = named.subscription();
    if tree.is_subscription && subscription.is_none() {
        return Err(Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!("\"{}\" is not a subscription", named.name),
        )
        .with_hint(format!(
            "CREATE SUBSCRIPTION name FROM {}, or DECLARE .. CURSOR FOR SUBSCRIBE TO {}.",
            named.name, named.name
        )));
    }
    let relation = match subscription.and_then(|s| binder.context.catalog.relations.get(&s.of)) {
        Some(of) => of.clone(),
        None => followed(binder, &tree.name)?,
    };
    let shown = relation
        .columns
        .iter()
        .filter(|c| !c.hidden)
        .map(|c| Field::new(&c.name, c.ty.data_type.clone(), true));
    let fields: Vec<Field> = if tree.is_subscription {
        let own = [
            Field::new("op", DataType::Utf8, false),
            Field::new("rw_timestamp", DataType::Int64, true),
        ];
        shown.chain(own).collect()
    } else {
        let progress =
            tree.has_progress.then(|| Field::new("eddy_progressed", DataType::Boolean, false));
        let own = [Field::new("eddy_epoch", DataType::Int64, false)].into_iter().chain(progress);
        own.chain([Field::new("eddy_diff", DataType::Int64, true)]).chain(shown).collect()
    };
    Ok(BoundStatement::Subscribe(Box::new(SubscribeStatement {
        relation: relation.id,
        subscription: subscription.map(|_| named.id),
        begin: tree.begin,
        has_progress: tree.has_progress,
        upto: tree.upto,
        output: Arc::new(Schema::new(fields)),
        to: tree.to.clone(),
    })))
}

/// `1 day`, `1D`, `10s`.
pub fn duration(option: &str, text: &str) -> Result<Duration> {
    let wrong = || {
        Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("{option} must be a positive duration: \"{text}\""),
        )
    };
    let parsed = parse_column(&DataType::Interval(IntervalUnit::MonthDayNano), &[Some(text)])
        .map_err(|_| wrong())?;
    let value = parsed.as_primitive::<IntervalMonthDayNanoType>().value(0);
    let days = i64::from(value.months) * 30 + i64::from(value.days);
    let nanos = i128::from(days) * 86_400_000_000_000 + i128::from(value.nanoseconds);
    u64::try_from(nanos / 1_000_000)
        .ok()
        .filter(|millis| *millis > 0)
        .map(Duration::from_millis)
        .ok_or_else(wrong)
}
