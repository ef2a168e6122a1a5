//! SUBSCRIBE and CREATE SUBSCRIPTION: the relation and the columns of a change feed.

use crate::bind::Binder;
use crate::parse::{FeedTree, SubscriptionTree};
use crate::statement::{BoundStatement, CreateRelation, SubscribeStatement};
use arrow::array::AsArray;
use arrow::datatypes::{DataType, Field, IntervalMonthDayNanoType, IntervalUnit, Schema};
use eddyline_protocol::RelationBody;
use eddyline_protocol::subscription::Subscription;
use eddyline_protocol::{Relation, RelationKind};
use eddyline_types::value_parse::parse_column;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{ObjectName, Spanned};
use std::sync::Arc;
use std::time::Duration;

/// The default retention of a subscription.
const RETENTION: Duration = Duration::from_secs(24 * 3600);

/// A table or materialized view.
fn followed(binder: &Binder<'_>, name: &ObjectName) -> Result<Arc<Relation>> {
    let relation = binder.relation(name)?;
    if matches!(relation.kind(), RelationKind::Table | RelationKind::MaterializedView) {
        return Ok(relation);
    }
    let message = format!("cannot subscribe to {} \"{}\"", relation.kind().name(), relation.name);
    let error = Error::user(SqlState::WRONG_OBJECT_TYPE, message)
        .with_hint("Subscribe to a table or a materialized view.");
    Err(error.with_position(binder.positions().of_location(name.span().start)))
}

pub(crate) fn bind_subscribe(binder: &Binder<'_>, tree: &FeedTree) -> Result<BoundStatement> {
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
        .map(|c| Field::new(&c.name, c.data_type.clone(), true));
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

pub(crate) fn bind_subscription(
    binder: &Binder<'_>,
    tree: &SubscriptionTree,
) -> Result<BoundStatement> {
    let of = followed(binder, &tree.of)?;
    let body = || {
        let retention = tree
            .options
            .get("retention")
            .map_or(Ok(RETENTION), |text| duration("retention", text))?;
        let retention_ms = retention.as_millis() as u64;
        Ok(RelationBody::Subscription(Subscription {
            of: of.id,
            retention_ms,
            ..Subscription::default()
        }))
    };
    let mut relation = match binder.new_named(&tree.name, body, tree.if_not_exists)? {
        Ok(relation) => relation,
        Err(existing) => return Ok(existing),
    };
    relation.depends_on = vec![of.id];
    let if_not_exists = tree.if_not_exists;
    let create = CreateRelation {
        relation,
        graph: None,
        exists: false,
        if_not_exists,
        notices: Vec::new(),
        sequences: Vec::new(),
    };
    Ok(BoundStatement::CreateRelation(Box::new(create)))
}

/// `1 day`, `1D`, `10s`.
pub(crate) fn duration(option: &str, text: &str) -> Result<Duration> {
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
