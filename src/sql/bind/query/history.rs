//! `history(relation)` in FROM.

use super::from::scan;
use super::scope::FromItem;
use super::{QueryBinder, refuse, unsupported};
use crate::bind::expr::{TypeDetail, call_syntax, plain_arguments};
use arrow::datatypes::{DataType, Schema};
use eddyline_expr::bound::RelationSource;
use eddyline_expr::functions::resolve::unknown;
use eddyline_protocol::RelationKind;
use eddyline_protocol::plan::HistoryNode;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, FunctionArg, ObjectName};
use std::sync::Arc;

impl QueryBinder<'_> {
    pub(super) fn history(
        &mut self,
        written: &ObjectName,
        args: &[FunctionArg],
    ) -> Result<FromItem> {
        let name: ObjectName =
            match plain_arguments(&call_syntax(written.clone(), args.to_vec()))?.as_slice() {
                [ast::Expr::Identifier(name)] => vec![name.clone()].into(),
                [ast::Expr::CompoundIdentifier(parts)] => parts.clone().into(),
                other => {
                    return Err(unknown("history", &vec![DataType::Null; other.len()])
                        .with_hint("Use history(table_or_view)."));
                }
            };
        if !self.binder.for_view {
            let hint = "History is recorded from the moment that a view asks for it: CREATE \
                        MATERIALIZED VIEW h AS SELECT * FROM history(...).";
            return Err(
                unsupported("history() outside a materialized view or sink").with_hint(hint)
            );
        }
        let relation = self.binder.relation(&name)?;
        self.binder.read(&relation)?;
        if !matches!(relation.kind(), RelationKind::Table | RelationKind::MaterializedView) {
            return Err(Error::user(
                SqlState::WRONG_OBJECT_TYPE,
                format!("\"{}\" is not a table or materialized view", relation.name),
            ));
        }
        refuse(&[(
            relation.time.retention_seconds.is_some(),
            "history() of a table with a retention period",
        )])?;
        let period = HistoryNode::period_fields();
        if let Some(column) = relation
            .columns
            .iter()
            .find(|column| period.iter().any(|field| *field.name() == column.name))
        {
            return Err(Error::user(
                SqlState::DUPLICATE_COLUMN,
                format!("\"{}\" already has a column \"{}\"", relation.name, column.name),
            ));
        }
        let fields: Vec<_> = relation
            .schema()
            .fields()
            .iter()
            .map(|field| field.as_ref().clone())
            .chain(period)
            .collect();
        let source = RelationSource {
            is_history: true,
            ..RelationSource::new(relation.id, Arc::new(Schema::new(fields)))
        };
        let mut rows = scan(&self.fresh(&relation.name).name, Arc::new(source))?;
        rows.columns
            .iter_mut()
            .zip(&relation.columns)
            .for_each(|(column, definition)| column.flavor = TypeDetail::of(definition));
        rows.columns = [
            &self.bound_columns(&relation, &rows.columns),
            &rows.columns[relation.columns.len()..],
        ]
        .concat();
        self.note_mention(&name, &relation);
        Ok(FromItem::named(rows, &self.binder.qualified(&name)?.name))
    }
}
