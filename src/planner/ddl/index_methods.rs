//! USING and WITH of CREATE INDEX, in the spellings of pgvector and of RisingWave.

use datafusion::logical_expr::Expr;
use datafusion::scalar::ScalarValue;
use eddyline_expr::functions::VECTOR_OF;
use eddyline_expr::index_terms::has_terms;
use eddyline_protocol::Relation;
use eddyline_protocol::constraint::{IndexKey, IndexMethod, KeyPart};
use eddyline_sql::bind::query::refuse;
use eddyline_sql::parse::IndexTree;
use eddyline_types::vector::{DistanceMetric, VectorType, precision};
use eddyline_types::{Error, Result, SqlState};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// PostgreSQL's limit for any index.
const MAX_GIN_KEYS: usize = 32;

fn invalid(message: String) -> Error {
    Error::user(SqlState::INVALID_PARAMETER_VALUE, message)
}

fn take_number(
    options: &mut BTreeMap<String, String>,
    name: &str,
    valid: RangeInclusive<usize>,
    default: usize,
) -> Result<usize> {
    let Some(given) = options.remove(name) else { return Ok(default) };
    given.parse().ok().filter(|number| valid.contains(number)).ok_or_else(|| {
        invalid(format!("value {given} out of bounds for option \"{name}\"")).with_detail(format!(
            "Valid values are between \"{}\" and \"{}\".",
            valid.start(),
            valid.end()
        ))
    })
}

fn vector_class(name: &str) -> Option<(VectorType, DistanceMetric)> {
    let mut all = VectorType::ALL
        .into_iter()
        .flat_map(|of| DistanceMetric::ALL.map(|distance| (of, distance)));
    all.find(|(of, distance)| of.operator_class(*distance) == name)
}

/// Refuses the operator class of the other vector type.
fn check_class(key: &IndexKey, of: VectorType) -> Result<()> {
    let Some(class) =
        key.class.as_deref().filter(|class| vector_class(class).is_some_and(|(own, _)| own != of))
    else {
        return Ok(());
    };
    Err(Error::user(
        SqlState::DATATYPE_MISMATCH,
        format!("operator class \"{class}\" does not accept data type {}", of.name()),
    ))
}

/// The distance that the operator class or `distance_type` names. The key gets the class, for the
/// index's definition.
fn distance(
    method: &str,
    table: &Relation,
    key: &mut IndexKey,
    distance_type: Option<String>,
) -> Result<DistanceMetric> {
    let of = precision(key.value.data_type(table));
    let name = of.name();
    let undefined = |message: String| {
        let hint = format!("Use {name}_l2_ops, {name}_cosine_ops, {name}_ip_ops or {name}_l1_ops.");
        Error::user(SqlState::UNDEFINED_OBJECT, message).with_hint(hint)
    };
    let unknown_class = |class: &str| {
        undefined(format!(
            "operator class \"{class}\" does not exist for access method \"{method}\""
        ))
    };
    let by_class = key
        .class
        .as_deref()
        .map(|class| vector_class(class).ok_or_else(|| unknown_class(class)))
        .transpose()?;
    check_class(key, of)?;
    let by_class = by_class.map(|(_, distance)| distance);
    let named =
        |name: &str| DistanceMetric::ALL.into_iter().find(|distance| distance.names()[3] == name);
    let unknown_type = |name: &str| {
        invalid(format!("invalid distance_type \"{name}\""))
            .with_hint("Use l2, cosine, inner_product or l1.")
    };
    let distance = match (
        by_class,
        distance_type.map(|name| named(&name).ok_or_else(|| unknown_type(&name))).transpose()?,
    ) {
        (Some(one), Some(other)) if one != other => {
            return Err(invalid("distance_type contradicts the operator class".into()));
        }
        (Some(distance), _) | (_, Some(distance)) => distance,
        (None, None) if method == "ivfflat" => DistanceMetric::L2,
        (None, None) => {
            return Err(undefined(format!(
                "data type {name} has no default operator class for access method \"{method}\""
            )));
        }
    };
    key.class = Some(of.operator_class(distance));
    Ok(distance)
}

