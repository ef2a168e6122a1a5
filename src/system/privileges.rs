//! Roles and privileges in system tables and functions.

use super::eddy_rows::TokensRow;
use super::functions::{class_of, fallible, number, string};
use super::postgres::{database_oid, namespace_oid, namespaces, relation_of};
use super::row::TimestampValue;
use super::table::{LazyTable, SystemRows, flag, int, text};
use super::{DATABASE, SessionFunctionContext, SystemTableContext};
use arrow::datatypes::DataType;
use datafusion::catalog::TableProvider;
use datafusion::logical_expr::ScalarUDF;
use datafusion::scalar::ScalarValue;
use eddyline_protocol::Catalog;
use eddyline_protocol::privileges::{Acl, PUBLIC_ROLE, Privilege, PrivilegeObject};
use eddyline_protocol::role::{ROOT, ROOT_OID, RoleDef};
use eddyline_types::{Error, Result, SqlState};
use std::collections::BTreeSet;
use std::sync::Arc;

/// `root`, and the others by name.
pub(super) fn roles(catalog: &Catalog) -> impl Iterator<Item = (&str, RoleDef)> {
    let root =
        catalog.roles.get(ROOT).cloned().unwrap_or(RoleDef { oid: ROOT_OID, ..RoleDef::default() });
    let others = catalog
        .roles
        .iter()
        .filter(|(name, _)| *name != ROOT)
        .map(|(name, role)| (name.as_str(), role.clone()));
    [(ROOT, root)].into_iter().chain(others)
}

/// The object id of a role. A login without a role counts as `root`.
pub(super) fn role_oid(catalog: &Catalog, name: &str) -> i32 {
    catalog.roles.get(name).map_or(ROOT_OID, |role| role.oid) as i32
}

/// `aclitem[]`, as text; NULL: nothing was granted or revoked.
pub(super) fn acl(catalog: &Catalog, object: &PrivilegeObject) -> ScalarValue {
    let owner = catalog.owner_of(object).unwrap_or(ROOT);
    // NULL would say that only its owner may use the default schema.
    let is_listed = catalog.grants.contains_key(object)
        || matches!(object, PrivilegeObject::Schema(name) if name == "public");
    if is_listed {
        acl_items(owner, catalog.applicable_privileges(object), &catalog.privileges(object))
    } else {
        ScalarValue::Null
    }
}

/// `acldefault`: what an object of a kind has before any GRANT or REVOKE.
pub(super) fn default_acl(catalog: &Catalog, kind: &str, owner: i64) -> ScalarValue {
    use eddyline_protocol::RelationKind;
    let owner = roles(catalog)
        .find(|(_, role)| i64::from(role.oid) == owner)
        .map_or(ROOT, |(name, _)| name);
    let (own, everybody): (&[Privilege], &[Privilege]) = match kind {
        "r" => (RelationKind::Table.privileges(), &[]),
        "s" => (RelationKind::Sequence.privileges(), &[]),
        "f" => (RelationKind::Function.privileges(), &[Privilege::Execute]),
        "n" => (catalog.applicable_privileges(&PrivilegeObject::Schema(String::new())), &[]),
        "d" => (
            catalog.applicable_privileges(&PrivilegeObject::Database),
            &[Privilege::Connect, Privilege::Temporary],
        ),
        "T" | "l" => (&[Privilege::Usage], &[Privilege::Usage]),
        "c" => (&[], &[]),
        _ => (&[Privilege::Usage], &[]),
    };
    let mut privileges = Acl::default();
    privileges.given.extend(
        (!everybody.is_empty())
            .then(|| (PUBLIC_ROLE.to_owned(), everybody.iter().copied().collect())),
    );
    acl_items(owner, own, &privileges)
}

fn acl_items(owner: &str, own: &[Privilege], privileges: &Acl) -> ScalarValue {
    let item = |role: &str, privileges: &mut dyn Iterator<Item = &Privilege>| {
        let letters: String = privileges.map(|right| right.letter()).collect();
        let is_plain =
            |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        let [role, owner] = [role, owner].map(|name| {
            if is_plain(name) {
                name.to_owned()
            } else {
                format!("\"{}\"", name.replace('"', "\"\""))
            }
        });
        ScalarValue::Utf8(Some(format!("{role}={letters}/{owner}")))
    };
    let mut items = Vec::new();
    if !own.is_empty() {
        items.push(item(owner, &mut own.iter()));
    }
    items.extend(
        privileges.given.iter().map(|(role, given)| {
            item(if role == PUBLIC_ROLE { "" } else { role }, &mut given.iter())
        }),
    );
    ScalarValue::List(ScalarValue::new_list_nullable(&items, &DataType::Utf8))
}

