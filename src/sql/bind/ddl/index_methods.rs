//! USING and WITH of CREATE INDEX, in the spellings of pgvector and of RisingWave.

use crate::bind::query::refuse;
use crate::parse::IndexTree;
use eddyline_expr::index_terms::has_terms;
use eddyline_protocol::codec::TEXT_SEARCH;
use eddyline_protocol::constraint::{IndexKey, IndexMethod};
use eddyline_protocol::{Catalog, Relation};
use eddyline_types::vector::{DistanceMetric, is_vector};
use eddyline_types::{Error, Result, SqlState};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// PostgreSQL's limit for any index.
const MAX_GIN_KEYS: usize = 32;

fn invalid(message: String) -> Error {
    Error::user(SqlState::INVALID_PARAMETER_VALUE, message)
}

fn take_number(options: &mut BTreeMap<String, String>, name: &str, valid: RangeInclusive<usize>, default: usize) -> Result<usize> {
    let Some(given) = options.remove(name) else { return Ok(default) };
    given.parse().ok().filter(|number| valid.contains(number)).ok_or_else(|| {
        invalid(format!("value {given} out of bounds for option \"{name}\"")).with_detail(format!(
            "Valid values are between \"{}\" and \"{}\".",
            valid.start(),
            valid.end()
        ))
    })
}

/// The distance that the operator class or `distance_type` names. The key gets the class, for the index's definition.
fn distance(method: &str, key: &mut IndexKey, distance_type: Option<String>) -> Result<DistanceMetric> {
    let named = |at: usize, name: &str| DistanceMetric::ALL.into_iter().find(|distance| distance.names()[at] == name);
    let undefined = |message: String| {
        Error::user(SqlState::UNDEFINED_OBJECT, message).with_hint("Use vector_l2_ops, vector_cosine_ops, vector_ip_ops or vector_l1_ops.")
    };
    let unknown_class = |class: &str| undefined(format!("operator class \"{class}\" does not exist for access method \"{method}\""));
    let by_class = key.class.as_deref().map(|class| named(2, class).ok_or_else(|| unknown_class(class))).transpose()?;
    let unknown_type = |name: &str| invalid(format!("invalid distance_type \"{name}\"")).with_hint("Use l2, cosine, inner_product or l1.");
    let distance = match (by_class, distance_type.map(|name| named(3, &name).ok_or_else(|| unknown_type(&name))).transpose()?) {
        (Some(one), Some(other)) if one != other => return Err(invalid("distance_type contradicts the operator class".into())),
        (Some(distance), _) | (_, Some(distance)) => distance,
        (None, None) if method == "ivfflat" => DistanceMetric::L2,
        (None, None) => return Err(undefined(format!("data type vector has no default operator class for access method \"{method}\""))),
    };
    key.class = Some(distance.names()[2].to_owned());
    Ok(distance)
}

/// The length of the vectors in a column that is to be indexed.
pub(crate) fn dimensions(table: &Relation, column: usize) -> Result<usize> {
    let column = &table.columns[column];
    if !is_vector(&column.data_type) {
        return Err(Error::user(
            SqlState::DATATYPE_MISMATCH,
            format!("column \"{}\" of a vector index is not of type vector", column.name),
        ));
    }
    let undeclared =
        || invalid("column does not have dimensions".into()).with_hint("Declare it as vector(n), or cast it to that in the view.");
    column.dimensions().map(usize::from).ok_or_else(undeclared)
}

/// Other GIN indexes, such as those of `pg_trgm`, are accepted and store nothing.
pub(super) fn is_inverted(table: &Relation, keys: &[IndexKey]) -> bool {
    let is_known = |key: &IndexKey| {
        let has_class = matches!(key.class.as_deref(), None | Some("tsvector_ops" | "jsonb_ops" | "jsonb_path_ops" | "array_ops"));
        has_class && has_terms(key.value.data_type(table))
    };
    keys.len() <= MAX_GIN_KEYS && keys.iter().all(is_known) && table.time == Default::default()
}

pub(super) fn bind(catalog: &Catalog, table: &Relation, tree: &IndexTree, keys: &mut [IndexKey]) -> Result<IndexMethod> {
    let Some((name, mut options)) = tree.method.clone() else { return Ok(IndexMethod::Btree) };
    let lacks = |what: &str| Error::unsupported(format!("access method \"{name}\" does not support {what}"));
    let method = match keys {
        _ if tree.is_unique => return Err(lacks("unique indexes")),
        _ if keys.iter().any(|key| key.is_descending || key.are_nulls_first) => return Err(lacks("ASC/DESC options")),
        _ if name == "gin" && catalog.codec >= TEXT_SEARCH && is_inverted(table, keys) => IndexMethod::Gin,
        _ if name == "gin" => IndexMethod::Scan(name),
        [key] if name == "flat" => distance(&name, key, options.remove("distance_type")).map(|_| IndexMethod::Scan(name))?,
        [key] => {
            refuse(&[(tree.predicate.is_some(), "a partial vector index")])
                .map_err(|error| error.with_hint("Index a materialized view."))?;
            dimensions(table, key.value.column().ok_or_else(|| lacks("expressions").with_hint("Index a materialized view."))?)?;
            if name == "ivfflat" {
                take_number(&mut options, "lists", 1..=32_768, 0)?;
            }
            let (m, ef_construction) =
                (take_number(&mut options, "m", 2..=100, 16)?, take_number(&mut options, "ef_construction", 4..=1000, 64)?);
            if ef_construction < 2 * m {
                return Err(invalid("ef_construction must be greater than or equal to 2 * m".into()));
            }
            IndexMethod::Hnsw { distance: distance(&name, key, options.remove("distance_type"))?, m, ef_construction }
        }
        _ => return Err(lacks("multicolumn indexes")),
    };
    options.keys().next().map_or(Ok(method), |unknown| Err(invalid(format!("unrecognized parameter \"{unknown}\""))))
}

/// The notice for an index that is built differently from its declaration.
pub(super) fn notice(tree: &IndexTree, index: &Relation) -> Option<String> {
    match tree.method.as_ref()?.0.as_str() {
        "hnsw" => None,
        _ if index.index.as_ref()?.details.method == IndexMethod::Gin => None,
        "ivfflat" => Some("an ivfflat index is built as hnsw; \"lists\" and ivfflat.probes have no effect".into()),
        other => Some(format!("this {other} index stores nothing; queries scan the table")),
    }
}
