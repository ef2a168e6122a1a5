//! User-defined functions in `pg_proc`, and their signatures and definitions.

use super::postgres;
use super::privileges::{acl, role_oid};
use super::table::{SystemRows, flag, int, text};
use arrow::datatypes::DataType;
use datafusion::scalar::ScalarValue;
use eddyline_protocol::function::{
    ArgumentDef, FunctionDef, FunctionLanguage, FunctionReturns, FunctionVolatility, ProceduralDef,
};
use eddyline_protocol::privileges::PrivilegeObject;
use eddyline_protocol::{Catalog, ColumnDef, Relation};
use eddyline_types::identifier::quote_ident;
use eddyline_types::sql_types::{TypeIdentity, UnmodifiedType};
use eddyline_types::{Result, sql_types};

/// The OIDs of the language `sql` and the type `record`.
const SQL: i32 = 14;
const RECORD: u32 = 2249;

fn functions(catalog: &Catalog) -> impl Iterator<Item = (&Relation, &FunctionDef)> {
    catalog.relations.values().filter_map(|r| Some((r.as_ref(), r.function()?)))
}

/// The OID and the name.
fn language(function: &FunctionDef) -> (i32, &'static str) {
    match function.procedural.as_ref().map(|own| &own.language) {
        None => (SQL, "sql"),
        Some(FunctionLanguage::JavaScript) => (13570, "javascript"),
        Some(FunctionLanguage::Python) => (13571, "python"),
        Some(FunctionLanguage::Link(_)) => (13572, "link"),
    }
}

/// What PostgreSQL has no column for, so that pg_dump prints it.
fn settings(of: &ProceduralDef) -> ScalarValue {
    let place = match &of.language {
        FunctionLanguage::Link(url) => format!("link={url}"),
        _ => format!("memory_limit={}MB", of.memory_bytes >> 20),
    };
    let flags = [(of.is_aggregate, "aggregate=true"), (of.is_batched, "batch=true")]
        .into_iter()
        .filter(|(is_set, _)| *is_set);
    let all = flags
        .map(|(_, flag)| flag.to_owned())
        .chain([place, format!("timeout={}ms", of.timeout_ms)]);
    list(&Vec::from_iter(all.map(|setting| text(format!("eddyline.{setting}")))), &DataType::Utf8)
}

/// The languages in use that PostgreSQL lacks.
pub(super) fn languages(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    let used = std::collections::BTreeSet::from_iter(
        functions(catalog).map(|(_, function)| language(function)),
    );
    used.into_iter().filter(|(oid, _)| *oid != SQL).try_for_each(|(oid, name)| {
        let is_trusted = flag(name == "javascript");
        rows.push(&[
            ("oid", int(oid)),
            ("lanname", text(name)),
            ("lanowner", int(10)),
            ("lanispl", flag(true)),
            ("lanpltrusted", is_trusted),
        ])
    })
}

pub(super) fn routines(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    let namespaces = postgres::namespaces(catalog);
    for (relation, function) in functions(catalog) {
        let types: Vec<ScalarValue> = function
            .argument_types()
            .iter()
            .map(|of| ScalarValue::UInt32(Some(type_oid(catalog, of))))
            .collect();
        let result = match &function.result_columns()[..] {
            [(_, of)] => type_oid(catalog, of),
            _ => RECORD,
        };
        let names: Vec<ScalarValue> =
            function.arguments.iter().map(|a| text(a.name.clone().unwrap_or_default())).collect();
        let names = if function.arguments.iter().any(|a| a.name.is_some()) {
            list(&names, &DataType::Utf8)
        } else {
            ScalarValue::Null
        };
        let volatility = match function.procedural.as_ref().map(|own| own.volatility) {
            Some(FunctionVolatility::Immutable) => "i",
            Some(FunctionVolatility::Volatile) => "v",
            Some(FunctionVolatility::Stable) | None => "s",
        };
        rows.push(&[
            ("oid", int(postgres::oid(relation))),
            ("proname", text(&function.name)),
            ("pronamespace", int(postgres::namespace_oid(&namespaces, &relation.schema_name))),
            ("proowner", int(role_oid(catalog, &relation.owner))),
            ("proacl", acl(catalog, &PrivilegeObject::Relation(relation.id))),
            ("prolang", int(language(function).0)),
            // pg_dump would look for an aggregate's state function.
            ("prokind", text("f")),
            ("proconfig", function.procedural.as_ref().map_or(ScalarValue::Null, settings)),
            ("proisstrict", flag(function.strict)),
            ("proretset", flag(matches!(function.returns, FunctionReturns::Rows(_)))),
            ("prosupport", text("-")),
            ("provolatile", text(volatility)),
            ("proparallel", text("s")),
            ("pronargs", int(function.arguments.len() as i32)),
            (
                "pronargdefaults",
                int(function.arguments.iter().filter(|a| a.default.is_some()).count() as i32),
            ),
            ("prorettype", ScalarValue::UInt32(Some(result))),
            ("proargtypes", list(&types, &DataType::UInt32)),
            ("proargnames", names),
            ("prosrc", text(&function.body)),
        ])?;
    }
    Ok(())
}

