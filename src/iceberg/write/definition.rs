//! The table that a sink's columns and options describe, and how an existing table must change to
//! take its rows.

use crate::format::partition::{FIRST_FIELD_ID, PartitionField, PartitionSpec, PartitionTransform};
use crate::format::schema::{IcebergSchema, position_by_name};
use crate::{IcebergTable, IcebergType, NestedField, TableMetadata, invalid};
use arrow::datatypes::{DataType, TimeUnit};
use eddyline_protocol::ColumnDef;
use eddyline_types::conversion::is_exported_as_text;
use eddyline_types::sql_types::{NUMERIC, UUID};
use eddyline_types::{Error, Result, SqlState, map};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// For a `numeric` without a precision, or with more than Iceberg's 38 digits.
const WIDEST_DECIMAL: IcebergType = IcebergType::Decimal(38, 10);

/// What a sink says about its table.
#[derive(Clone)]
pub struct TableDeclaration {
    pub columns: Vec<ColumnDef>,
    /// Empty unless the sink upserts.
    pub key: Vec<usize>,
    /// Such as `day(ts), bucket(16, id)`.
    pub partition_by: Option<String>,
    pub format_version: Option<u8>,
    pub location: Option<String>,
    /// Of a new table.
    pub properties: BTreeMap<String, String>,
    /// Columns that the table lacks are added.
    pub may_add_columns: bool,
    /// Columns that are narrower in the table are widened.
    pub may_widen: bool,
    /// The first commit replaces all rows.
    pub overwrites: bool,
    /// An append-only sink repeats the rows of its predecessor, which had so many of its columns.
    /// Its first commit replaces those rows.
    pub repeated_columns: usize,
    /// What the sink has in common with the predecessors whose rows it repeats. Only one of them
    /// overwrites.
    pub first_sink: Option<String>,
    pub binding: FieldBinding,
}

/// Which field of the table each column of a sink is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FieldBinding {
    /// The one that has its name.
    Name,
    /// Also one that had its name: the sink has written without storing the IDs.
    AnyName,
    Ids(BTreeMap<String, i32>),
}

/// The table property with a sink's [`FieldBinding::Ids`].
pub(super) fn binding_property(sink: &str) -> String {
    format!("{sink}.fields")
}

/// Its fields have no IDs yet.
pub(super) fn iceberg_type(of: &DataType) -> IcebergType {
    use IcebergType as T;
    let field = |name: &str, of: &DataType| NestedField::optional(0, name, iceberg_type(of));
    if let Some([key, value]) = map::parts(of) {
        return T::Map(Box::new([
            NestedField { required: true, ..field("key", key) },
            field("value", value),
        ]));
    }
    match of {
        _ if is_exported_as_text(of) => T::String,
        DataType::Boolean => T::Boolean,
        DataType::Int16 | DataType::Int32 => T::Int,
        _ if of.is_integer() => T::Long,
        DataType::Float32 => T::Float,
        DataType::Float64 => T::Double,
        // The Parquet library would store one digit in 64 bits, against the specification.
        DataType::Decimal128(precision, scale @ 0..=38) => {
            T::Decimal(*precision.max(&scale.cast_unsigned()).max(&2), *scale)
        }
        _ if *of == NUMERIC || of.is_numeric() => WIDEST_DECIMAL,
        DataType::Date32 => T::Date,
        DataType::Time64(_) => T::Time,
        DataType::Timestamp(_, zone) => T::Timestamp(TimeUnit::Microsecond, zone.is_some()),
        _ if *of == UUID => T::Uuid,
        DataType::Binary => T::Binary,
        DataType::List(item) | DataType::LargeList(item) => {
            T::List(Box::new([field("element", item.data_type())]))
        }
        DataType::Struct(parts) if !parts.is_empty() => {
            T::Struct(parts.iter().map(|part| field(part.name(), part.data_type())).collect())
        }
        _ => T::String,
    }
}

