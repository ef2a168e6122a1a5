//! Resource groups: the share of each node that some roles and databases may use, and the compute
//! nodes that run their jobs.

use crate::catalog::Catalog;
use crate::database::split_schema;
use eddyline_types::JobId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Stands for no group.
pub const DEFAULT_GROUP: &str = "default";

/// The limits of a group on each node. `None`: there is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupLimits {
    /// Of all cores.
    pub cpu_percent: Option<u32>,
    /// Of the memory limit.
    pub memory_percent: Option<u32>,
    pub max_connections: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum GroupMember {
    Role(String),
    Database(String),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceGroups {
    /// A group that only compute nodes name has no entry.
    pub limits: BTreeMap<String, GroupLimits>,
    pub members: BTreeMap<GroupMember, String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupChange {
    Create(String, GroupLimits),
    /// Rejected if the limits are no longer `from`.
    Alter {
        name: String,
        from: GroupLimits,
        to: GroupLimits,
    },
    Drop(String),
    /// `None` takes it out of its group.
    Assign(GroupMember, Option<String>),
}

impl ResourceGroups {
    /// The group of a role's work in a database. That of the role comes first.
    pub fn of(&self, role: &str, database: &str) -> Option<&str> {
        if self.members.is_empty() {
            return None;
        }
        let members =
            [GroupMember::Role(role.to_owned()), GroupMember::Database(database.to_owned())];
        members.iter().find_map(|member| self.members.get(member)).map(String::as_str)
    }

    pub fn limits_of(&self, group: &str) -> GroupLimits {
        self.limits.get(group).copied().unwrap_or_default()
    }
}

impl Catalog {
    /// The group of a job's owner or database. Needs the stored names of schemas.
    pub fn group_of_job(&self, job: JobId) -> Option<&str> {
        let relation = self.relations.get(&job.into())?;
        self.resource_groups.of(&relation.owner, split_schema(&relation.schema_name).0)
    }
}
