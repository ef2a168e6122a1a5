//! Calls of text search functions, which take a configuration from their first argument or from the
//! session.

use super::TypedExpr;
use super::coercion::folded;
use crate::bind::query::QueryBinder;
use arrow::datatypes::DataType;
use eddyline_expr::text_search::{DEFAULT_CONFIG, TextSearchConfig};
use eddyline_types::sql_types::is_text;
use eddyline_types::text_search::TextSearchType;
use eddyline_types::{Error, Result, SqlState};

fn is_query(value: &TypedExpr) -> bool {
    TextSearchType::of(&value.ty) == Some(TextSearchType::Query)
}

impl QueryBinder<'_> {
    /// A cast to `regconfig`. A constant gets one spelling, so that a query's expression equals
    /// that of an index.
    pub(super) fn text_search_config(&mut self, name: TypedExpr) -> Result<TypedExpr> {
        let name = self.convert(name, &DataType::Utf8)?;
        self.registered("eddy_ts_config", vec![name]).and_then(folded)
    }

    fn default_config(&self) -> Result<TypedExpr> {
        let setting = self.binder.context.settings.get("default_text_search_config");
        let name = setting.map_or(Ok(DEFAULT_CONFIG), |name| {
            TextSearchConfig::named(name).map(|config| config.name)
        })?;
        // A definition is bound again later, in other sessions.
        if self.binder.for_view && name != DEFAULT_CONFIG {
            return Err(Error::user(
                SqlState::INVALID_OBJECT_DEFINITION,
                "a stored definition cannot use default_text_search_config",
            )
            .with_hint(format!("Pass '{name}' as the first argument, or reset the setting.")));
        }
        Ok(TypedExpr::literal(name))
    }

    /// Completes the arguments of a call. Returns its value if that needs no function.
    pub(super) fn text_search_call(
        &mut self,
        name: &str,
        args: &mut Vec<TypedExpr>,
    ) -> Result<Option<TypedExpr>> {
        let has_config = match (name, args.as_slice()) {
            ("get_current_ts_config", []) => return self.default_config().map(Some),
            (
                "to_tsvector"
                | "to_tsquery"
                | "plainto_tsquery"
                | "phraseto_tsquery"
                | "websearch_to_tsquery",
                [_, rest @ ..],
            ) => !rest.is_empty(),
            ("ts_headline", [_, second, rest @ ..]) => !rest.is_empty() && !is_query(second),
            ("@@", [left, right]) if is_query(right) && left.is_untyped() || is_text(&left.ty) => {
                args[0] = self.call("to_tsvector", vec![args[0].clone()])?;
                if args[1].is_untyped() || is_text(&args[1].ty) {
                    args[1] = self.call("plainto_tsquery", vec![args[1].clone()])?;
                }
                return Ok(None);
            }
            _ => return Ok(None),
        };
        if !has_config {
            args.insert(0, self.default_config()?);
        } else if args[0].is_untyped() || args[0].text().is_some() {
            args[0] = self.text_search_config(args[0].clone())?;
        }
        Ok(None)
    }
}