fn assign_ids(fields: &mut [NestedField], last: &mut i32) {
    for field in fields.iter_mut().filter(|field| field.id == 0) {
        *last += 1;
        field.id = *last;
    }
    fields.iter_mut().for_each(|field| assign_ids(field.of.children_mut(), last));
}

fn mismatch(message: String) -> Error {
    Error::user(SqlState::DATATYPE_MISMATCH, message)
}

impl TableMetadata {
    /// The last of the sinks with this prefix in their names that have committed to the table.
    pub fn newest_sink(&self, prefix: &str) -> Option<&String> {
        self.properties.keys().rfind(|name| name.starts_with(prefix) && !name.contains('.'))
    }
}

impl TableDeclaration {
    fn fields(&self) -> Vec<NestedField> {
        self.columns
            .iter()
            .map(|column| {
                NestedField::optional(0, &column.name, iceberg_type(&column.ty.data_type))
            })
            .collect()
    }

    /// Takes up what a sink has stored in the table.
    pub(super) fn bind(&mut self, table: &TableMetadata, sink: &str) -> Result<()> {
        let name = binding_property(sink);
        if let Some(text) = table.properties.get(&name) {
            let ids = serde_json::from_str(text);
            let ids =
                ids.map_err(|error| crate::malformed(format_args!("property {name}: {error}")))?;
            self.binding = FieldBinding::Ids(ids);
        } else if table.properties.contains_key(sink) {
            self.binding = FieldBinding::AnyName;
        }
        Ok(())
    }

    /// The same for the newest sink whose name has this prefix.
    pub fn bind_any(&mut self, table: &TableMetadata, prefix: &str) -> Result<()> {
        table.newest_sink(prefix).map_or(Ok(()), |sink| self.bind(table, sink))
    }

