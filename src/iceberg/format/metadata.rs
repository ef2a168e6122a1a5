//! A table's metadata file: schemas, partition specs, snapshots and properties.

use super::partition::PartitionSpec;
use super::schema::{IcebergSchema, IcebergType, NestedField, field_by_id, position_by_name};
use crate::{invalid, malformed};
use arrow::datatypes::DataType;
use eddyline_types::{Error, Result, SqlState};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashMap};

/// A version of a table's rows.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct TableSnapshot {
    pub snapshot_id: i64,
    pub parent_snapshot_id: Option<i64>,
    #[serde(default)]
    pub sequence_number: i64,
    pub timestamp_ms: u64,
    pub(crate) manifest_list: Option<String>,
    /// In the place of a manifest list, in early tables.
    pub(crate) manifests: Option<Vec<String>>,
    #[serde(default)]
    pub(crate) summary: Value,
    schema_id: Option<i32>,
    pub(crate) key_id: Option<Value>,
}

impl TableSnapshot {
    /// `append`, `overwrite`, `delete`, or `replace` if no row has changed.
    pub fn operation(&self) -> &str {
        self.summary["operation"].as_str().unwrap_or_default()
    }
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct SnapshotLogEntry {
    snapshot_id: i64,
    timestamp_ms: u64,
}

/// One version of a table's metadata.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct TableMetadata {
    pub table_uuid: String,
    pub(crate) format_version: u8,
    pub(crate) location: String,
    pub(crate) last_sequence_number: i64,
    pub(crate) last_updated_ms: u64,
    pub(crate) last_column_id: i32,
    pub(crate) next_row_id: i64,
    /// The current one is first, then the newest.
    pub(crate) schemas: Vec<IcebergSchema>,
    current_schema_id: i32,
    partition_specs: Vec<PartitionSpec>,
    pub(crate) default_spec_id: i32,
    pub(crate) properties: BTreeMap<String, String>,
    current_snapshot_id: Option<i64>,
    pub(crate) snapshots: Vec<TableSnapshot>,
    snapshot_log: Vec<SnapshotLogEntry>,
    pub(crate) refs: BTreeMap<String, Value>,
    #[serde(skip)]
    snapshot_positions: HashMap<i64, usize>,
}

/// How the current snapshot relates to an earlier one.
#[derive(Debug)]
pub enum TableLineage<'a> {
    /// It follows by these snapshots, the oldest first.
    Descends(Vec<&'a TableSnapshot>),
    /// Snapshots between the two have expired.
    Expired,
    /// The table was rolled back or replaced.
    Diverged,
}

/// Some writers print snapshot IDs as unsigned numbers.
fn sign_snapshot_ids(json: &mut Value, is_id: bool) {
    match json {
        Value::Object(fields) => fields
            .iter_mut()
            .for_each(|(name, value)| sign_snapshot_ids(value, name.ends_with("snapshot-id"))),
        Value::Array(items) => items.iter_mut().for_each(|item| sign_snapshot_ids(item, false)),
        _ => json
            .as_u64()
            .filter(|_| is_id)
            .into_iter()
            .for_each(|id| *json = id.cast_signed().into()),
    }
}

impl TableMetadata {
    pub(crate) fn parse(mut json: Value) -> Result<Self> {
        sign_snapshot_ids(&mut json, false);
        let Value::Object(mut json) = json else {
            return Err(malformed("its metadata is not a JSON object"));
        };
        json.retain(|_, value| !value.is_null());
        match json
            .get("format-version")
            .and_then(Value::as_u64)
            .ok_or_else(|| malformed("its metadata has no format version"))?
        {
            1..=3 => {}
            version => {
                return Err(Error::unsupported(format!(
                    "Iceberg format {version} is not supported"
                )));
            }
        }
        // Format 1 may have only the singular fields.
        if let Some(schema) = json.remove("schema") {
            json.entry("current-schema-id")
                .or_insert(schema["schema-id"].as_i64().unwrap_or(0).into());
            json.entry("schemas").or_insert(json!([schema]));
        }
        if let Some(fields) = json.remove("partition-spec") {
            json.entry("partition-specs").or_insert(json!([{"spec-id": 0, "fields": fields}]));
        }
        let mut this = TableMetadata::deserialize(&Value::Object(json)).map_err(malformed)?;
        this.location.truncate(this.location.trim_end_matches('/').len());
        this.schemas.sort_by_key(|schema| {
            (schema.schema_id != this.current_schema_id, std::cmp::Reverse(schema.schema_id))
        });
        this.snapshot_positions =
            this.snapshots.iter().map(|snapshot| snapshot.snapshot_id).zip(0..).collect();
        let main = this.refs.get("main").and_then(|main| main["snapshot-id"].as_i64());
        this.current_snapshot_id = this.current_snapshot_id.filter(|id| *id != -1).or(main);
        if this.schemas.first().is_none_or(|schema| schema.schema_id != this.current_schema_id) {
            return Err(malformed("its current schema is missing"));
        }
        if this.current_snapshot_id.is_some() && this.current().is_none() {
            return Err(malformed("its current snapshot is missing"));
        }
        Ok(this)
    }

