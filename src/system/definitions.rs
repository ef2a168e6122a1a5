//! The functions that give names and definitions of objects, as a session's search path needs them.

use super::functions::{fallible, number, string};
use super::table::{int, text};
use super::{SessionFunctionContext, SystemTableContext, keys, postgres};
use arrow::datatypes::DataType;
use datafusion::logical_expr::ScalarUDF;
use datafusion::scalar::ScalarValue;
use eddyline_protocol::{Catalog, Relation};

/// Gives the names in stored SQL of a relation their own schemas, unless a search path finds them.
pub type QualifyNames = fn(&str, &Catalog, Option<&Relation>, &[String]) -> String;

/// Prints an expression of a relation as PostgreSQL does, plainly or in the pretty form. `None`: it
/// is shown as it was written.
pub type Deparse = fn(&str, &Catalog, &Relation, bool) -> Option<String>;

/// A call whose first argument is an object id.
struct DefinitionLookup<'a> {
    catalog: &'a Catalog,
    path: &'a [String],
    qualify: QualifyNames,
    deparse: Deparse,
    arguments: &'a [ScalarValue],
}

impl DefinitionLookup<'_> {
    fn number(&self, at: usize) -> Option<i32> {
        Some(number(self.arguments.get(at))? as i32)
    }

    fn qualified(&self, sql: &str, of: Option<&Relation>) -> String {
        (self.qualify)(sql, self.catalog, of, self.path)
    }

    fn relation(&self, at: usize) -> Option<&Relation> {
        let id = self.number(at).or_else(|| {
            super::functions::class_of(self.catalog, &string(self.arguments.get(at))?, self.path)
        });
        postgres::relation_of(self.catalog, id?).map(AsRef::as_ref)
    }

    fn is_true(&self, at: usize) -> bool {
        self.arguments.get(at) == Some(&true.into())
    }

    fn view(&self) -> Option<String> {
        let view = self.relation(0)?;
        Some(format!("{};", self.qualified(view.query()?, Some(view))))
    }

    fn expression(&self) -> Option<String> {
        let (written, of) = (string(self.arguments.first())?, self.relation(1));
        let printed = of.and_then(|of| (self.deparse)(&written, self.catalog, of, self.is_true(2)));
        Some(self.qualified(&printed.unwrap_or(written), of))
    }

    /// The whole definition, or one column's.
    fn index(&self) -> Option<String> {
        let shown = keys::index_of(self.catalog, self.number(0)?)?.deparsed(
            self.catalog,
            self.deparse,
            self.is_true(2),
        );
        let sql = match self.number(1).unwrap_or(0) {
            0 => shown.definition(),
            column => shown
                .parts()
                .get(column as usize - 1)
                .map(|part| part.sql(shown.table))
                .unwrap_or_default(),
        };
        Some(self.qualified(&sql, Some(shown.table)))
    }

    fn constraint(&self) -> Option<String> {
        let oid = self.number(0)?;
        let print =
            |check: &eddyline_protocol::constraint::CheckConstraint, of: &Relation| match (self
                .deparse)(
                &check.condition.sql,
                self.catalog,
                of,
                self.is_true(1),
            ) {
                Some(condition) => format!(
                    "CHECK ({condition}){}",
                    if check.is_unvalidated { " NOT VALID" } else { "" }
                ),
                None => check.definition(self.is_true(1)),
            };
        if let Some((_, domain, check)) =
            super::domains::checks(self.catalog).find(|(own, ..)| *own == oid)
        {
            return Some(self.qualified(&print(check, domain), Some(domain)));
        }
        let shown = keys::all_constraints(self.catalog).find(|shown| shown.oid == oid)?;
        Some(self.qualified(&shown.definition(print, self.path), Some(shown.table)))
    }

    fn class_name(&self) -> Option<String> {
        let oid = self.number(0)?;
        Some(
            postgres::name_of(self.catalog, oid, self.path)
                .unwrap_or_else(|| if oid == 0 { "-".into() } else { oid.to_string() }),
        )
    }

    fn description(&self) -> Option<String> {
        let oid = self.number(0)?;
        let of_constraint = || {
            keys::all_constraints(self.catalog)
                .find(|shown| shown.oid == oid)?
                .comment(self.catalog)
        };
        match string(self.arguments.get(1)).as_deref() {
            Some("pg_constraint") => of_constraint().cloned(),
            _ => self
                .catalog
                .comments
                .get(&(postgres::relation_of(self.catalog, oid)?.id, None))
                .cloned(),
        }
    }

    fn column_description(&self) -> Option<String> {
        let relation = self.relation(0)?;
        let column = self.number(1)?.checked_sub(1).and_then(|at| usize::try_from(at).ok());
        let column = column.map_or(Some(None), |at| {
            postgres::shown(relation).nth(at).map(|(_, column)| Some(column.name.clone()))
        })?;
        self.catalog.comments.get(&(relation.id, column)).cloned()
    }
}

pub(super) fn functions(
    facts: &SessionFunctionContext<'_>,
    ctx: &SystemTableContext,
) -> Vec<ScalarUDF> {
    type Answer = fn(&DefinitionLookup<'_>) -> Option<ScalarValue>;
    let texts: [(&str, Answer); 8] = [
        ("pg_get_viewdef", |call| call.view().map(text)),
        ("pg_get_expr", |call| call.expression().map(text)),
        ("pg_get_indexdef", |call| call.index().map(text)),
        ("pg_get_constraintdef", |call| call.constraint().map(text)),
        ("eddy_regclass", |call| call.class_name().map(text)),
        ("obj_description", |call| call.description().map(text)),
        ("col_description", |call| call.column_description().map(text)),
        ("format_type", |call| {
            let (oid, modifier) = (number(call.arguments.first())?, number(call.arguments.get(1)));
            let own = super::types::name(call.catalog, call.number(0)?, call.number(1), call.path);
            Some(text(own.unwrap_or_else(|| super::format_type::format_type(oid, modifier))))
        }),
    ];
    let function = |name: &str, data_type: DataType, answer: Answer| {
        let (view, path, qualify) = (ctx.view.clone(), facts.search_path.to_vec(), facts.qualify);
        let deparse = ctx.deparse;
        fallible(name, data_type, move |arguments| {
            Ok(answer(&DefinitionLookup {
                catalog: &view.catalog(),
                path: &path,
                qualify,
                deparse,
                arguments,
            }))
        })
    };
    let type_oid = function("to_regtype", DataType::Int32, |call| {
        super::types::oid(call.catalog, &string(call.arguments.first())?, call.path).map(int)
    });
    let is_visible = function("pg_type_is_visible", DataType::Boolean, |call| {
        Some(
            super::types::with_oid(call.catalog, call.number(0)?)
                .is_none_or(|of| call.path.contains(&of.schema_name))
                .into(),
        )
    });
    texts
        .into_iter()
        .map(|(name, answer)| function(name, DataType::Utf8, answer))
        .chain([type_oid, is_visible])
        .collect()
}
