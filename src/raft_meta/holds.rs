//! The record of the captured tables that hold their readers.

use crate::command::ChangeOutcome;
use crate::history::Rule;
use crate::state::MetaState;
use eddyline_protocol::cdc::REWRITE_OF;
use eddyline_protocol::hold::{HoldReason, TableHold};
use eddyline_types::ObjectId;
use std::sync::Arc;

impl MetaState {
    /// Plans do not depend on this, so the catalog version is unchanged.
    pub(crate) fn set_holds(&mut self, holds: &[(ObjectId, Option<HoldReason>)]) -> ChangeOutcome {
        for (id, reason) in holds {
            let catalog = &self.catalog;
            let readers = catalog.with_dependents([*id]);
            let tables = readers.iter().filter_map(|id| catalog.relations.get(id)?.table);
            let committed = tables.map(|table| self.committed(table)).max().unwrap_or_default();
            if !catalog.relations.contains_key(id) {
                continue;
            }
            let all = &mut Arc::make_mut(&mut self.catalog).holds;
            let mut hold = all.remove(id).unwrap_or_default();
            hold.set(*reason, committed);
            all.extend((hold != TableHold::default()).then_some((*id, hold)));
        }
        ChangeOutcome::Done
    }

    /// Holds those of some relations that read a displaced column, and releases the others.
    pub(crate) fn hold_displaced(&mut self, readers: impl IntoIterator<Item = ObjectId>) {
        let catalog = self.catalog.clone();
        let change = |id: ObjectId| {
            let reader = catalog.relations.get(&id).filter(|reader| reader.has_job())?;
            let reason = catalog.displaced_column(reader).map(|_| HoldReason::RenamedColumn);
            let is_held = catalog.hold_of(id) == Some(HoldReason::RenamedColumn);
            (is_held != reason.is_some() && Rule::Holds.holds(&catalog)).then_some((id, reason))
        };
        self.set_holds(&Vec::from_iter(readers.into_iter().filter_map(change)));
    }

    /// A new captured table holds from the start, so that no reader can precede the hold.
    pub(crate) fn hold_new_table(&mut self, id: ObjectId) {
        let table = self.catalog.relations.get(&id).filter(|table| table.cdc_source().is_some());
        if let Some(spec) = table.and_then(|table| table.spec())
            && Rule::Holds.holds(&self.catalog)
        {
            let is_first = !spec.options.contains_key(REWRITE_OF);
            let reason = if is_first { HoldReason::FirstSnapshot } else { HoldReason::Copy };
            let hold = TableHold { reason: Some(reason), gaps: Vec::new() };
            Arc::make_mut(&mut self.catalog).holds.insert(id, hold);
        }
    }

    /// The readers of a rewritten table stay held until its reader has seen the swap.
    pub(crate) fn pass_on_hold(&mut self, old: ObjectId, new: ObjectId) {
        let Some(mut hold) = self.catalog.holds.get(&old).cloned() else { return };
        hold.reason = hold.reason.or(self.catalog.hold_of(new));
        Arc::make_mut(&mut self.catalog).holds.insert(new, hold);
    }
}
