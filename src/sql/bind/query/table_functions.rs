//! Functions in FROM.

use super::from::scan;
use super::scope::FromItem;
use super::{OrderSource, QueryBinder, RowOrder, RowSet, plans, refuse};
use crate::bind::expr::{TypedExpr, call_syntax, constant, plain_arguments};
use crate::bind::names::folded;
use crate::bind::output;
use crate::parse::token_rewrites;
use arrow::datatypes::DataType;
use datafusion::catalog::{TableFunction, TableFunctionArgs};
use datafusion::datasource::provider_as_source;
use datafusion::logical_expr::{Expr, lit};
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::functions::resolve::unknown;
use eddyline_expr::registry;
use eddyline_protocol::function::FunctionReturns;
use eddyline_types::sql_types::is_composite;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, FunctionArg, ObjectName, TableAlias};

impl QueryBinder<'_> {
    pub(super) fn table_function(
        &mut self,
        written: &ObjectName,
        args: &[FunctionArg],
        numbered: bool,
        alias: Option<&TableAlias>,
    ) -> Result<FromItem> {
        let (name, call) =
            (self.binder.qualified(written)?.name, call_syntax(written.clone(), args.to_vec()));
        let is_builtin = self.binder.overloads(written, args.len()).is_empty();
        if is_builtin && matches!(name.as_str(), "tumble" | "hop" | "session") {
            refuse(&[(numbered, "WITH ORDINALITY on a time window")])?;
            return self.time_windows(&name, written, args)?.aliased(alias);
        }
        if is_builtin && name == "history" {
            refuse(&[(numbered, "WITH ORDINALITY on history()")])?;
            return self.history(written, args)?.aliased(alias);
        }
        if is_builtin && super::files::FILE_FUNCTIONS.contains(&name.as_str()) {
            refuse(&[(numbered, "WITH ORDINALITY on a function that reads files")])?;
            return self.read_files(&name, args, alias);
        }
        refuse(&[(is_builtin && name == "gap_fill", "GAP_FILL")])?;
        self.enter(&FromItem::one_row(), "functions in FROM");
        let (user_function, direct) = match is_builtin {
            true if numbered => (None, None),
            true => (None, self.provided_table(&name, &call)?),
            false => self.function_table(written, args, numbered)?,
        };
        let mut alias = alias.cloned();
        let mut rows = match direct {
            Some(rows) => rows,
            None => {
                let mut items = self.function_columns(&name, call, alias.as_mut())?;
                if let Some(FunctionReturns::Rows(columns)) =
                    user_function.as_ref().map(|function| &function.returns)
                    && let ([(declared, _)], [(name, _)]) = (&columns[..], &mut items[..])
                {
                    name.clone_from(declared);
                }
                if numbered {
                    items.push(("ordinality".into(), self.ordinality()?));
                }
                let mut order = RowOrder::default();
                let plan = self.apply_set_functions(plans::one_row(), &mut order)?;
                self.project(plan, items, order)?
            }
        };
        self.leave();
        // A scalar result is named after the alias, unless the function names it.
        let is_single = rows.columns.len() == 1 + usize::from(numbered);
        let is_json_value = name.contains("_array_elements");
        let is_scalar =
            is_single && (rows.columns[0].name == name || name == token_rewrites::ROWS_FROM);
        if is_scalar && (is_json_value || alias.is_some()) {
            rows.columns[0].name = alias
                .as_ref()
                .filter(|_| !is_json_value)
                .map_or("value".into(), |alias| folded(&alias.name));
        }
        let mut item =
            FromItem::named(rows, if name == token_rewrites::ROWS_FROM { "" } else { &name });
        item.scope.tables[0].is_scalar = is_scalar && !numbered;
        item.aliased(alias.as_ref())
    }

    /// The columns of a call. A column definition list is taken out of the alias.
    fn function_columns(
        &mut self,
        name: &str,
        call: ast::Function,
        alias: Option<&mut TableAlias>,
    ) -> Result<Vec<(String, TypedExpr)>> {
        let values = match name {
            "jsonb_to_record" | "json_to_record" | "jsonb_to_recordset" | "json_to_recordset" => {
                return self.json_record(
                    name,
                    &plain_arguments(&call)?,
                    alias.map(|alias| std::mem::take(&mut alias.columns)).unwrap_or_default(),
                );
            }
            token_rewrites::ROWS_FROM => plain_arguments(&call)?,
            _ => vec![ast::Expr::Function(call)],
        };
        let mut items = Vec::new();
        for written in &values {
            match self.expr(written)? {
                row if is_composite(&row.ty) => items.extend(self.fields(row)?),
                value => items.push((output::column_name(written), value.with_own_padding())),
            }
        }
        Ok(items)
    }

    fn json_record(
        &mut self,
        name: &str,
        args: &[ast::Expr],
        columns: Vec<ast::TableAliasColumnDef>,
    ) -> Result<Vec<(String, TypedExpr)>> {
        let [json] = args else { return Err(unknown(name, &vec![DataType::Null; args.len()])) };
        let json = self
            .expr(json)
            .and_then(|json| self.convert(json, &crate::bind::expr::json_type(name)))?;
        let object = if name.ends_with("set") {
            self.call(&name.replace("to_recordset", "array_elements"), vec![json])?
        } else {
            json
        };
        let missing = || {
            Error::user(
                SqlState::SYNTAX_ERROR,
                "a column definition list is required for functions returning \"record\"",
            )
        };
        let mut items = Vec::new();
        for ast::TableAliasColumnDef { name, data_type } in columns {
            let (name, to) = (folded(&name), data_type.ok_or_else(missing)?);
            let value = self.json_field(object.clone(), &self.binder.declared_type(&name, &to)?)?;
            items.push((name, self.cast(value, &to)?));
        }
        if items.is_empty() { Err(missing()) } else { Ok(items) }
    }

    /// A function that the batch engine scans as a table. A constant integer series then streams
    /// instead of building an array.
    fn provided_table(&mut self, name: &str, call: &ast::Function) -> Result<Option<RowSet>> {
        let function = self
            .binder
            .context
            .system
            .table_function(name)
            .or_else(|| registry::session_state().table_functions().get(name).cloned());
        let Some(function) = function.filter(|_| self.binder.may_read_catalog()) else {
            return Ok(None);
        };
        let written = plain_arguments(call)?;
        // Subqueries would be bound twice.
        if crate::parse::has_query(&written) {
            return Ok(None);
        }
        let (mut args, mut types) = (Vec::new(), Vec::new());
        for arg in &written {
            let value = self.expr(arg)?;
            types.push(value.ty.clone());
            let value =
                if value.ty.is_integer() { self.convert(value, &DataType::Int64)? } else { value };
            let Some(value) = constant(&value.expr)? else { return Ok(None) };
            args.push(lit(value));
        }
        if name != "generate_series" {
            return self.scan_function(&function, &args).map(Some);
        }
        let has_null = args.iter().any(|arg| arg.as_literal().is_some_and(|value| value.is_null()));
        if has_null
            || !types.iter().all(DataType::is_integer)
            || args.get(2) == Some(&lit(0i64))
            || !(1..=3).contains(&args.len())
        {
            return Ok(None);
        }
        let rows = self.scan_function(&function, &args)?;
        let value = self.convert(
            rows.columns[0].value(),
            if types.contains(&DataType::Int64) { &DataType::Int64 } else { &DataType::Int32 },
        )?;
        let key = self.inference.numbers_rows.then(|| {
            value.expr.clone().sort(args.get(2).is_none_or(|step| *step > lit(0i64)), false)
        });
        let order = RowOrder { keys: key.into_iter().collect(), source: OrderSource::Function };
        self.project(rows.plan, vec![(name.to_owned(), value)], order).map(Some)
    }

    fn scan_function(&mut self, function: &TableFunction, args: &[Expr]) -> Result<RowSet> {
        let provider = function.create_table_provider_with_args(TableFunctionArgs::new(
            args,
            registry::session_state(),
        ));
        scan(
            &self.fresh(function.name()).name,
            provider_as_source(provider.map_err(from_datafusion)?),
        )
    }
}
