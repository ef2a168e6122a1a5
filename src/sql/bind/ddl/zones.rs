//! A view or sink keeps the time zone that it was created in, as the option `timezone` in its definition. Without one it is in UTC.

use crate::bind::Binder;
use crate::parse::{Tree, parse};
use eddyline_protocol::Relation;
use eddyline_types::{Error, Result, SqlState, time_zone};
use std::sync::Arc;

pub(super) fn label(option: &str) -> Result<Option<Arc<str>>> {
    let unknown = || Error::user(SqlState::INVALID_PARAMETER_VALUE, format!("time zone \"{option}\" not recognized"));
    Ok(time_zone::label(&time_zone::setting(option).ok_or_else(unknown)?))
}

impl Binder<'_> {
    /// The statement's text, with the session's zone as an option if it needs one.
    pub(super) fn text_with_zone(&self) -> String {
        let mut text = self.parsed.text.clone();
        let place = match &self.parsed.tree {
            Tree::CreateView(view) => Some(view.options_at),
            Tree::Create(sink) => sink.options_at,
            _ => None,
        };
        if let (Some(zone), Some(at), None) = (&self.zone, place, self.parsed.tree.zone_option()) {
            let option = format!("timezone = '{}'", zone.trim_start_matches(':').replace('\'', "''"));
            let (skip, added) = if text[at..].starts_with('(') { (1, format!("{option}, ")) } else { (0, format!("WITH ({option}) ")) };
            text.insert_str(at + skip, &added);
        }
        text
    }

    pub(crate) fn zone_of(&self, view: &Relation) -> Result<Option<Arc<str>>> {
        if !view.definition.to_lowercase().contains("timezone") {
            return Ok(None);
        }
        parse(&view.definition)?.first().and_then(|parsed| parsed.tree.zone_option()).map_or(Ok(None), label)
    }
}
