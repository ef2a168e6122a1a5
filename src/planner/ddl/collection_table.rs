//! RisingWave's `CREATE TABLE .. WITH (connector = 'mongodb-cdc', collection.name = ..)`. It stands
//! for a source and a captured table, and those two are what is stored.

use eddyline_protocol::Catalog;
use eddyline_protocol::catalog::secret_name;
use eddyline_protocol::cdc::{DROP_WITH_TABLES, INCLUDE_TIMESTAMP};
use eddyline_sql::bind::Binder;
use eddyline_sql::bind::names::QualifiedName;
use eddyline_sql::parse::CreateTree;
use eddyline_sql::statement::apply::literal;
use eddyline_sql::statement::{BoundStatement, CdcStatement};
use eddyline_types::identifier::quote_ident;
use eddyline_types::{Error, Result};

const COLLECTION: &str = "collection.name";
/// In bytes. It leaves room for a suffix in a name of 63.
const MAX_STEM: usize = 48;

fn free_source_name(catalog: &Catalog, schema: &str, table: &str) -> String {
    let stem = &table[..table.floor_char_boundary(MAX_STEM)];
    let (mut name, mut attempt) = (format!("{stem}_source"), 0);
    while catalog.find_any(schema, &name).is_some() {
        attempt += 1;
        name = format!("{stem}_source{attempt}");
    }
    name
}

fn option_text((name, value): (&String, &String)) -> String {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_lowercase() || b"._".contains(&byte));
    let name = if is_plain { name.clone() } else { literal(name) };
    match secret_name(value) {
        Some(secret) => format!("{name} = SECRET {}", quote_ident(secret)),
        None => format!("{name} = {}", literal(value)),
    }
}

/// `None` if the statement names no collection.
pub(super) fn bind(
    binder: &Binder<'_>,
    tree: &CreateTree,
    table: &QualifiedName,
) -> Result<Option<BoundStatement>> {
    let Some(collection) = tree.options.get(COLLECTION) else { return Ok(None) };
    if collection.contains([',', '*']) {
        return Err(Error::unsupported(format!(
            "option \"{COLLECTION}\" names several collections; a table captures one"
        ))
        .with_hint("Create a table for each, and a view with UNION ALL."));
    }
    if tree.temporary {
        return Err(Error::unsupported("TEMPORARY is not supported in a captured table"));
    }
    let ([with], true) = (tree.with_clauses.as_slice(), tree.time_options.is_empty()) else {
        return Err(Error::unsupported(format!(
            "a table with \"{COLLECTION}\" takes one WITH clause, with the options of its source"
        )));
    };
    let schema = table.schema.as_deref().unwrap_or_default();
    let name = free_source_name(binder.context.catalog, schema, &table.name);
    let source = format!("{}.{}", quote_ident(schema), quote_ident(&name));
    let mut options = tree.options.clone();
    options.retain(|name, _| name != COLLECTION && name != INCLUDE_TIMESTAMP);
    options.entry(DROP_WITH_TABLES.to_owned()).or_insert_with(|| "true".to_owned());
    let options = Vec::from_iter(options.iter().map(option_text)).join(", ");
    let mut create_table = binder.parsed.text.clone();
    create_table
        .replace_range(with.clone(), &format!("FROM {source} TABLE {} ", literal(collection)));
    Ok(Some(BoundStatement::Cdc(Box::new(CdcStatement::CreateWithSource {
        statements: [format!("CREATE SOURCE {source} WITH ({options})"), create_table],
        source: name,
    }))))
}
