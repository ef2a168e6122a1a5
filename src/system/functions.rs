//! The functions of Postgres that psql, drivers and tools call.

use super::{SystemTableContext, postgres, privileges, routines};
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{DataType, Int64Type};
use datafusion::error::{DataFusionError, Result as DfResult};
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::scalar::ScalarValue;
use eddyline_protocol::Catalog;
use eddyline_serving::sequences::SessionSequences;
use eddyline_types::{Error, Result, SqlState};
use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// One value of a function from the values of one row's arguments; `None`: NULL.
type RowEvaluator = Arc<dyn Fn(&[ScalarValue]) -> Result<Option<ScalarValue>> + Send + Sync>;

/// A function of any arguments, computed row by row: these tables are small.
struct RowFunction {
    name: String,
    signature: Signature,
    data_type: DataType,
    row: RowEvaluator,
}

impl std::fmt::Debug for RowFunction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.name)
    }
}

impl PartialEq for RowFunction {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name && Arc::ptr_eq(&self.row, &other.row)
    }
}

impl Eq for RowFunction {}

impl Hash for RowFunction {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl ScalarUDFImpl for RowFunction {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> DfResult<DataType> {
        Ok(self.data_type.clone())
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> DfResult<ColumnarValue> {
        let value = |row: &[ScalarValue]| match (self.row)(row)
            .map_err(|e| DataFusionError::External(Box::new(e)))?
        {
            Some(value) => value.cast_to(&self.data_type),
            None => ScalarValue::try_new_null(&self.data_type),
        };
        if self.signature.volatility != Volatility::Volatile
            && args.args.iter().all(|a| matches!(a, ColumnarValue::Scalar(_)))
        {
            let row: Vec<ScalarValue> = args
                .args
                .iter()
                .filter_map(
                    |a| if let ColumnarValue::Scalar(s) = a { Some(s.clone()) } else { None },
                )
                .collect();
            return Ok(ColumnarValue::Scalar(value(&row)?));
        }
        let arrays: Vec<ArrayRef> =
            args.args.iter().map(|a| a.to_array(args.number_rows)).collect::<DfResult<_>>()?;
        let rows = (0..args.number_rows).map(|i| {
            let row: Vec<ScalarValue> = arrays
                .iter()
                .map(|a| ScalarValue::try_from_array(a, i))
                .collect::<DfResult<_>>()?;
            value(&row)
        });
        let values = rows.collect::<DfResult<Vec<_>>>()?;
        let array = if values.is_empty() {
            arrow::array::new_empty_array(&self.data_type)
        } else {
            ScalarValue::iter_to_array(values)?
        };
        Ok(ColumnarValue::Array(array))
    }
}

fn function(
    name: &str,
    data_type: DataType,
    row: impl Fn(&[ScalarValue]) -> Option<ScalarValue> + Send + Sync + 'static,
) -> ScalarUDF {
    fallible(name, data_type, move |arguments| Ok(row(arguments)))
}

pub(super) fn fallible(
    name: &str,
    data_type: DataType,
    row: impl Fn(&[ScalarValue]) -> Result<Option<ScalarValue>> + Send + Sync + 'static,
) -> ScalarUDF {
    of_rows(name, data_type, Volatility::Stable, Arc::new(row))
}

/// A function with an effect: it is called once for each row, and never while a query is planned.
pub fn volatile(
    name: &str,
    data_type: DataType,
    row: impl Fn(&[ScalarValue]) -> Result<Option<ScalarValue>> + Send + Sync + 'static,
) -> ScalarUDF {
    of_rows(name, data_type, Volatility::Volatile, Arc::new(row))
}

fn of_rows(
    name: &str,
    data_type: DataType,
    volatility: Volatility,
    row: RowEvaluator,
) -> ScalarUDF {
    let forms = vec![
        datafusion::logical_expr::TypeSignature::VariadicAny,
        datafusion::logical_expr::TypeSignature::Nullary,
    ];
    ScalarUDF::new_from_impl(RowFunction {
        name: name.to_owned(),
        signature: Signature::one_of(forms, volatility),
        data_type,
        row,
    })
}

fn text(value: impl Into<String>) -> Option<ScalarValue> {
    Some(ScalarValue::Utf8(Some(value.into())))
}

/// A number argument, however it is typed.
pub fn number(value: Option<&ScalarValue>) -> Option<i64> {
    let array = converted(value?, &DataType::Int64)?;
    let array = array.as_primitive_opt::<Int64Type>()?;
    array.is_valid(0).then(|| array.value(0))
}

/// A text argument, however it is typed.
pub fn string(value: Option<&ScalarValue>) -> Option<String> {
    converted(value?, &DataType::Utf8)?.as_string_opt::<i32>()?.iter().next()?.map(str::to_owned)
}

/// Arrow's casts do not know how a `numeric` is stored.
fn converted(value: &ScalarValue, to: &DataType) -> Option<ArrayRef> {
    match value.data_type() {
        eddyline_types::numeric::NUMERIC => {
            eddyline_expr::assignment::assign(&value.to_array().ok()?, to).ok()
        }
        _ => value.cast_to(to).ok()?.to_array().ok(),
    }
}

/// Functions that depend on neither the session nor the catalog.
pub(super) fn stateless() -> Vec<ScalarUDF> {
    let mut all = Vec::new();
    let version = format!("PostgreSQL {}.0-eddyline-{} on Linux", 15, env!("CARGO_PKG_VERSION"));
    all.push(function("version", DataType::Utf8, move |_| text(version.clone())));
    for name in [
        "shobj_description",
        "pg_get_triggerdef",
        "pg_get_function_sqlbody",
        "pg_get_partkeydef",
        "pg_get_statisticsobjdef_columns",
    ] {
        all.push(function(name, DataType::Utf8, |_| None));
    }
    for name in ["pg_get_ruledef", "pg_tablespace_location"] {
        all.push(function(name, DataType::Utf8, |_| text("")));
    }
    for name in [
        "pg_function_is_visible",
        "pg_collation_is_visible",
        "pg_opclass_is_visible",
        "pg_operator_is_visible",
        "pg_conversion_is_visible",
        "pg_statistics_obj_is_visible",
        "pg_ts_config_is_visible",
        "pg_ts_dict_is_visible",
        "pg_ts_parser_is_visible",
        "pg_ts_template_is_visible",
        "pg_opfamily_is_visible",
        "has_type_privilege",
    ] {
        all.push(function(name, DataType::Boolean, |_| Some(ScalarValue::Boolean(Some(true)))));
    }
    all.push(function("pg_is_in_recovery", DataType::Boolean, |_| Some(false.into())));
    all.push(function("pg_char_to_encoding", DataType::Int32, |_| Some(6.into())));
    for name in ["pg_tablespace_size", "pg_stat_get_numscans"] {
        all.push(function(name, DataType::Int64, |_| Some(ScalarValue::Int64(Some(0)))));
    }
    all.push(fallible("pg_size_pretty", DataType::Utf8, |row| {
        Ok(string(row.first()).map(|bytes| pretty_size(&bytes)).transpose()?.and_then(text))
    }));
    for name in ["getdatabaseencoding", "pg_encoding_to_char"] {
        all.push(function(name, DataType::Utf8, |_| text("UTF8")));
    }
    all.push(function("quote_literal", DataType::Utf8, |row| {
        text(format!("'{}'", string(row.first())?.replace('\'', "''")))
    }));
    all
}

/// `bytes` is the text of a `bigint` or a `numeric`.
fn pretty_size(bytes: &str) -> Result<String> {
    let whole = bytes.split('.').next().unwrap_or_default().parse::<i128>();
    let whole = whole.map_err(|_| {
        Error::user(
            SqlState::NUMERIC_OUT_OF_RANGE,
            format!("\"{bytes}\" is out of range for a size"),
        )
    })?;
    if whole.unsigned_abs() < 10 * 1024 {
        return Ok(format!("{bytes} bytes"));
    }
    // Counted in half units, so that only the last step rounds.
    let mut halves = whole / 512;
    let mut unit = "kB";
    for larger in ["MB", "GB", "TB", "PB"] {
        if halves.abs() < 20 * 1024 - 1 {
            break;
        }
        (halves, unit) = (halves / 1024, larger);
    }
    Ok(format!("{} {unit}", (halves + halves.signum()) / 2))
}

/// Bytes of a relation's tables in files and in the memtable. `None`: of all relations.
fn stored_bytes(ctx: &SystemTableContext, relation: Option<i32>) -> Option<i64> {
    let version = ctx.system.version();
    let Some(oid) = relation else {
        return Some(
            version.files().map(|f| f.size_bytes as i64).sum::<i64>()
                + version.memtable.bytes() as i64,
        );
    };
    let catalog = ctx.view.catalog();
    let relation = postgres::relation_of(&catalog, oid)?;
    let tables: Vec<_> =
        catalog.jobs.get(&relation.id.into()).iter().flat_map(|job| job.table_ids()).collect();
    let share = |file: &eddyline_protocol::SstInfo| {
        tables
            .iter()
            .filter_map(|table| file.part(*table))
            .map(|part| file.size_of(part).bytes as i64)
            .sum()
    };
    let logged = version
        .memtable
        .blocks()
        .filter(|block| tables.contains(&block.table))
        .map(|block| block.bytes.len() as i64);
    Some(version.files().map(|f| share(f)).chain(logged).sum())
}

fn index_bytes(ctx: &SystemTableContext, oid: i32) -> Option<i64> {
    let catalog = ctx.view.catalog();
    let indexes = catalog
        .dependents(postgres::relation_of(&catalog, oid)?.id)
        .filter(|dependent| dependent.index().is_some());
    indexes.map(|index| stored_bytes(ctx, Some(postgres::oid(index)))).sum()
}

/// Functions that look an object up in the catalog.
pub(super) fn about_relations(ctx: &SystemTableContext) -> Vec<ScalarUDF> {
    type Look = fn(&Catalog, i32) -> Option<String>;
    let looks: [(&str, Look); 4] = [
        ("pg_get_functiondef", routines::definition),
        ("pg_get_function_result", routines::result),
        ("pg_get_function_arguments", routines::arguments),
        ("pg_get_function_identity_arguments", routines::identity),
    ];
    let mut all: Vec<ScalarUDF> = looks
        .into_iter()
        .map(|(name, look)| {
            let view = ctx.view.clone();
            function(name, DataType::Utf8, move |row| {
                text(look(&view.catalog(), number(row.first())? as i32)?)
            })
        })
        .collect();
    let view = ctx.view.clone();
    all.push(function("pg_get_userbyid", DataType::Utf8, move |row| {
        let (catalog, oid) = (view.catalog(), number(row.first())?);
        let known = privileges::roles(&catalog)
            .find(|(_, role)| i64::from(role.oid) == oid)
            .map(|(name, _)| name.to_owned());
        text(known.unwrap_or_else(|| format!("unknown (OID={oid})")))
    }));
    let view = ctx.view.clone();
    all.push(function("acldefault", DataType::new_list(DataType::Utf8, true), move |row| {
        Some(privileges::default_acl(&view.catalog(), &string(row.first())?, number(row.get(1))?))
    }));
    let whole = ctx.clone();
    all.push(function("pg_database_size", DataType::Int64, move |_| {
        Some(ScalarValue::Int64(stored_bytes(&whole, None)))
    }));
    // Functions are known by their names.
    all.push(function("to_regproc", DataType::Utf8, |row| {
        text(string(row.first())?.trim_start_matches("pg_catalog.").to_owned())
    }));
    let view = ctx.view.clone();
    all.push(function("to_regnamespace", DataType::Int32, move |row| {
        let wanted = string(row.first())?.replace('"', "");
        let found =
            postgres::namespaces(&view.catalog()).into_iter().find(|(_, name)| *name == wanted);
        found.map(|(oid, _)| ScalarValue::Int32(Some(oid)))
    }));
    let view = ctx.view.clone();
    all.push(function("eddy_regnamespace", DataType::Utf8, move |row| {
        let wanted = number(row.first())?;
        postgres::namespaces(&view.catalog())
            .into_iter()
            .find(|(oid, _)| i64::from(*oid) == wanted)
            .and_then(|(_, name)| text(name))
    }));
    let view = ctx.view.clone();
    all.push(fallible("pg_get_serial_sequence", DataType::Utf8, move |row| {
        let (Some(table), Some(column)) = (string(row.first()), string(row.get(1))) else {
            return Ok(None);
        };
        let catalog = view.catalog();
        let missing = || {
            Error::user(SqlState::UNDEFINED_TABLE, format!("relation \"{table}\" does not exist"))
        };
        let relation = catalog.named(&table, &[]).ok_or_else(missing)?;
        if !relation.columns.iter().any(|c| c.name == column && !c.hidden) {
            let message =
                format!("column \"{column}\" of relation \"{}\" does not exist", relation.name);
            return Err(Error::user(SqlState::UNDEFINED_COLUMN, message));
        }
        let is_its =
            |(id, name): &(eddyline_types::ObjectId, String)| *id == relation.id && *name == column;
        let sequence = catalog
            .relations
            .values()
            .find(|r| r.sequence().and_then(|s| s.owner.as_ref()).is_some_and(is_its));
        Ok(sequence.and_then(|s| text(s.qualified_name())))
    }));
    all
}

/// The object id of a relation by its name, or by its number.
pub(super) fn class_of(catalog: &Catalog, wanted: &str, search_path: &[String]) -> Option<i32> {
    let of_system = || postgres::system_oid(wanted.rsplit('.').next()?.trim_matches('"'));
    let of_key = || {
        let (schema, name) = wanted
            .rsplit_once('.')
            .map_or((None, wanted), |(schema, name)| (Some(schema.trim_matches('"')), name));
        let tables = catalog.relations.values().filter(|table| {
            schema.map_or(search_path.contains(&table.schema_name), |own| own == table.schema_name)
        });
        tables
            .filter_map(|table| super::keys::primary_key(table))
            .find(|key| key.name == name.trim_matches('"'))
            .map(|key| key.oid)
    };
    wanted
        .parse()
        .ok()
        .or_else(|| catalog.named(wanted, search_path).map(|r| postgres::oid(r)))
        .or_else(of_system)
        .or_else(of_key)
}

/// Functions of a `regclass`, given as an OID or as the name of an existing relation.
fn of_regclass(ctx: &SystemTableContext, search_path: &[String]) -> Vec<ScalarUDF> {
    type OidEvaluator = fn(&SystemTableContext, i32) -> ScalarValue;
    let define = |name: &str, data_type: DataType, evaluate: OidEvaluator| {
        let (ctx, path) = (ctx.clone(), search_path.to_vec());
        fallible(name, data_type, move |row| {
            let Some(wanted) = string(row.first()) else { return Ok(None) };
            let missing = || {
                Error::user(
                    SqlState::UNDEFINED_TABLE,
                    format!("relation \"{wanted}\" does not exist"),
                )
            };
            let oid = class_of(&ctx.view.catalog(), &wanted, &path).ok_or_else(missing)?;
            Ok(Some(evaluate(&ctx, oid)))
        })
    };
    let size: OidEvaluator = |ctx, oid| ScalarValue::Int64(stored_bytes(ctx, Some(oid)));
    vec![
        define("eddy_to_regclass", DataType::Int32, |_, oid| ScalarValue::Int32(Some(oid))),
        define("pg_table_size", DataType::Int64, size),
        define("pg_relation_size", DataType::Int64, size),
        define("pg_total_relation_size", DataType::Int64, |ctx, oid| {
            stored_bytes(ctx, Some(oid)).map(|own| own + index_bytes(ctx, oid).unwrap_or(0)).into()
        }),
        define("pg_indexes_size", DataType::Int64, |ctx, oid| {
            index_bytes(ctx, oid).unwrap_or(0).into()
        }),
        define("pg_relation_is_publishable", DataType::Boolean, |_, _| {
            ScalarValue::Boolean(Some(true))
        }),
    ]
}

/// Settings that a query has changed, for its session to take over.
pub type SettingChanges = Arc<parking_lot::Mutex<Vec<(String, Option<String>, bool)>>>;

/// The session state that SQL functions read.
pub struct SessionFunctionContext<'a> {
    /// The current role.
    pub user: &'a str,
    /// The session user.
    pub login: &'a str,
    pub database: &'a str,
    pub session_id: i32,
    /// Schemas that names are looked up in.
    pub search_path: &'a [String],
    /// Effective variables.
    pub settings: &'a Arc<BTreeMap<String, String>>,
    /// What `set_config` has asked for: name, value, whether until the end of the transaction.
    pub changes: &'a SettingChanges,
    /// The canonical form of a setting's value, or why it is refused. `None` is the default.
    pub check_setting: Arc<dyn Fn(&str, Option<&str>) -> Result<Option<String>> + Send + Sync>,
    /// Rewrites stored SQL for the search path.
    pub qualify: super::definitions::QualifyNames,
    /// The state of `nextval`, `currval` and `lastval`.
    pub numbers: &'a Arc<SessionSequences>,
}

/// Functions that depend on the session.
pub(crate) fn of_session(
    facts: &SessionFunctionContext<'_>,
    ctx: &SystemTableContext,
) -> Vec<ScalarUDF> {
    let user = facts.user.to_owned();
    let mut all = Vec::new();
    let (view, path) = (ctx.view.clone(), facts.search_path.to_vec());
    all.push(function("pg_table_is_visible", DataType::Boolean, move |row| {
        let schema = postgres::schema_of(&view.catalog(), number(row.first())? as i32)?;
        Some(ScalarValue::Boolean(Some(schema == "pg_catalog" || path.contains(&schema))))
    }));
    let (view, path) = (ctx.view.clone(), facts.search_path.to_vec());
    all.push(function("to_regclass", DataType::Int32, move |row| {
        Some(ScalarValue::Int32(Some(class_of(&view.catalog(), &string(row.first())?, &path)?)))
    }));
    all.extend(of_regclass(ctx, facts.search_path));
    for name in ["session_user", "current_user", "user", "current_role"] {
        let user = if name == "session_user" { facts.login.to_owned() } else { user.clone() };
        all.push(function(name, DataType::Utf8, move |_| text(user.clone())));
    }
    for name in ["current_database", "current_catalog"] {
        let database = facts.database.to_owned();
        all.push(function(name, DataType::Utf8, move |_| text(database.clone())));
    }
    let is_named = |s: &&String| !s.starts_with(eddyline_protocol::catalog::TEMPORARY);
    let (view, path) = (ctx.view.clone(), facts.search_path.to_vec());
    let temporary = move || {
        Vec::from_iter(
            postgres::namespaces(&view.catalog())
                .iter()
                .filter(|(_, name)| !is_named(&name))
                .map(|(oid, name)| (*oid, path.contains(name))),
        )
    };
    let others = temporary.clone();
    all.push(function("pg_my_temp_schema", DataType::UInt32, move |_| {
        Some(temporary().iter().find(|(_, is_own)| *is_own).map_or(0, |(oid, _)| *oid).into())
    }));
    all.push(function("pg_is_other_temp_schema", DataType::Boolean, move |row| {
        Some(others().contains(&(number(row.first())? as i32, false)).into())
    }));
    let first = facts.search_path.iter().find(is_named).cloned();
    all.push(function("current_schema", DataType::Utf8, move |_| first.clone().and_then(text)));
    let path = facts.search_path.to_vec();
    let list = DataType::List(Arc::new(arrow::datatypes::Field::new("item", DataType::Utf8, true)));
    all.push(function("current_schemas", list, move |row| {
        let implicit = matches!(row.first(), Some(ScalarValue::Boolean(Some(true))));
        let (temporary, named): (Vec<&String>, Vec<&String>) =
            path.iter().partition(|s| !is_named(s));
        let unasked =
            temporary.into_iter().cloned().chain(["pg_catalog".to_owned()]).filter(|_| implicit);
        let names = unasked.chain(named.into_iter().cloned());
        let values: Vec<ScalarValue> = names.map(|n| ScalarValue::Utf8(Some(n))).collect();
        Some(ScalarValue::List(ScalarValue::new_list_nullable(&values, &DataType::Utf8)))
    }));
    let id = facts.session_id;
    all.push(function("pg_backend_pid", DataType::Int32, move |_| {
        Some(ScalarValue::Int32(Some(id)))
    }));
    let (changes, check) = (facts.changes.clone(), facts.check_setting.clone());
    all.push(volatile("set_config", DataType::Utf8, move |row| {
        let Some(name) = string(row.first()).map(|name| name.to_lowercase()) else {
            return Ok(None);
        };
        let value = check(&name, string(row.get(1)).as_deref())?;
        let local = matches!(row.get(2), Some(ScalarValue::Boolean(Some(true))));
        changes.lock().push((name, value.clone(), local));
        Ok(value.and_then(text))
    }));
    let settings = facts.settings.clone();
    all.push(fallible("current_setting", DataType::Utf8, move |row| {
        let Some(name) = string(row.first()) else { return Ok(None) };
        let is_optional = matches!(
            row.get(1).map(|flag| flag.cast_to(&DataType::Boolean)),
            Some(Ok(ScalarValue::Boolean(Some(true))))
        );
        match settings.get(&name.to_lowercase()) {
            // Tools ask for server settings that PostgreSQL has and Eddyline lacks; those are NULL.
            None if name.contains('.') && !is_optional => Err(Error::user(
                SqlState::UNDEFINED_OBJECT,
                format!("unrecognized configuration parameter \"{name}\""),
            )),
            found => Ok(found.and_then(text)),
        }
    }));
    let settings = facts.settings.clone();
    all.push(function("pg_client_encoding", DataType::Utf8, move |_| {
        text(settings.get("client_encoding")?)
    }));
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_read_as_postgres_writes_them() {
        assert_eq!(pretty_size("10").unwrap(), "10 bytes");
        assert_eq!(pretty_size("20480").unwrap(), "20 kB");
        assert_eq!(pretty_size("31457280").unwrap(), "30 MB");
    }

    #[test]
    fn arguments_are_read_whatever_their_type() {
        assert_eq!(number(Some(&ScalarValue::Utf8(Some("16400".into())))), Some(16400));
        assert_eq!(number(Some(&ScalarValue::Int32(None))), None);
        assert_eq!(number(None), None);
        assert_eq!(string(Some(&ScalarValue::Int64(Some(3)))), Some("3".into()));
    }
}