/// `pg_default_acl`.
pub(super) fn default_privileges(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    let namespaces = namespaces(catalog);
    for (number, (default_privileges, privileges)) in catalog.default_privileges.iter().enumerate()
    {
        // Those for one schema come on top of the others, which say what owners have.
        let own = if default_privileges.schema.is_none() {
            default_privileges.kind.privileges()
        } else {
            &[]
        };
        rows.push(&[
            ("oid", int(number as i32 + 1)),
            ("defaclrole", int(role_oid(catalog, &default_privileges.owner))),
            (
                "defaclnamespace",
                int(default_privileges
                    .schema
                    .as_ref()
                    .map_or(0, |schema| namespace_oid(&namespaces, schema))),
            ),
            ("defaclobjtype", text(default_privileges.kind.letter().to_string())),
            ("defaclacl", acl_items(&default_privileges.owner, own, privileges)),
        ])?;
    }
    Ok(())
}

/// `eddy_catalog.tokens`.
pub(super) fn tokens(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::of_rows(move |rows| {
        let catalog = ctx.view.catalog();
        for (name, token) in
            catalog.tokens.iter().filter(|(_, token)| ctx.may_see_role(&catalog, &token.user))
        {
            rows.push(TokensRow {
                name: name.into(),
                user: token.user.clone(),
                created_at: TimestampValue::of_millis(token.created_ms),
                valid_until: TimestampValue::of_millis(token.expires_ms.unwrap_or(0)),
            });
        }
    })
}

/// `pg_auth_members`.
pub(super) fn members(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    for (_, member) in roles(catalog) {
        for role in &member.member_of {
            rows.push(&[
                ("roleid", int(role_oid(catalog, role))),
                ("member", int(member.oid as i32)),
                ("grantor", int(ROOT_OID as i32)),
                ("admin_option", flag(false)),
            ])?;
        }
    }
    Ok(())
}

/// `table_privileges` and `role_table_grants` of `information_schema`; those of owners are among
/// them.
pub(super) fn table_grants(catalog: &Catalog, rows: &mut SystemRows) -> Result<()> {
    for relation in catalog
        .relations
        .values()
        .filter(|r| r.kind().privileges().contains(&Privilege::Select) && r.sequence().is_none())
    {
        let privileges = catalog.privileges(&PrivilegeObject::Relation(relation.id)).into_owned();
        let own: BTreeSet<Privilege> = relation.kind().privileges().iter().copied().collect();
        let all = [(&relation.owner, &own)].into_iter().chain(&privileges.given);
        for (grantee, right) in all
            .flat_map(|(grantee, privileges)| privileges.iter().map(move |right| (grantee, right)))
        {
            rows.push(&[
                ("grantor", text(&relation.owner)),
                ("grantee", text(if grantee == PUBLIC_ROLE { "PUBLIC" } else { grantee })),
                ("table_catalog", text(DATABASE)),
                ("table_schema", text(&relation.schema_name)),
                ("table_name", text(&relation.name)),
                ("privilege_type", text(right.name())),
                ("is_grantable", text(if *grantee == relation.owner { "YES" } else { "NO" })),
            ])?;
        }
    }
    Ok(())
}

/// What a function's argument names; `None`: there is nothing that could be refused.
type ObjectResolver = fn(&Catalog, &ScalarValue, &[String]) -> Result<Option<PrivilegeObject>>;

fn missing(what: &str, name: &str) -> Error {
    Error::user(SqlState("42704"), format!("{what} \"{name}\" does not exist"))
}

fn relation(
    catalog: &Catalog,
    value: &ScalarValue,
    search_path: &[String],
) -> Result<Option<PrivilegeObject>> {
    let oid = match (number(Some(value)), string(Some(value))) {
        (Some(oid), _) => oid as i32,
        (None, Some(name)) => {
            class_of(catalog, &name, search_path).ok_or_else(|| missing("relation", &name))?
        }
        (None, None) => return Ok(None),
    };
    Ok(relation_of(catalog, oid).map(|r| PrivilegeObject::Relation(r.id)))
}

fn function(
    catalog: &Catalog,
    value: &ScalarValue,
    search_path: &[String],
) -> Result<Option<PrivilegeObject>> {
    if number(Some(value)).is_some() {
        return relation(catalog, value, search_path);
    }
    let Some(text) = string(Some(value)) else { return Ok(None) };
    let name =
        text.split('(').next().unwrap_or_default().rsplit('.').next().unwrap_or_default().trim();
    let found = catalog.relations.values().find(|r| r.function().is_some_and(|f| f.name == name));
    Ok(found.map(|r| PrivilegeObject::Relation(r.id)))
}

fn schema(catalog: &Catalog, value: &ScalarValue, _: &[String]) -> Result<Option<PrivilegeObject>> {
    let found = match (number(Some(value)), string(Some(value))) {
        (Some(oid), _) => namespaces(catalog)
            .into_iter()
            .find(|(other, _)| i64::from(*other) == oid)
            .map(|(_, name)| name),
        (None, Some(name)) if namespaces(catalog).iter().any(|(_, other)| *other == name) => {
            Some(name)
        }
        (None, Some(name)) => return Err(missing("schema", &name)),
        (None, None) => None,
    };
    // Those of the system are open to everybody.
    Ok(found.map(PrivilegeObject::Schema).filter(|schema| catalog.owner_of(schema).is_some()))
}