fn list(values: &[ScalarValue], of: &DataType) -> ScalarValue {
    ScalarValue::List(ScalarValue::new_list_nullable(values, of))
}

fn of(catalog: &Catalog, oid: i32) -> Option<(&Relation, &FunctionDef)> {
    let relation = postgres::relation_of(catalog, oid)?;
    Some((relation, relation.function()?))
}

fn type_oid(catalog: &Catalog, of: &UnmodifiedType) -> u32 {
    catalog
        .column_type(of)
        .map_or(0, |ty| super::types::identity(&ColumnDef::of_type("", ty)).0 as u32)
}

fn type_name(catalog: &Catalog, of: &UnmodifiedType) -> String {
    match (of.identity, catalog.column_type(of)) {
        (TypeIdentity::Char, Ok(ty)) => ty.sql_type().to_string(),
        _ => catalog.user_type_name(of).unwrap_or_else(|| sql_types::sql_name(&of.storage)),
    }
}

fn listed(catalog: &Catalog, function: &FunctionDef, with_defaults: bool) -> String {
    let one = |(a, of): (&ArgumentDef, UnmodifiedType)| {
        let name = a.name.iter().map(|name| format!("{name} ")).collect::<String>();
        let default = a
            .default
            .iter()
            .filter(|_| with_defaults)
            .map(|d| format!(" DEFAULT {d}"))
            .collect::<String>();
        format!("{name}{}{default}", type_name(catalog, &of))
    };
    function.arguments.iter().zip(function.argument_types()).map(one).collect::<Vec<_>>().join(", ")
}

/// As CREATE FUNCTION takes them.
pub(super) fn arguments(catalog: &Catalog, oid: i32) -> Option<String> {
    Some(of(catalog, oid).map_or_else(String::new, |(_, f)| listed(catalog, f, true)))
}

/// Without defaults: what ALTER and DROP FUNCTION take.
pub(super) fn identity(catalog: &Catalog, oid: i32) -> Option<String> {
    Some(of(catalog, oid).map_or_else(String::new, |(_, f)| listed(catalog, f, false)))
}

/// The RETURNS clause.
pub(super) fn result(catalog: &Catalog, oid: i32) -> Option<String> {
    let (_, function) = of(catalog, oid)?;
    let columns = function.result_columns();
    Some(match (&function.returns, &columns[..]) {
        (FunctionReturns::Value(_), [(_, of)]) => type_name(catalog, of),
        (_, [(name, of)]) if *name == function.name => format!("SETOF {}", type_name(catalog, of)),
        _ => {
            let columns = columns.iter();
            let columns = columns
                .map(|(name, of)| format!("{} {}", quote_ident(name), type_name(catalog, of)));
            format!("TABLE({})", Vec::from_iter(columns).join(", "))
        }
    })
}

/// The statement that creates a function.
pub(super) fn definition(catalog: &Catalog, oid: i32) -> Option<String> {
    let (relation, function) = of(catalog, oid)?;
    if function.procedural.is_some() {
        return Some(format!("{}\n", relation.definition));
    }
    Some(format!(
        "CREATE OR REPLACE FUNCTION {}.{}({})\n RETURNS {}\n LANGUAGE sql\n{}AS \
         $function${}$function$\n",
        relation.schema_name,
        function.name,
        listed(catalog, function, true),
        result(catalog, oid)?,
        if function.strict { " STRICT\n" } else { "" },
        function.body
    ))
}
