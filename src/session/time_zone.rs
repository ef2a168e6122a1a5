//! Applies the session time zone to parameters and results. Internally every `timestamptz` is
//! labelled UTC.

use crate::outcome::StatementOutcome;
use crate::session::Session;
use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{DataType, Field, Schema};
use eddyline_expr::assignment::assign;
use eddyline_types::{Result, time_zone};
use futures::StreamExt;
use std::borrow::Cow;
use std::sync::Arc;

impl Session {
    /// The type as which a client's text is parsed and printed.
    pub fn client_type(&self, data_type: &DataType) -> DataType {
        let may_have_zone =
            matches!(data_type, DataType::Timestamp(_, Some(_))) || data_type.is_nested();
        let zone =
            may_have_zone.then(|| time_zone::label(self.variables.get("timezone")?)).flatten();
        zone.map_or_else(|| data_type.clone(), |zone| time_zone::labelled(data_type, &zone))
    }

    pub(crate) fn for_client(&self, mut outcome: StatementOutcome) -> StatementOutcome {
        let differs = |schema: &&Arc<Schema>| {
            schema
                .fields()
                .iter()
                .any(|field| self.client_type(field.data_type()) != *field.data_type())
        };
        let Some(schema) = outcome.schema.as_ref().filter(differs) else { return outcome };
        let fields = schema
            .fields()
            .iter()
            .map(|field| Field::clone(field).with_data_type(self.client_type(field.data_type())));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        outcome.schema = Some(schema.clone());
        let relabel = move |batch: RecordBatch| {
            let columns = batch
                .columns()
                .iter()
                .zip(schema.fields())
                .map(|(column, field)| assign(column, field.data_type()));
            Ok(RecordBatch::try_new(schema.clone(), columns.collect::<Result<_>>()?)?)
        };
        outcome.rows = outcome.rows.map(move |batch| batch.and_then(&relabel)).boxed();
        outcome
    }
}

/// Parameters that were parsed as [`Session::client_type`], in the statement's own types.
pub(crate) fn from_client<'p>(
    parameters: &'p [ArrayRef],
    types: &[DataType],
) -> Result<Cow<'p, [ArrayRef]>> {
    if parameters.len() != types.len() || parameters.iter().map(|value| value.data_type()).eq(types)
    {
        return Ok(Cow::Borrowed(parameters));
    }
    parameters.iter().zip(types).map(|(value, to)| assign(value, to)).collect()
}
