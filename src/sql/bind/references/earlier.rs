//! Finds the references of expressions that a release up to 027af10 stored as text. It stored the
//! name of a type as written, so that may mean one in any schema.

use super::{Mention, pinned, resolved};
use crate::bind::expr::ranked_type;
use crate::bind::query::plans;
use eddyline_expr::encode::decode;
use eddyline_protocol::domain_type::DomainType;
use eddyline_protocol::stored_expr::ReferenceKind;
use eddyline_protocol::{Catalog, Relation, RelationKind, StoredExpr};
use eddyline_types::{ObjectId, SqlType};
use std::sync::Arc;

/// The types that a name without a schema may mean.
fn candidates<'c>(mention: &Mention, catalog: &'c Catalog) -> Vec<&'c Arc<Relation>> {
    if mention.kind != ReferenceKind::Type || mention.schema.is_some() {
        return Vec::new();
    }
    let has_name = |of: &&Arc<Relation>| of.kind() == RelationKind::Type && of.name == mention.name;
    catalog.relations.values().filter(has_name).collect()
}

/// Whether a name means one of several types. In a text without parentheses, those releases resolved
/// it on each writer's search path.
pub(super) fn is_writers_choice(text: &str, mention: &Mention, catalog: &Catalog) -> bool {
    !text.contains('(') && candidates(mention, catalog).len() > 1
}

/// The enums whose labels the compiled form of a constraint or an index holds.
fn compiled_enums(of: &Relation, expr: &StoredExpr) -> Vec<ObjectId> {
    let domain = of.as_domain().map(|(domain, _)| domain);
    let checks = of.rules.checks.iter().chain(domain.into_iter().flat_map(|of| &of.checks));
    let indexed = of.index().into_iter().flat_map(|index| index.details.expressions());
    let compiled = checks.map(|check| &check.condition).chain(indexed);
    let mut found = Vec::new();
    for own in compiled.filter(|compiled| compiled.sql == *expr) {
        if let Ok(decoded) = decode(&own.expr.bytes) {
            plans::visit(&decoded, &mut |part| found.extend(ranked_type(part)));
        }
    }
    found
}

/// The object of a name, by the best evidence. `usual` is that of the relation's own search path.
fn meant<'c>(
    mention: &Mention,
    usual: Option<&'c Arc<Relation>>,
    compiled: &[ObjectId],
    of: &Relation,
    catalog: &'c Catalog,
) -> Option<&'c Arc<Relation>> {
    let candidates = candidates(mention, catalog);
    let only = |test: &dyn Fn(ObjectId) -> bool| {
        let mut passing = candidates.iter().copied().filter(|candidate| test(candidate.id));
        passing.next().filter(|_| passing.next().is_none())
    };
    only(&|id| compiled.contains(&id))
        .or(usual)
        .or_else(|| only(&|id| of.columns.iter().any(|column| column.ty.uses_type(id))))
        .or_else(|| only(&|_| SqlType::named(&mention.name).is_none()))
}

/// A relation with the references that it lacks; `None` if none can be found. `is_valid` tells
/// whether all functions and types of an expression exist.
pub fn with_references(
    old: &Relation,
    catalog: &Catalog,
    is_valid: impl Fn(&StoredExpr) -> bool,
) -> Option<Relation> {
    let mut new = old.clone();
    let mut has_gained = false;
    let mut record = |expr: &mut StoredExpr| {
        if expr.references.is_some() {
            return;
        }
        let compiled = compiled_enums(old, expr);
        let mut names = resolved(expr, &old.schema_name, catalog);
        for (mention, object) in &mut names {
            *object = meant(mention, *object, &compiled, old, catalog);
            if object.is_none() && is_writers_choice(expr, mention, catalog) {
                return;
            }
        }
        let recorded = pinned(expr, names, &old.schema_name, catalog);
        if is_valid(&recorded) {
            has_gained |= recorded.references.is_some();
            *expr = recorded;
        }
    };
    new.expressions_mut().into_iter().for_each(&mut record);
    if old.as_domain().is_some() {
        new.columns[0].ty.domain.iter_mut().flat_map(DomainType::expressions_mut).for_each(record);
    }
    has_gained.then_some(new)
}
