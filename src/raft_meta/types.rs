//! Keeps the columns and plans that copy a user-defined type in step with it.

use crate::command::{ChangeRejection, RejectionCode};
use eddyline_protocol::{Catalog, Relation};
use eddyline_types::ObjectId;

fn changed_concurrently() -> ChangeRejection {
    ChangeRejection::new(
        RejectionCode::UndefinedObject,
        "a type was changed or dropped concurrently: run the statement again",
    )
}

pub(crate) fn check_columns(catalog: &Catalog, relation: &Relation) -> Result<(), ChangeRejection> {
    if catalog.has_types_of(&relation.columns) { Ok(()) } else { Err(changed_concurrently()) }
}

pub(crate) fn check_label(
    catalog: &Catalog,
    relation: ObjectId,
    labels: &[String],
) -> Result<(), ChangeRejection> {
    catalog
        .labels(relation)
        .filter(|old| old.len() + 1 == labels.len())
        .ok_or_else(changed_concurrently)?;
    let Some(job) = catalog.dependents(relation).find(|dependent| dependent.has_job()) else {
        return Ok(());
    };
    let message = format!(
        "cannot add a label because {} {} orders by the type or casts to it",
        job.kind().name(),
        job.name
    );
    let detail =
        Some("Its plan holds the labels. Drop it, add the label, and create it again.".to_owned());
    Err(ChangeRejection {
        detail,
        ..ChangeRejection::new(RejectionCode::DependentObjects, message)
    })
}
