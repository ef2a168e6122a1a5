//! `eddy_catalog.resource_groups`.

use super::SystemTableContext;
use super::eddy_rows::ResourceGroupsRow;
use super::table::LazyTable;
use datafusion::catalog::TableProvider;
use eddyline_protocol::resource_group::GroupMember;
use std::collections::BTreeSet;
use std::sync::Arc;

pub(super) fn table(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    LazyTable::of_rows(move |rows| {
        let (catalog, nodes) = (ctx.view.catalog(), ctx.system.nodes());
        let groups = &catalog.resource_groups;
        let of_nodes = nodes.iter().flat_map(|node| &node.resource_group);
        for name in
            BTreeSet::from_iter(groups.limits.keys().chain(groups.members.values()).chain(of_nodes))
        {
            let (mut roles, mut databases) = (Vec::new(), Vec::new());
            for (member, _) in groups.members.iter().filter(|(_, group)| *group == name) {
                match member {
                    GroupMember::Role(role) => roles.push(role.as_str()),
                    GroupMember::Database(database) => databases.push(database.as_str()),
                }
            }
            let own = nodes.iter().filter(|node| node.resource_group.as_ref() == Some(name));
            let limits = groups.limits_of(name);
            rows.push(ResourceGroupsRow {
                name: name.clone(),
                cpu_percent: limits.cpu_percent.map(u32::cast_signed),
                memory_percent: limits.memory_percent.map(u32::cast_signed),
                max_connections: limits.max_connections.map(u32::cast_signed),
                roles: roles.join(","),
                databases: databases.join(","),
                nodes: Vec::from_iter(own.map(|node| node.id.to_string())).join(","),
            });
        }
    })
}
