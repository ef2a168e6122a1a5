//! `read_csv()`, `read_json()`, `read_parquet()`, `read_avro()` and `read_iceberg()`.

use super::from::scan;
use super::scope::FromItem;
use super::{QueryBinder, refuse};
use crate::bind::expr::{TypeDetail, constant};
use crate::bind::names::{folded, is_string};
use crate::bind::{connections, types};
use arrow::datatypes::DataType;
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::connector::ICEBERG;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, FunctionArg, FunctionArgExpr, TableAlias};

/// Each ends in the name of its encoding or connector.
pub(crate) const FILE_FUNCTIONS: [&str; 5] =
    ["read_csv", "read_json", "read_parquet", "read_avro", "read_iceberg"];

impl QueryBinder<'_> {
    /// The columns are those of the alias if it has types, else inferred.
    pub(super) fn read_files(
        &mut self,
        name: &str,
        args: &[FunctionArg],
        alias: Option<&TableAlias>,
    ) -> Result<FromItem> {
        if self.binder.for_view {
            let connector = if name.ends_with(ICEBERG) { ICEBERG } else { "file" };
            return Err(Error::unsupported(format!("{name}() is not supported in a view or sink"))
                .with_hint(format!(
                    "Use CREATE TABLE name (*) WITH (connector = '{connector}', path = '...')."
                )));
        }
        let mut spec = self.file_connector(name, args)?;
        let mut alias = alias.cloned();
        let listed = alias.iter_mut().flat_map(|alias| &mut alias.columns);
        let declared = listed.filter_map(|column| {
            Some(self.binder.declared_type(&folded(&column.name), &column.data_type.take()?))
        });
        spec.columns = declared.collect::<Result<_>>()?;
        let is_partial = alias
            .as_ref()
            .is_some_and(|alias| (1..alias.columns.len()).contains(&spec.columns.len()));
        refuse(&[(is_partial, "a column definition without a type")])?;
        let (system, mut columns) = (self.binder.context.system, spec.columns.clone());
        if columns.is_empty() {
            for (name, of) in system.file_columns(&spec)? {
                columns.push(self.binder.declared_type(&name, &types::parse_type(&of)?)?);
            }
        }
        let mut rows = scan(&self.fresh(name).name, system.file_rows(&spec, &columns)?)?;
        rows.columns
            .iter_mut()
            .zip(&columns)
            .for_each(|(column, definition)| column.flavor = TypeDetail::of(definition));
        FromItem::named(rows, name).aliased(alias.as_ref())
    }

    fn file_connector(&mut self, function: &str, args: &[FunctionArg]) -> Result<ConnectorSpec> {
        let usage = || {
            Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("{function}() takes a constant path, and then distinct options by name"),
            )
            .with_hint("For example: read_csv('/data/*.csv', delimiter => ';').")
        };
        let encode = function.trim_start_matches("read_").to_owned();
        let mut spec = ConnectorSpec {
            connector: "file".into(),
            format: "plain".into(),
            encode,
            ..ConnectorSpec::default()
        };
        if spec.encode == ICEBERG {
            spec.connector = std::mem::take(&mut spec.encode);
        }
        for arg in args {
            let (name, value) = match arg {
                FunctionArg::Unnamed(value) => ("path".to_owned(), value),
                FunctionArg::Named { name, arg, .. } if !is_string(name) => (folded(name), arg),
                FunctionArg::Named { .. } | FunctionArg::ExprNamed { .. } => return Err(usage()),
            };
            let FunctionArgExpr::Expr(value) = value else { return Err(usage()) };
            if matches!(value, ast::Expr::BinaryOp { op: ast::BinaryOperator::Eq, .. }) {
                return Err(usage());
            }
            if spec.has_snapshots() && name == "as_of" {
                spec.options.extend([self.snapshot_option(value)?]);
                continue;
            }
            if spec.has_snapshots()
                && !["path", "snapshot_id", "metadata_table"].contains(&name.as_str())
            {
                return Err(usage().with_hint(
                    "Its options are snapshot_id, as_of and metadata_table. For a REST catalog, \
                     use CREATE SOURCE.",
                ));
            }
            let value = constant(&self.detached(value, "functions in FROM")?.expr)?
                .and_then(|value| value.cast_to(&DataType::Utf8).ok());
            let value = value.as_ref().and_then(|value| value.try_as_str()?).ok_or_else(usage)?;
            let options = if spec.has_snapshots() || name == "path" || name.starts_with("max_") {
                &mut spec.options
            } else {
                &mut spec.encode_options
            };
            if options.insert(name, value.to_owned()).is_some() {
                return Err(usage());
            }
        }
        [&spec.options, &spec.encode_options]
            .into_iter()
            .try_for_each(|given| connections::check_secrets(self.binder, given))?;
        if spec.options.contains_key("path") { Ok(spec) } else { Err(usage()) }
    }
}