    fn target<'a>(&self, table: &'a TableMetadata, name: &str) -> Option<&'a NestedField> {
        let fields = table.columns(None);
        match &self.binding {
            FieldBinding::Ids(ids) if ids.contains_key(name) => {
                fields.iter().find(|field| field.id == ids[name])
            }
            FieldBinding::AnyName => table.column(name, None).ok(),
            FieldBinding::Name | FieldBinding::Ids(_) => {
                Some(&fields[position_by_name(fields, name)?])
            }
        }
    }

    /// The field of each column.
    pub fn targets(&self, table: &TableMetadata) -> Result<Vec<NestedField>> {
        let target = |column: &ColumnDef| {
            self.target(table, &column.name).cloned().ok_or_else(|| {
                let message = format!("the Iceberg table has no column \"{}\"", column.name);
                Error::user(SqlState::UNDEFINED_COLUMN, message)
                    .with_detail("It was dropped. A later column of its name is another one.")
            })
        };
        self.columns.iter().map(target).collect()
    }

    /// Checks what needs no table.
    pub fn validate(&self) -> Result<()> {
        self.create_request().map(drop)
    }

    /// The body of the REST protocol's request, and the highest field ID.
    pub(crate) fn create_request(&self) -> Result<(Value, i32)> {
        let (mut fields, mut last_id) = (self.fields(), 0);
        assign_ids(&mut fields, &mut last_id);
        let can_identify = |at: &usize| {
            !self.columns[*at].nullable
                && !self.columns[*at].ty.data_type.is_floating()
                && fields[*at].of.children().is_empty()
        };
        let key = if self.key.iter().all(can_identify) { self.key.as_slice() } else { &[] };
        key.iter().for_each(|at| fields[*at].required = true);
        let spec = PartitionSpec { spec_id: 0, fields: self.partition_fields(&fields)? };
        let schema = IcebergSchema {
            schema_id: 0,
            identifier_field_ids: Some(key.iter().map(|at| fields[*at].id).collect()),
            fields,
        };
        let mut request = json!({"schema": schema.to_json(), "partition-spec": spec, "stage-create": false, "properties": self.properties});
        request["properties"]["format-version"] =
            self.format_version.unwrap_or(2).to_string().into();
        self.location.iter().for_each(|location| request["location"] = json!(location));
        Ok((request, last_id))
    }

    fn partition_fields(&self, columns: &[NestedField]) -> Result<Vec<PartitionField>> {
        let mut is_inside = false;
        let items = self.partition_by.as_deref().unwrap_or_default().split(|character| {
            is_inside = character == '(' || is_inside && character != ')';
            character == ',' && !is_inside
        });
        let mut fields: Vec<PartitionField> = Vec::new();
        for (item, field_id) in
            items.map(str::trim).filter(|item| !item.is_empty()).zip(FIRST_FIELD_ID..)
        {
            let wrong = |why: &str| {
                invalid(format!("\"{item}\" in option \"partition_by\" {why}")).with_hint(
                    "Use c, year(c), month(c), day(c), hour(c), bucket(n, c) or truncate(n, c).",
                )
            };
            let (function, arguments) = item
                .strip_suffix(')')
                .and_then(|call| call.split_once('('))
                .unwrap_or(("identity", item));
            let function = function.trim().to_lowercase().trim_end_matches('s').to_owned();
            let (transform, column) =
                match arguments.split_once(',').map(|(a, b)| (a.trim(), b.trim())) {
                    Some((number, column) | (column, number)) if number.parse::<i32>().is_ok() => {
                        (format!("{function}[{number}]"), column)
                    }
                    _ => (function.clone(), arguments.trim()),
                };
            let source = &columns[position_by_name(columns, column.trim_matches('"'))
                .ok_or_else(|| wrong("names no column"))?];
            let mut name = if function == "identity" {
                source.name.clone()
            } else {
                format!("{}_{function}", source.name)
            };
            while function != "identity" && position_by_name(columns, &name).is_some() {
                name.push('_');
            }
            let field = PartitionField { name, transform, source_id: source.id, field_id };
            field
                .transform()
                .result_type(&source.of)
                .ok_or_else(|| wrong(&format!("is not a transform of type {}", source.of)))?;
            if let (PartitionTransform::Truncate(width), IcebergType::Decimal(precision, _)) =
                (field.transform(), &source.of)
                && i128::from(width) > 10i128.pow((*precision).into())
            {
                return Err(wrong("is wider than its column"));
            }
            let is_time = |field: &PartitionField| {
                ["year", "month", "day", "hour"].contains(&field.transform.as_str())
            };
            if fields.iter().any(|other| {
                other.name == field.name
                    || other.source_id == source.id && is_time(other) && is_time(&field)
            }) {
                return Err(wrong("is redundant"));
            }
            fields.push(field);
        }
        Ok(fields)
    }

    /// Checks that a table takes the sink's rows. Returns warnings of options that differ from it.
    pub fn check(&self, table: &IcebergTable) -> Result<Vec<String>> {
        table.check_writable()?;
        let table = &table.metadata;
        self.schema_updates(table)?;
        let shape = |fields: &[PartitionField]| {
            Vec::from_iter(
                fields
                    .iter()
                    .map(|field| (field.source_id, field.transform()))
                    .filter(|(_, of)| *of != PartitionTransform::Void),
            )
        };
        let existing = shape(&table.spec(table.default_spec_id)?.fields);
        let differences = [
            (
                "partition_by",
                self.partition_by.is_some()
                    && !self
                        .partition_fields(table.columns(None))
                        .is_ok_and(|own| shape(&own) == existing),
            ),
            (
                "format_version",
                self.format_version.is_some_and(|version| version != table.format_version),
            ),
            (
                "table.location",
                self.location
                    .as_ref()
                    .is_some_and(|location| location.trim_end_matches('/') != table.location),
            ),
        ];
        let has_rows =
            table.current().is_some_and(|current| current.summary["total-data-files"] != "0");
        let kept = (has_rows && !self.overwrites).then(|| {
            "the Iceberg table has rows, which a new sink keeps unless it has mode = 'overwrite'"
                .to_owned()
        });
        let differing = differences.iter().filter(|(_, differs)| *differs);
        Ok(differing
            .map(|(name, _)| {
                format!("option \"{name}\" has no effect: the Iceberg table has another")
            })
            .chain(kept)
            .collect())
    }

    /// The updates that add and widen columns; empty if the table needs none.
    pub(super) fn schema_updates(&self, table: &TableMetadata) -> Result<Vec<Value>> {
        let mut own = self.fields();
        for (at, column) in self.columns.iter().enumerate() {
            self.target(table, &column.name)
                .iter()
                .for_each(|known| own[at].name.clone_from(&known.name));
            if own[..at].iter().any(|other| other.name == own[at].name) {
                return Err(mismatch(format!(
                    "two columns of the sink match column \"{}\" of the Iceberg table",
                    own[at].name
                )));
            }
        }
        let (mut schema, mut last_id) = (table.schema().clone(), table.last_column_id);
        self.merge(&mut schema.fields, &own)?;
        if schema == *table.schema() {
            return Ok(Vec::new());
        }
        assign_ids(&mut schema.fields, &mut last_id);
        schema.schema_id = table.schemas.iter().map(|known| known.schema_id).max().unwrap_or(0) + 1;
        Ok(vec![
            json!({"action": "add-schema", "schema": schema.to_json(), "last-column-id": last_id}),
            json!({"action": "set-current-schema", "schema-id": -1}),
        ])
    }

    fn merge(&self, stored: &mut Vec<NestedField>, own: &[NestedField]) -> Result<()> {
        if let Some(field) = stored.iter().find(|field| {
            field.required
                && field.write_default.is_none()
                && position_by_name(own, &field.name).is_none()
        }) {
            return Err(mismatch(format!(
                "the Iceberg table requires column \"{}\", which the sink lacks",
                field.name
            )));
        }
        for field in own {
            match position_by_name(stored, &field.name) {
                Some(at) => self
                    .merge_type(&mut stored[at].of, &field.of)
                    .map_err(|error| field.blame(error))?,
                None if self.may_add_columns => stored.push(field.clone()),
                None => {
                    let error = Error::user(
                        SqlState::UNDEFINED_COLUMN,
                        format!("the Iceberg table has no column \"{}\"", field.name),
                    );
                    return Err(
                        error.with_hint("A new sink with auto.schema.change = 'true' adds it.")
                    );
                }
            }
        }
        Ok(())
    }

    /// Where the table stays narrower, each value is checked.
    fn merge_type(&self, stored: &mut IcebergType, own: &IcebergType) -> Result<()> {
        use IcebergType as T;
        if self.may_widen && stored.widens_to(own) {
            *stored = own.clone();
        }
        match (stored, own) {
            (T::Struct(stored), T::Struct(own)) => self.merge(stored, own),
            (stored @ T::List(_), T::List(_)) | (stored @ T::Map(_), T::Map(_)) => stored
                .children_mut()
                .iter_mut()
                .zip(own.children())
                .try_for_each(|(stored, own)| self.merge_type(&mut stored.of, &own.of)),
            (T::Decimal(_, scale), T::Decimal(_, needed))
                if *scale >= *needed || *own == WIDEST_DECIMAL =>
            {
                Ok(())
            }
            (T::Timestamp(_, is_utc), T::Timestamp(_, same)) if is_utc == same => Ok(()),
            (T::Int | T::Long | T::Decimal(..), T::Int | T::Long)
            | (T::Double, T::Float)
            | (T::Fixed(_), T::Binary)
            | (T::String, T::Uuid) => Ok(()),
            (stored, own) if stored == own => Ok(()),
            (stored, own) => {
                Err(mismatch(format!("the Iceberg table has type {stored}, and the sink {own}"))
                    .with_hint("Cast it in the sink's query."))
            }
        }
    }
}
