//! Index methods and operator classes in `pg_catalog`. ORMs compare them with their models.

use super::postgres::OWNER_OID;
use super::table::{SystemRows, int, text};
use arrow::array::AsArray;
use arrow::datatypes::{DataType, UInt32Type};
use datafusion::scalar::ScalarValue;
use eddyline_protocol::constraint::{IndexKey, IndexMethod, KeyPart};
use eddyline_protocol::{Catalog, Relation};
use eddyline_types::vector::{DistanceMetric, VectorType};
use eddyline_types::{Result, SqlType};

pub(super) const BTREE: i32 = 403;
const GIN: i32 = 2742;
/// The methods that PostgreSQL does not have itself.
const METHODS: [(&str, i32); 2] = [("hnsw", 14_010), ("flat", 14_011)];
/// Operator classes that an index may name, in PostgreSQL 15's numbers. Any other column has the
/// default class of its type.
const CLASSES: [(&str, i32); 4] = [
    ("text_ops", 3126),
    ("text_pattern_ops", 4217),
    ("varchar_pattern_ops", 4218),
    ("bpchar_pattern_ops", 4219),
];

fn vector_classes() -> impl Iterator<Item = ((VectorType, String), i32)> {
    VectorType::ALL
        .into_iter()
        .flat_map(|of| DistanceMetric::ALL.map(|distance| (of, of.operator_class(distance))))
        .zip(14_020..)
}

/// `relam`.
pub(super) fn oid(method: &IndexMethod) -> i32 {
    METHODS
        .into_iter()
        .chain([("gin", GIN)])
        .find(|(name, _)| *name == method.name())
        .map_or(BTREE, |(_, oid)| oid)
}

/// `reloptions`.
pub(super) fn options(method: &IndexMethod) -> ScalarValue {
    let IndexMethod::Hnsw { m, ef_construction, .. } = method else { return ScalarValue::Null };
    ScalarValue::List(ScalarValue::new_list_nullable(
        &[text(format!("m={m}")), text(format!("ef_construction={ef_construction}"))],
        &DataType::Utf8,
    ))
}

/// An element of `indclass`.
pub(super) fn class(key: &IndexKey, table: &Relation) -> i32 {
    let of = match &key.value {
        KeyPart::Column(column) => table.columns[*column].ty.sql_type(),
        KeyPart::Expression(expr) => SqlType::of(&expr.expr.data_type),
    };
    let named = CLASSES
        .into_iter()
        .find(|(name, _)| key.class.as_deref() == Some(name))
        .map(|(_, oid)| oid);
    let named = named.or_else(|| {
        vector_classes().find(|((_, name), _)| key.class.as_ref() == Some(name)).map(|(_, oid)| oid)
    });
    named.or_else(|| default_class(&of)).unwrap_or(CLASSES[0].1)
}

/// The default B-tree class of a type.
fn default_class(of: &SqlType) -> Option<i32> {
    let family = match of {
        SqlType::Varchar(_) => "text",
        SqlType::Cidr => "inet",
        SqlType::Enum(_) => "enum",
        SqlType::Array(_) => "array",
        SqlType::Range(_) => "range",
        SqlType::Composite(..) => "record",
        other => other.pg_type().name,
    };
    let classes = super::builtin::rows("pg_opclass")?;
    let number =
        |column: &str, row: usize| classes[column].as_primitive::<UInt32Type>().value(row) as i32;
    let is_default = |row: &usize| {
        number("opcmethod", *row) == BTREE
            && classes["opcname"].as_string::<i32>().value(*row).strip_suffix("_ops")
                == Some(family)
    };
    (0..classes.num_rows()).find(is_default).map(|row| number("oid", row))
}

/// Our rows of `pg_am`.
pub(super) fn methods(_: &Catalog, rows: &mut SystemRows) -> Result<()> {
    METHODS.into_iter().try_for_each(|(name, oid)| {
        rows.push(&[("oid", int(oid)), ("amname", text(name)), ("amtype", text("i"))])
    })
}

/// Our rows of `pg_opclass`.
pub(super) fn classes(_: &Catalog, rows: &mut SystemRows) -> Result<()> {
    vector_classes().try_for_each(|((of, name), oid)| {
        let (method, of) = (
            ("opcmethod", int(METHODS[0].1)),
            ("opcintype", int(SqlType::of(&of.data_type()).oid() as i32)),
        );
        rows.push(&[
            ("oid", int(oid)),
            ("opcname", text(name)),
            ("opcnamespace", int(11)),
            ("opcowner", int(OWNER_OID)),
            method,
            of,
        ])
    })
}