    pub(crate) fn schema(&self) -> &IcebergSchema {
        &self.schemas[0]
    }

    /// The columns that a snapshot was written with, or the current ones.
    pub fn columns(&self, snapshot: Option<&TableSnapshot>) -> &[NestedField] {
        let id = snapshot.and_then(|snapshot| snapshot.schema_id);
        &self
            .schemas
            .iter()
            .find(|schema| Some(schema.schema_id) == id)
            .unwrap_or(self.schema())
            .fields
    }

    /// The column that has a name, or had it before it was renamed.
    pub fn column(&self, name: &str, snapshot: Option<&TableSnapshot>) -> Result<&NestedField> {
        let earlier = self.schemas.iter().map(|schema| schema.fields.as_slice());
        let id = [self.columns(snapshot)]
            .into_iter()
            .chain(earlier)
            .find_map(|fields| Some(fields[position_by_name(fields, name)?].id));
        self.columns(snapshot)
            .iter()
            .chain(self.columns(None))
            .find(|field| Some(field.id) == id)
            .ok_or_else(|| {
                let names =
                    Vec::from_iter(self.columns(snapshot).iter().map(|field| field.name.as_str()));
                Error::user(
                    SqlState::UNDEFINED_COLUMN,
                    format!("the Iceberg table has no column \"{name}\""),
                )
                .with_detail(format!("It has {}.", names.join(", ")))
            })
    }

    /// A field whose renamed parts have the earlier names by which an SQL type knows them.
    pub fn named_as(&self, field: &NestedField, declared: &DataType) -> NestedField {
        let mut field = field.clone();
        match (&mut field.of, declared) {
            (IcebergType::Struct(parts), DataType::Struct(known)) => {
                for own in known {
                    let had_name = |part: &NestedField| {
                        known.find(&part.name).is_none()
                            && self
                                .schemas
                                .iter()
                                .filter_map(|schema| field_by_id(&schema.fields, part.id))
                                .any(|old| old.name == *own.name())
                    };
                    let Some(at) = position_by_name(parts, own.name())
                        .or_else(|| parts.iter().position(had_name))
                    else {
                        continue;
                    };
                    parts[at] = NestedField {
                        name: own.name().clone(),
                        ..self.named_as(&parts[at], own.data_type())
                    };
                }
            }
            (IcebergType::List(item), DataType::List(known)) => {
                item[0] = self.named_as(&item[0], known.data_type())
            }
            (IcebergType::Map(pair), _) => eddyline_types::map::parts(declared)
                .into_iter()
                .for_each(|[_, value]| pair[1] = self.named_as(&pair[1], value)),
            _ => {}
        }
        field
    }

    /// A field that a reader began with, in today's types. Fails if rows would no longer be read as
    /// they were then.
    pub fn evolved(&self, field: &NestedField) -> Result<NestedField> {
        let changed = |how: String| {
            field.blame(Error::user(
                SqlState::NOT_IN_PREREQUISITE_STATE,
                format!("the Iceberg table has {how}"),
            ))
        };
        let now = field_by_id(self.columns(None), field.id)
            .ok_or_else(|| changed("dropped it".into()))?;
        let mut field = field.clone();
        match &field.of {
            of if !of.children().is_empty() => {}
            of if *of == now.of
                || *of == IcebergType::Unknown
                || of.widens_to(&now.of) && *of != IcebergType::Float =>
            {
                field.of = now.of.clone()
            }
            of => return Err(changed(format!("changed its type from {of} to {}", now.of))),
        }
        for part in field.of.children_mut() {
            *part = self.evolved(part)?;
        }
        Ok(field)
    }

