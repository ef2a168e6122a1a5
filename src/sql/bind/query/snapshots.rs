//! Older snapshots and metadata tables of a source that is an Iceberg table.

use super::QueryBinder;
use super::from::scan;
use super::scope::FromItem;
use crate::bind::column_values;
use crate::bind::names::QualifiedName;
use arrow::array::AsArray;
use arrow::datatypes::{DataType, Int64Type};
use datafusion::logical_expr::Volatility;
use eddyline_protocol::{Relation, RelationKind};
use eddyline_types::{Error, Result};
use sqlparser::ast::{self, ObjectName};

impl QueryBinder<'_> {
    /// A copy of the relation, to which a query adds its options.
    fn snapshot_source(&self, name: &QualifiedName) -> Result<Option<Relation>> {
        let found = self.binder.find(name).filter(|found| {
            !self.binder.for_view && found.spec().is_some_and(|spec| spec.has_snapshots())
        });
        let found = found.filter(|found| found.kind() != RelationKind::Sink);
        found.map(|source| self.binder.read(source).map(|()| Relation::clone(source))).transpose()
    }

    /// `"source$snapshots"` and `"source$files"`.
    pub(super) fn metadata_table(&mut self, name: &QualifiedName) -> Result<Option<FromItem>> {
        let system = self.binder.context.system;
        let Some((source, table)) = name.name.rsplit_once('$') else { return Ok(None) };
        let Some(columns) = system.metadata_columns(table) else { return Ok(None) };
        let Some(mut source) = self.snapshot_source(&QualifiedName {
            schema: name.schema.clone(),
            name: source.to_owned(),
        })?
        else {
            return Ok(None);
        };
        let Some(spec) = source.spec_mut() else { return Ok(None) };
        spec.columns = columns;
        spec.options.insert("metadata_table".into(), table.to_owned());
        Ok(Some(FromItem::named(
            scan(&self.fresh(table).name, system.source(&source)?)?,
            &name.name,
        )))
    }

    /// `source FOR SYSTEM_TIME AS OF`; `None` for other relations.
    pub(super) fn older_snapshot(
        &mut self,
        written: &ObjectName,
        version: Option<&ast::TableVersion>,
    ) -> Result<Option<FromItem>> {
        let Some(ast::TableVersion::ForSystemTimeAsOf(moment)) = version else { return Ok(None) };
        let name = self.binder.qualified(written)?;
        let Some(mut source) =
            self.snapshot_source(&name)?.filter(|source| source.kind() == RelationKind::Source)
        else {
            return Ok(None);
        };
        if name.schema.is_none() && self.common_table(&name.name)?.is_some() {
            return Ok(None);
        }
        let Some(spec) = source.spec_mut() else { return Ok(None) };
        spec.options.extend([self.snapshot_option(moment)?]);
        Ok(Some(FromItem::named(self.messages(&source)?, &name.name)))
    }

    /// An integer is a snapshot's ID. A timestamp, or an interval before now, becomes Unix
    /// milliseconds.
    pub(super) fn snapshot_option(&mut self, written: &ast::Expr) -> Result<(String, String)> {
        let moment = self.moment(written)?;
        let value = column_values::evaluate_once(&moment.expr, Volatility::Stable)
            .and_then(|value| arrow::compute::cast(&value, &DataType::Int64).ok());
        let value = value.and_then(|value| value.as_primitive::<Int64Type>().iter().next()?);
        let value = value.ok_or_else(|| {
            Error::unsupported("a snapshot is named by a constant ID, timestamp or interval")
        })?;
        let (name, value) = if moment.ty.is_temporal() {
            ("as_of", value.div_euclid(1000))
        } else {
            ("snapshot_id", value)
        };
        Ok((name.to_owned(), value.to_string()))
    }
}
