//! The SQL that declares a column's type again, for LIKE, CREATE TABLE AS and dumps.

use arrow::datatypes::DataType;
use eddyline_protocol::{Catalog, ColumnDef, ColumnType};
use eddyline_sql::bind::Binder;
use eddyline_sql::bind::names::quoted;
use eddyline_sql::bind::types::parse_type;
use eddyline_sql::parse::nested_types::SEPARATOR;
use eddyline_types::{Result, map, sql_types};
use sqlparser::ast;

pub(super) fn type_of(binder: &Binder<'_>, column: &ColumnDef) -> Result<ast::DataType> {
    parse_type(&text(binder.context.catalog, &column.ty))
}

/// The type as a definition shows it.
pub(super) fn printed(catalog: &Catalog, ty: &ColumnType) -> Result<String> {
    let text = text(catalog, ty);
    let canonical = parse_type(&text)?.to_string();
    // The parser holds STRUCT and MAP under internal names.
    Ok(if canonical.contains(SEPARATOR) { text } else { canonical })
}

fn text(catalog: &Catalog, ty: &ColumnType) -> String {
    let domain = ty.domain.as_ref().and_then(|domain| catalog.relations.get(&domain.of.id));
    if let Some(domain) = domain {
        return domain.qualified_name() + if ty.own_domain().is_some() { "" } else { "[]" };
    }
    let declared = ty.declared.as_deref();
    let part = |at: usize, stored: &DataType| match declared.and_then(|of| of.fields.get(at)) {
        Some(field) => text(catalog, &field.ty.stored_as(stored.clone())),
        None => text(catalog, &ColumnType::new(stored.clone())),
    };
    let named = declared.and_then(|declared| catalog.relations.get(&declared.id?));
    match (&ty.data_type, map::parts(&ty.data_type), named) {
        (_, Some([key, value]), _) => format!("MAP({}, {})", part(0, key), part(1, value)),
        (DataType::List(element), ..) => {
            text(catalog, &ty.stored_as(element.data_type().clone())) + "[]"
        }
        (_, _, Some(named)) => format!("{}.{}", quoted(&named.schema_name), quoted(&named.name)),
        (DataType::Struct(fields), ..) if sql_types::is_composite(&ty.data_type) => {
            let fields = fields.iter().enumerate().map(|(at, field)| {
                format!("{} {}", quoted(field.name()), part(at, field.data_type()))
            });
            format!("STRUCT<{}>", Vec::from_iter(fields).join(", "))
        }
        _ => scalar_text(ty),
    }
}

fn scalar_text(ty: &ColumnType) -> String {
    let name = match &ty.data_type {
        DataType::Decimal256(..) => "numeric".into(),
        other => sql_types::short_name(other),
    };
    let sql_type = ty.sql_type();
    match (ty.text_length(), ty.declared.as_ref().and_then(|declared| declared.modifier())) {
        _ if ty.scalar_type.as_ref() == Some(&sql_type) => sql_type.to_string(),
        (Some(length), _) => format!("{}({})", length.type_name(), length.chars),
        (None, Some(modifier)) => format!("{name}({modifier})"),
        (None, None) => name,
    }
}