    /// The newest definition of a field, which may have been dropped.
    pub(crate) fn field(&self, id: i32) -> Option<&NestedField> {
        self.schemas.iter().find_map(|schema| field_by_id(&schema.fields, id))
    }

    pub(crate) fn spec(&self, id: i32) -> Result<&PartitionSpec> {
        self.partition_specs
            .iter()
            .find(|spec| spec.spec_id == id)
            .ok_or_else(|| malformed(format_args!("partition spec {id} is missing")))
    }

    /// The types of a spec's values.
    pub(crate) fn partition_types(&self, spec: &PartitionSpec) -> Vec<IcebergType> {
        let types = spec
            .fields
            .iter()
            .map(|field| field.transform().result_type(&self.field(field.source_id)?.of));
        types.map(|of| of.unwrap_or(IcebergType::Unknown)).collect()
    }

    pub(crate) fn property<T: std::str::FromStr>(&self, name: &str) -> Option<T> {
        self.properties.get(name)?.trim().to_lowercase().parse().ok()
    }

    pub fn snapshot(&self, id: i64) -> Option<&TableSnapshot> {
        self.snapshot_positions.get(&id).map(|at| &self.snapshots[*at])
    }

    /// `None`: nothing was written yet.
    pub fn current(&self) -> Option<&TableSnapshot> {
        self.snapshot(self.current_snapshot_id?)
    }

    /// The snapshot with an ID, or of a branch or tag.
    pub fn snapshot_named(&self, name: &str) -> Result<&TableSnapshot> {
        let id =
            self.refs.get(name).map_or(name.parse().ok(), |named| named["snapshot-id"].as_i64());
        id.and_then(|id| self.snapshot(id))
            .ok_or_else(|| invalid(format!("the Iceberg table has no snapshot {name}")))
    }

    /// The snapshot that was current at a time.
    pub fn snapshot_at(&self, unix_ms: i64) -> Result<&TableSnapshot> {
        let is_earlier = |time: u64| time.cast_signed() <= unix_ms;
        let found = match self.snapshot_log.iter().rfind(|entry| is_earlier(entry.timestamp_ms)) {
            Some(entry) => self.snapshot(entry.snapshot_id),
            None => {
                self.ancestors(self.current()).find(|snapshot| is_earlier(snapshot.timestamp_ms))
            }
        };
        found.ok_or_else(|| invalid("the Iceberg table has no snapshot of that time"))
    }

    /// A snapshot and those before it, as far as they are kept.
    pub(crate) fn ancestors<'a>(
        &'a self,
        of: Option<&'a TableSnapshot>,
    ) -> impl Iterator<Item = &'a TableSnapshot> {
        std::iter::successors(of, |snapshot| self.snapshot(snapshot.parent_snapshot_id?))
            .take(self.snapshots.len())
    }

    /// What has happened since a snapshot, which may have expired.
    pub fn lineage(&self, id: i64, sequence_number: i64) -> TableLineage<'_> {
        let mut later = Vec::from_iter(
            self.ancestors(self.current()).take_while(|snapshot| snapshot.snapshot_id != id),
        );
        later.reverse();
        let Some(oldest) = later.first() else {
            return if self.current().is_some() {
                TableLineage::Descends(later)
            } else {
                TableLineage::Diverged
            };
        };
        match oldest.parent_snapshot_id {
            Some(parent) if parent == id => TableLineage::Descends(later),
            _ if oldest.sequence_number <= sequence_number && self.format_version > 1 => {
                TableLineage::Diverged
            }
            Some(_) => TableLineage::Expired,
            // PyIceberg removes the link to an expired parent.
            None if self.snapshot(id).is_none() => TableLineage::Expired,
            None => TableLineage::Diverged,
        }
    }
}
