//! What a transaction keeps of its replacements, for APPLY.

use crate::outcome::Notice;
use eddyline_protocol::{LostState, Relation, RelationKind};

/// What a replacement does to a relation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectAction {
    /// The statement names it.
    Replace,
    Keep,
    Rebuild,
}

/// One relation that a replacement affects.
#[derive(Clone, Debug)]
pub struct ObjectEffect {
    pub action: ObjectAction,
    pub kind: RelationKind,
    pub is_domain: bool,
    pub qualified_name: String,
    pub name: String,
    /// Why it is rebuilt.
    pub reason: String,
    /// State that starts anew.
    pub lost: Vec<LostState>,
}

impl ObjectEffect {
    pub fn new(action: ObjectAction, relation: &Relation) -> Self {
        ObjectEffect {
            action,
            kind: relation.kind(),
            is_domain: relation.as_domain().is_some(),
            qualified_name: relation.qualified_name(),
            name: relation.name.clone(),
            reason: String::new(),
            lost: Vec::new(),
        }
    }

    /// For a server that keeps superseded rows.
    pub fn time_travel_notice(&self) -> Option<Notice> {
        let has_rows = matches!(self.kind, RelationKind::Table | RelationKind::MaterializedView);
        (has_rows && self.action != ObjectAction::Keep).then(|| {
            let (kind, name) = (self.kind.name(), &self.name);
            Notice::notice(format!("{kind} \"{name}\" can no longer be read as of earlier times"))
        })
    }

    pub fn notice(&self) -> Option<Notice> {
        let object = format!("{} \"{}\"", self.kind.name(), self.name);
        if !self.lost.is_empty() {
            let verb =
                if self.action == ObjectAction::Keep { "loses" } else { "starts anew, without" };
            return Some(Notice::warning(
                "01000",
                format!("{object} {verb} {}", LostState::listed(&self.lost)),
            ));
        }
        let is_noteworthy =
            self.action == ObjectAction::Rebuild && self.kind == RelationKind::MaterializedView;
        is_noteworthy
            .then(|| Notice::notice(format!("{object} is rebuilt, because {}", self.reason)))
    }
}

/// A definition that a dependent gets in the same transaction.
pub struct Redefinition {
    pub sql: String,
    /// It differs from the stored one. Otherwise it is used only if the dependent must be rebuilt.
    pub is_named: bool,
}
