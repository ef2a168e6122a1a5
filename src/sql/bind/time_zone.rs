//! A view or sink keeps the time zone that it was created in, as the option `timezone` in its
//! definition. Without one it is in UTC.

use super::Binder;
use crate::parse::{StatementTree, parse};
use eddyline_protocol::Relation;
use eddyline_types::{Error, Result, SqlState, time_zone};
use std::sync::Arc;

pub fn label(option: &str) -> Result<Option<Arc<str>>> {
    let unknown = || {
        Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("time zone \"{option}\" not recognized"),
        )
    };
    Ok(time_zone::label(&time_zone::setting(option).ok_or_else(unknown)?))
}

impl Binder<'_> {
    /// The statement's text, with the session's zone as an option if it needs one, and with a
    /// further option.
    pub fn text_with_options(&self, further: Option<(&str, &str)>) -> String {
        let mut text = self.parsed.text.clone();
        let place = match &self.parsed.tree {
            StatementTree::CreateView(view) => Some(view.options_at),
            StatementTree::Create(sink) => sink.options_at,
            _ => None,
        };
        let zone = self.zone.as_ref().filter(|_| self.parsed.tree.zone_option().is_none());
        let options =
            zone.map(|zone| ("timezone", zone.trim_start_matches(':'))).into_iter().chain(further);
        let options: Vec<String> = options
            .map(|(name, value)| format!("{name} = '{}'", value.replace('\'', "''")))
            .collect();
        if let Some(at) = place.filter(|_| !options.is_empty()) {
            let option = options.join(", ");
            let (skip, added) = if text[at..].starts_with('(') {
                (1, format!("{option}, "))
            } else if at == text.len() {
                (0, format!(" WITH ({option})"))
            } else {
                (0, format!("WITH ({option}) "))
            };
            text.insert_str(at + skip, &added);
        }
        text
    }

    pub(crate) fn zone_of(&self, view: &Relation) -> Result<Option<Arc<str>>> {
        if !view.definition.to_lowercase().contains("timezone") {
            return Ok(None);
        }
        parse(&view.definition)?
            .first()
            .and_then(|parsed| parsed.tree.zone_option())
            .map_or(Ok(None), label)
    }
}