/// The `n` of an expression that ends with a cast to `vector(n)` or `halfvec(n)`.
fn cast_dimensions(expr: &Expr) -> Option<usize> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let ScalarValue::Int32(length) =
        call.args.get(1).filter(|_| call.name() == VECTOR_OF)?.as_literal()?
    else {
        return None;
    };
    usize::try_from((*length)?).ok()
}

/// The length of the vectors of a key that is to be indexed.
pub(crate) fn dimensions(table: &Relation, key: &IndexKey) -> Result<usize> {
    let (what, length) = match &key.value {
        KeyPart::Column(at) => (
            format!("column \"{}\"", table.columns[*at].name),
            table.columns[*at].ty.dimensions().map(usize::from),
        ),
        KeyPart::Expression(value) => (
            format!("expression {}", value.sql),
            cast_dimensions(&eddyline_expr::encode::decode(&value.expr.bytes)?),
        ),
    };
    let mismatch = || {
        Error::user(
            SqlState::DATATYPE_MISMATCH,
            format!("{what} of a vector index is not of type vector or halfvec"),
        )
    };
    let of = VectorType::of(key.value.data_type(table)).ok_or_else(mismatch)?;
    check_class(key, of)?;
    let hint = format!("Declare it as {}(n), or index a cast to that type.", of.name());
    length.ok_or_else(|| invalid("column does not have dimensions".into()).with_hint(hint))
}

/// Other GIN indexes, such as those of `pg_trgm`, are accepted and store nothing.
pub(super) fn is_inverted(table: &Relation, keys: &[IndexKey]) -> bool {
    let is_known = |key: &IndexKey| {
        let has_class = matches!(
            key.class.as_deref(),
            None | Some("tsvector_ops" | "jsonb_ops" | "jsonb_path_ops" | "array_ops")
        );
        has_class && has_terms(key.value.data_type(table))
    };
    keys.len() <= MAX_GIN_KEYS && keys.iter().all(is_known) && table.time == Default::default()
}

pub(super) fn bind(
    table: &Relation,
    tree: &IndexTree,
    keys: &mut [IndexKey],
) -> Result<IndexMethod> {
    let Some((name, mut options)) = tree.method.clone() else { return Ok(IndexMethod::Btree) };
    let lacks = |what: &str| {
        Error::unsupported(format!("access method \"{name}\" does not support {what}"))
    };
    let method = match keys {
        _ if tree.is_unique => return Err(lacks("unique indexes")),
        _ if keys.iter().any(|key| key.is_descending || key.are_nulls_first) => {
            return Err(lacks("ASC/DESC options"));
        }
        _ if name == "gin" && is_inverted(table, keys) => IndexMethod::Gin,
        _ if name == "gin" => IndexMethod::Scan(name),
        [key] if name == "flat" => distance(&name, table, key, options.remove("distance_type"))
            .map(|_| IndexMethod::Scan(name))?,
        [key] => {
            refuse(&[(tree.predicate.is_some(), "a partial vector index")])
                .map_err(|error| error.with_hint("Index a materialized view."))?;

            dimensions(table, key)?;
            if name == "ivfflat" {
                take_number(&mut options, "lists", 1..=32_768, 0)?;
            }
            let (m, ef_construction) = (
                take_number(&mut options, "m", 2..=100, 16)?,
                take_number(&mut options, "ef_construction", 4..=1000, 64)?,
            );
            if ef_construction < 2 * m {
                return Err(invalid(
                    "ef_construction must be greater than or equal to 2 * m".into(),
                ));
            }
            IndexMethod::Hnsw {
                distance: distance(&name, table, key, options.remove("distance_type"))?,
                m,
                ef_construction,
            }
        }
        _ => return Err(lacks("multicolumn indexes")),
    };
    options
        .keys()
        .next()
        .map_or(Ok(method), |unknown| Err(invalid(format!("unrecognized parameter \"{unknown}\""))))
}

/// The notice for an index that is built differently from its declaration.
pub(super) fn notice(tree: &IndexTree, index: &Relation) -> Option<String> {
    match tree.method.as_ref()?.0.as_str() {
        "hnsw" => None,
        _ if index.index()?.details.method == IndexMethod::Gin => None,
        "ivfflat" => Some(
            "an ivfflat index is built as hnsw; \"lists\" and ivfflat.probes have no effect".into(),
        ),
        other => Some(format!("this {other} index stores nothing; queries scan the table")),
    }
}
