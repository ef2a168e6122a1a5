//! Casts from text to dates under a `DateStyle` whose order is not MDY. Stored definitions are
//! always read as MDY.

use super::coercion::{folded, leaf};
use super::value::internal;
use super::{TypedExpr, null};
use crate::bind::Binder;
use crate::bind::query::QueryBinder;
use crate::parse::StatementTree;
use arrow::datatypes::DataType;
use datafusion::logical_expr::lit;
use eddyline_types::date_style::{DateOrder, DateStyle};
use eddyline_types::sql_types::is_text;
use eddyline_types::value_parse::parse_column;
use eddyline_types::{Error, Result, SqlState};

fn has_dates(of: &DataType) -> bool {
    match leaf(of) {
        DataType::Struct(fields) => fields.iter().any(|field| has_dates(field.data_type())),
        other => matches!(other, DataType::Date32 | DataType::Timestamp(..)),
    }
}

impl Binder<'_> {
    pub(crate) fn date_style(&self) -> DateStyle {
        self.context
            .settings
            .get("datestyle")
            .map(|setting| DateStyle::of(setting))
            .unwrap_or_default()
    }

    fn stores_its_text(&self) -> bool {
        match &self.parsed.tree {
            StatementTree::Create(tree) => tree.query.is_none() || self.for_view,
            other => matches!(other, StatementTree::CreateView(_) | StatementTree::Object(_)),
        }
    }
}

impl QueryBinder<'_> {
    /// `None` if the ordinary cast applies.
    pub(super) fn cast_in_date_style(
        &self,
        value: &TypedExpr,
        to: &DataType,
    ) -> Result<Option<TypedExpr>> {
        let binder = self.binder;
        if !is_text(leaf(&value.ty))
            || !has_dates(to)
            || binder.viewing.is_some()
            || binder.date_style().order == DateOrder::Mdy
        {
            return Ok(None);
        }
        let style = binder.date_style();
        if let Some(text) = value
            .text()
            .filter(|text| binder.stores_its_text() && binder.parsed.text.contains(text))
        {
            let [own, stored] = [style.order, DateOrder::Mdy]
                .map(|order| order.scope(|| parse_column(to, &[Some(text)])).ok());
            let message =
                format!("\"{text}\" depends on DateStyle, and cannot be part of a definition");
            return if own == stored {
                Ok(None)
            } else {
                Err(Error::user(SqlState::INVALID_DATETIME, message)
                    .with_hint("Write the year first, as in 2024-12-31."))
            };
        }
        if binder.for_view || self.inference.is_of_column {
            return Ok(None);
        }
        let args = vec![
            null(to)?,
            value.expr.clone(),
            lit(style.to_string()),
            lit(binder.zone.as_deref().unwrap_or("UTC")),
        ];
        folded(TypedExpr::new(internal("eddy_cast_in_style", args), to.clone())).map(Some)
    }
}