fn database(
    catalog: &Catalog,
    value: &ScalarValue,
    _: &[String],
) -> Result<Option<PrivilegeObject>> {
    let mut names = catalog.databases.keys().map(String::as_str).chain([DATABASE]);
    match (number(Some(value)), string(Some(value))) {
        (Some(oid), _) => Ok(names
            .find(|name| i64::from(database_oid(catalog, name)) == oid)
            .map(|name| catalog.database_object(name))),
        (None, Some(name)) if catalog.has_database(&name) => {
            Ok(Some(catalog.database_object(&name)))
        }
        // A client that connects to PostgreSQL's maintenance database gets the default one.
        (None, Some(name)) if name == "postgres" => Ok(Some(PrivilegeObject::Database)),
        (None, Some(name)) => Err(Error::user(
            SqlState::INVALID_CATALOG_NAME,
            format!("database \"{name}\" does not exist"),
        )),
        (None, None) => Ok(None),
    }
}

/// Whether a user has one of the rights that a text names: `SELECT, INSERT WITH GRANT OPTION`.
fn has(catalog: &Catalog, user: &str, object: &PrivilegeObject, privileges: &str) -> Result<bool> {
    for name in privileges.split(',') {
        let name = name.trim().to_uppercase();
        let (name, may_give) = name
            .strip_suffix(" WITH GRANT OPTION")
            .map_or((name.as_str(), false), |name| (name, true));
        let right = Privilege::ALL.into_iter().find(|right| {
            right.name() == name || (*right == Privilege::Temporary && name == "TEMP")
        });
        let is_other = matches!(name, "TRUNCATE" | "REFERENCES" | "TRIGGER" | "MAINTAIN");
        let Some(right) = right.or(is_other.then_some(Privilege::Delete)) else {
            return Err(Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("unrecognized privilege type: \"{name}\""),
            ));
        };
        if if may_give || is_other {
            catalog.owns(user, object)
        } else {
            catalog.has_privilege(user, right, object)
        } {
            return Ok(true);
        }
    }
    Ok(false)
}

/// `has_table_privilege` and related functions: of the session's user, or of the one that is the
/// first argument.
pub(super) fn functions(
    facts: &SessionFunctionContext<'_>,
    ctx: &SystemTableContext,
) -> Vec<ScalarUDF> {
    // With how many arguments there are without a user.
    let all: [(&str, usize, ObjectResolver); 8] = [
        ("has_table_privilege", 2, relation),
        ("has_any_column_privilege", 2, relation),
        ("has_column_privilege", 3, relation),
        ("has_sequence_privilege", 2, relation),
        ("has_function_privilege", 2, function),
        ("has_schema_privilege", 2, schema),
        ("has_database_privilege", 2, database),
        ("has_foreign_data_wrapper_privilege", 2, |_, _, _| Ok(None)),
    ];
    let user_of = |value: &ScalarValue, catalog: &Catalog| {
        let by_oid = number(Some(value)).and_then(|oid| {
            roles(catalog)
                .find(|(_, role)| i64::from(role.oid) == oid)
                .map(|(name, _)| name.to_owned())
        });
        by_oid.or_else(|| string(Some(value)))
    };
    let mut functions: Vec<ScalarUDF> = all
        .into_iter()
        .map(|(name, width, find)| {
            let (view, path, user) =
                (ctx.view.clone(), facts.search_path.to_vec(), facts.user.to_owned());
            fallible(name, DataType::Boolean, move |row| {
                let catalog = view.catalog();
                let (of, row) = if row.len() > width {
                    (user_of(&row[0], &catalog), &row[1..])
                } else {
                    (Some(user.clone()), row)
                };
                let first = row.first().filter(|value| !value.is_null());
                let (Some(of), Some(first), Some(privileges)) = (of, first, string(row.last()))
                else {
                    return Ok(None);
                };
                let answer = find(&catalog, first, &path)?
                    .map_or(Ok(true), |object| has(&catalog, &of, &object, &privileges))?;
                Ok(Some(ScalarValue::Boolean(Some(answer))))
            })
        })
        .collect();
    let (view, user) = (ctx.view.clone(), facts.user.to_owned());
    functions.push(fallible("pg_has_role", DataType::Boolean, move |row| {
        let catalog = view.catalog();
        let (of, row) = if row.len() > 2 {
            (user_of(&row[0], &catalog), &row[1..])
        } else {
            (Some(user.clone()), row)
        };
        let (Some(of), Some(role)) = (of, row.first().and_then(|role| user_of(role, &catalog)))
        else {
            return Ok(None);
        };
        Ok(Some(ScalarValue::Boolean(Some(
            catalog.is_superuser(&of) || catalog.roles_of(&of).contains(role.as_str()),
        ))))
    }));
    functions
}
