//! Who may see the values that a job reports beside its output: error records, failure reasons,
//! source positions and watermarks.
//!
//! A job evaluates the rows of the relations behind its views, so these values can hold columns
//! that a view hides from the job's owner.

use crate::catalog::{Catalog, ROW_ID, Relation, RelationKind};
use crate::privileges::{Privilege, PrivilegeObject};
use eddyline_types::ObjectId;
use std::collections::BTreeSet;

/// Replaces a text that its reader may not see, as in PostgreSQL's statistics views.
pub const HIDDEN: &str = "<insufficient privilege>";

impl Catalog {
    /// Whether a user may read the rows of a relation: SELECT on it, and USAGE on its schema.
    pub fn may_select(&self, user: &str, relation: &Relation) -> bool {
        self.has_privilege(user, Privilege::Select, &PrivilegeObject::Relation(relation.id))
            && self.has_privilege(
                user,
                Privilege::Usage,
                &PrivilegeObject::Schema(relation.schema_name.clone()),
            )
    }

    /// Whether a user may read a job's output and every row that enters the job. The rows of a
    /// materialized view also carry keys of its own inputs that it does not select.
    pub fn may_see_inputs(&self, user: &str, job: ObjectId) -> bool {
        let hides_keys = |input: &Relation| {
            input.kind() == RelationKind::MaterializedView
                && input
                    .columns
                    .iter()
                    .any(|column| column.hidden && !column.name.starts_with(ROW_ID))
        };
        self.may_select_upstream(user, job, |relation| relation.id == job || hides_keys(relation))
    }

    /// Whether a user may see why a job failed. A failure spreads to the job's readers with its
    /// reason, so this covers all that is upstream.
    pub fn may_see_failure(&self, user: &str, job: ObjectId) -> bool {
        self.may_select_upstream(user, job, |_| true)
    }

    fn may_select_upstream(
        &self,
        user: &str,
        job: ObjectId,
        exposes_inputs: impl Fn(&Relation) -> bool,
    ) -> bool {
        if self.is_superuser(user) {
            return true;
        }
        let mut pending = vec![job];
        let mut seen = BTreeSet::new();
        while let Some(id) = pending.pop() {
            let Some(relation) =
                self.relations.get(&id).filter(|relation| self.may_select(user, relation))
            else {
                return false;
            };
            if exposes_inputs(relation) {
                pending.extend(self.row_inputs(relation).filter(|input| seen.insert(*input)));
            }
        }
        true
    }

    /// The relations whose rows a job takes in. Views are expanded in `depends_on`, and an index
    /// stands for its table.
    fn row_inputs<'c>(&'c self, job: &'c Relation) -> impl Iterator<Item = ObjectId> + 'c {
        let inputs = job.depends_on.iter().filter(|id| Some(**id) != job.target_table());
        inputs.filter_map(|id| self.relations.get(id)).filter_map(|input| match input.kind() {
            RelationKind::Table | RelationKind::MaterializedView | RelationKind::Source => {
                Some(input.id)
            }
            RelationKind::Index => input.index().map(|index| index.table),
            RelationKind::View
            | RelationKind::Sink
            | RelationKind::Sequence
            | RelationKind::Function
            | RelationKind::Subscription
            | RelationKind::Type => None,
        })
    }
}
