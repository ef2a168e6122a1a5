//! Resource groups in the replicated state.

use crate::command::{ChangeOutcome, ChangeRejection, RejectionCode};
use crate::state::MetaState;
use crate::transactions::concurrent;
use eddyline_protocol::resource_group::{GroupChange, GroupMember};

fn refused(code: RejectionCode, group: &str, problem: &str) -> ChangeRejection {
    ChangeRejection::new(code, format!("resource group \"{group}\" {problem}"))
}

impl MetaState {
    pub(crate) fn change_group(
        &mut self,
        change: &GroupChange,
    ) -> Result<ChangeOutcome, ChangeRejection> {
        let mut groups = self.catalog.resource_groups.clone();
        let missing = |name| refused(RejectionCode::UndefinedObject, name, "does not exist");
        match change {
            GroupChange::Create(name, limits) => {
                if groups.limits.insert(name.clone(), *limits).is_some() {
                    return Err(refused(RejectionCode::DuplicateObject, name, "already exists"));
                }
            }
            GroupChange::Alter { name, from, to } => {
                if groups.limits.insert(name.clone(), *to).ok_or_else(|| missing(name))? != *from {
                    return Err(concurrent(format!("resource group \"{name}\" was altered")));
                }
            }
            GroupChange::Drop(name) => {
                groups.limits.remove(name).ok_or_else(|| missing(name))?;
                if groups.members.values().any(|group| group == name) {
                    let problem = "cannot be dropped because it has members";
                    return Err(refused(RejectionCode::DependentObjects, name, problem));
                }
            }
            GroupChange::Assign(member, group) => {
                self.check_member(member)?;
                let has_node = self.nodes.values().any(|node| node.resource_group == *group);
                match group {
                    Some(name) if !groups.limits.contains_key(name) && !has_node => {
                        return Err(missing(name));
                    }
                    Some(name) => groups.members.insert(member.clone(), name.clone()),
                    None => groups.members.remove(member),
                };
            }
        }
        self.change_catalog().resource_groups = groups;
        Ok(ChangeOutcome::Done)
    }

    fn check_member(&self, member: &GroupMember) -> Result<(), ChangeRejection> {
        match member {
            GroupMember::Role(name) => crate::roles::check_role(&self.catalog, name),
            GroupMember::Database(name) if self.catalog.has_database(name) => Ok(()),
            GroupMember::Database(name) => Err(ChangeRejection::new(
                RejectionCode::UndefinedDatabase,
                format!("database \"{name}\" does not exist"),
            )),
        }
    }
}
