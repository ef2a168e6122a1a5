//! CREATE, ALTER and DROP RESOURCE GROUP, and their members.

use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::resource_group::{DEFAULT_GROUP, GroupChange, GroupLimits, GroupMember};
use eddyline_sql::bind::Binder;
use eddyline_sql::parse::ResourceGroupTree;
use eddyline_sql::statement::{BoundStatement, DdlStatement};
use eddyline_types::{Error, Result, SqlState};
use std::collections::BTreeMap;

pub(super) fn bind(binder: &Binder<'_>, tree: &ResourceGroupTree) -> Result<BoundStatement> {
    let (tag, change, is_lenient) = match tree {
        ResourceGroupTree::Create { name, .. } if name == DEFAULT_GROUP => {
            let message = format!("resource group name \"{name}\" is reserved");
            return Err(Error::user(SqlState("42939"), message));
        }
        ResourceGroupTree::Create { name, options, if_not_exists } => {
            let limits = with_options(GroupLimits::default(), options)?;
            ("CREATE RESOURCE GROUP", GroupChange::Create(name.clone(), limits), *if_not_exists)
        }
        ResourceGroupTree::Alter { name, options } => {
            let from = binder.context.catalog.resource_groups.limits_of(name);
            let change =
                GroupChange::Alter { name: name.clone(), from, to: with_options(from, options)? };
            ("ALTER RESOURCE GROUP", change, false)
        }
        ResourceGroupTree::Drop { name, if_exists } => {
            ("DROP RESOURCE GROUP", GroupChange::Drop(name.clone()), *if_exists)
        }
        ResourceGroupTree::Assign { member, group } => {
            let tag = if matches!(member, GroupMember::Role(_)) {
                "ALTER ROLE"
            } else {
                "ALTER DATABASE"
            };
            (tag, assignment(member.clone(), group.as_deref()), false)
        }
    };
    Ok(DdlStatement::of_change(tag, CatalogChange::Group(change), is_lenient).into())
}

pub(super) fn assignment(member: GroupMember, group: Option<&str>) -> GroupChange {
    GroupChange::Assign(member, group.filter(|name| *name != DEFAULT_GROUP).map(str::to_owned))
}

fn with_options(
    mut limits: GroupLimits,
    options: &BTreeMap<String, String>,
) -> Result<GroupLimits> {
    let invalid = |message: String| Error::user(SqlState::INVALID_PARAMETER_VALUE, message);
    for (name, value) in options {
        let (limit, range) = match name.as_str() {
            "cpu_percent" => (&mut limits.cpu_percent, 1..=100),
            "memory_percent" => (&mut limits.memory_percent, 1..=100),
            "max_connections" => (&mut limits.max_connections, 0..=i32::MAX.cast_unsigned()),
            _ => {
                return Err(invalid(format!("unrecognized option \"{name}\"")).with_hint(
                    "The options are cpu_percent, memory_percent and max_connections.",
                ));
            }
        };
        *limit = value.parse().ok().filter(|number| range.contains(number));
        if limit.is_none() && !value.eq_ignore_ascii_case("default") {
            let (least, most) = range.into_inner();
            return Err(invalid(format!(
                "option \"{name}\" must be default, or from {least} to {most}"
            )));
        }
    }
    Ok(limits)
}
