//! Manifests, which list a snapshot's files, and manifest lists.

use super::literal::SingleValue;
use super::manifest_schemas::{self, avro_name};
use super::metadata::TableMetadata;
use super::metrics::{FileMetrics, StoredBounds};
use super::partition::PartitionTuple;
use super::schema::{IcebergType, position_delete_fields};
use crate::malformed;
use eddyline_formats::Datum;
use eddyline_formats::avro::physical::{read_container, write_container};
use eddyline_types::Result;
use std::sync::Arc;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum EntryStatus {
    Existing,
    #[default]
    Added,
    Deleted,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum ContentKind {
    #[default]
    Data,
    PositionDeletes,
    EqualityDeletes,
}

/// A path, with the offset of a deletion vector.
pub(crate) type ContentId = (Arc<str>, Option<i64>);

/// A data or delete file, with what its entry inherits from its manifest.
#[derive(Clone, Debug, Default)]
pub(crate) struct ContentFile {
    pub status: EntryStatus,
    pub snapshot_id: i64,
    /// Decides which deletes apply to which data.
    pub sequence_number: i64,
    pub file_sequence_number: Option<i64>,
    pub kind: ContentKind,
    pub path: Arc<str>,
    pub format: String,
    pub spec_id: i32,
    pub partition: PartitionTuple,
    pub rows: u32,
    pub size_bytes: u64,
    pub metrics: FileMetrics,
    pub equality_ids: Vec<i32>,
    pub first_row_id: Option<i64>,
    /// The only data file that its deletes are for.
    pub referenced_file: Option<Arc<str>>,
    /// Offset and length of a deletion vector.
    pub vector: Option<(i64, i64)>,
}

impl ContentFile {
    pub fn id(&self) -> ContentId {
        (self.path.clone(), self.vector.map(|(offset, _)| offset))
    }

    pub fn is_live(&self) -> bool {
        self.status != EntryStatus::Deleted
    }
}

/// An entry of a manifest list.
#[derive(Clone, Debug, Default)]
pub(crate) struct ManifestFile {
    pub path: String,
    pub size_bytes: i64,
    pub spec_id: i32,
    pub has_deletes: bool,
    pub sequence_number: i64,
    pub snapshot_id: i64,
    pub first_row_id: Option<i64>,
    /// For each partition field, if known.
    pub partitions: Vec<StoredBounds>,
    /// The number of entries, or 0 if the list does not say.
    pub listed_entries: i64,
    /// Empty until the manifest is read.
    pub entries: Arc<[Arc<ContentFile>]>,
}

/// A field of a record; NULL if it has none.
pub(super) fn member<'a>(record: &'a Datum<'a>, name: &str) -> &'a Datum<'a> {
    let Datum::Record(fields) = record else { return &Datum::Null };
    fields.iter().find(|(known, _)| known == name).map_or(&Datum::Null, |(_, value)| value)
}

pub(super) fn integer(datum: &Datum<'_>) -> Option<i64> {
    if let Datum::Integer(value) = datum { Some(*value) } else { None }
}

pub(super) fn items<'a>(datum: &'a Datum<'a>) -> &'a [Datum<'a>] {
    if let Datum::List(items) = datum { items } else { &[] }
}

pub(super) fn bound(datum: &Datum<'_>, of: &IcebergType) -> Option<SingleValue> {
    if let Datum::Bytes(bytes) = datum { SingleValue::from_bytes(bytes, of) } else { None }
}

pub(super) fn record<'a>(fields: Vec<(&'a str, Datum<'a>)>) -> Datum<'a> {
    Datum::Record(fields.into_iter().map(|(name, value)| (name.into(), value)).collect())
}

fn text<'a>(record: &'a Datum<'a>, name: &str) -> Result<&'a str> {
    let found =
        if let Datum::Text(text) = member(record, name) { str::from_utf8(text).ok() } else { None };
    found.ok_or_else(|| malformed(format_args!("an entry has no {name}")))
}

fn nullable(value: Option<i64>) -> Datum<'static> {
    value.map_or(Datum::Null, Datum::Integer)
}

pub(crate) fn read_list(bytes: &[u8], table: &TableMetadata) -> Result<Vec<ManifestFile>> {
    let mut manifests = Vec::new();
    read_container(bytes, &mut |entry| {
        let number = |name| integer(member(entry, name));
        let spec_id = number("partition_spec_id").unwrap_or(0) as i32;
        let summaries = items(member(entry, "partitions"))
            .iter()
            .zip(table.partition_types(table.spec(spec_id)?));
        let partitions = summaries.map(|(summary, of)| StoredBounds {
            lower: bound(member(summary, "lower_bound"), &of),
            upper: bound(member(summary, "upper_bound"), &of),
            has_no_nulls: *member(summary, "contains_null") == Datum::Boolean(false),
            has_only_nulls: false,
        });
        manifests.push(ManifestFile {
            path: text(entry, "manifest_path")?.to_owned(),
            size_bytes: number("manifest_length").unwrap_or(0),
            spec_id,
            has_deletes: number("content") == Some(1),
            sequence_number: number("sequence_number").unwrap_or(0),
            snapshot_id: number("added_snapshot_id").unwrap_or(0),
            first_row_id: number("first_row_id"),
            partitions: partitions.collect(),
            listed_entries: ["added_files_count", "existing_files_count", "deleted_files_count"]
                .into_iter()
                .filter_map(number)
                .fold(0, i64::saturating_add),
            entries: Arc::default(),
        });
        Ok(())
    })?;
    Ok(manifests)
}

pub(crate) fn write_list(manifests: &[ManifestFile], table: &TableMetadata) -> Result<Vec<u8>> {
    let entries =
        manifests.iter().map(|manifest| manifest.list_entry(table)).collect::<Result<Vec<_>>>()?;
    write_container(
        &manifest_schemas::manifest_file(table.format_version),
        &[("format-version", table.format_version.to_string())],
        &entries,
    )
}

impl ManifestFile {
    pub fn live(&self) -> impl Iterator<Item = &Arc<ContentFile>> {
        self.entries.iter().filter(|file| file.is_live())
    }

    pub fn read_entries(&mut self, bytes: &[u8], table: &TableMetadata) -> Result<()> {
        // A truncated Avro file may end after a whole block.
        let is_short = (bytes.len() as i64) < self.size_bytes;
        let types = table.partition_types(table.spec(self.spec_id)?);
        let mut next_row_id = self.first_row_id;
        let mut entries = Vec::new();
        read_container(bytes, &mut |entry| {
            let mut file = self.read_entry(entry, &types)?;
            if file.first_row_id.is_none() && file.is_live() {
                file.first_row_id = next_row_id;
                next_row_id = next_row_id.map(|id| id.saturating_add(file.rows.into()));
            }
            entries.push(Arc::new(file));
            Ok(())
        })?;
        if is_short && (entries.len() as i64) < self.listed_entries.max(1) {
            return Err(malformed("a manifest is truncated"));
        }
        self.size_bytes = bytes.len() as i64;
        self.entries = entries.into();
        Ok(())
    }

    fn read_entry(&self, entry: &Datum<'_>, types: &[IcebergType]) -> Result<ContentFile> {
        let file = member(entry, "data_file");
        let number = |name| integer(member(file, name)).or_else(|| integer(member(entry, name)));
        let wrong = |name: &str| malformed(format_args!("an entry has an invalid {name}"));
        let statuses = [EntryStatus::Existing, EntryStatus::Added, EntryStatus::Deleted];
        let status = *number("status")
            .and_then(|at| statuses.get(at as usize))
            .ok_or_else(|| wrong("status"))?;
        let kinds = [ContentKind::Data, ContentKind::PositionDeletes, ContentKind::EqualityDeletes];
        let kind =
            *kinds.get(number("content").unwrap_or(0) as usize).ok_or_else(|| wrong("content"))?;
        let values = if let Datum::Record(values) = member(file, "partition") {
            values.as_slice()
        } else {
            &[]
        };
        let metrics = FileMetrics::of_record(file)?;
        // Older writers say only by the bounds that position deletes are for one file.
        let only_path = || {
            let paths = (kind == ContentKind::PositionDeletes)
                .then(|| metrics.bounds(&position_delete_fields()[0]))?;
            let SingleValue::Bytes(path) =
                paths.lower.as_ref().filter(|_| paths.lower == paths.upper)?
            else {
                return None;
            };
            str::from_utf8(path).ok().map(Arc::from)
        };
        Ok(ContentFile {
            status,
            snapshot_id: number("snapshot_id").unwrap_or(self.snapshot_id),
            sequence_number: number("sequence_number").unwrap_or(self.sequence_number),
            file_sequence_number: number("file_sequence_number").or(Some(self.sequence_number)
                .filter(|number| status == EntryStatus::Added || *number == 0)),
            kind,
            path: text(file, "file_path")?.into(),
            format: text(file, "file_format")?.to_uppercase(),
            spec_id: self.spec_id,
            partition: values
                .iter()
                .zip(types)
                .map(|((_, value), of)| SingleValue::from_avro(value, of))
                .collect(),
            rows: number("record_count")
                .and_then(|rows| rows.try_into().ok())
                .ok_or_else(|| wrong("record_count"))?,
            size_bytes: number("file_size_in_bytes")
                .and_then(|size| size.try_into().ok())
                .ok_or_else(|| wrong("file_size_in_bytes"))?,
            equality_ids: items(member(file, "equality_ids"))
                .iter()
                .filter_map(|id| Some(integer(id)? as i32))
                .collect(),
            first_row_id: number("first_row_id"),
            referenced_file: text(file, "referenced_data_file")
                .ok()
                .map(Arc::from)
                .or_else(only_path),
            vector: number("content_offset").zip(number("content_size_in_bytes")),
            metrics,
        })
    }

    pub fn write_entries(&self, table: &TableMetadata) -> Result<Vec<u8>> {
        let spec = table.spec(self.spec_id)?;
        let types = table.partition_types(spec);
        let names = Vec::from_iter(spec.fields.iter().map(|field| avro_name(&field.name)));
        let entries = self.entries.iter().map(|file| {
            let values =
                file.partition.iter().zip(&types).map(|(value, of)| {
                    value.as_ref().map_or(Datum::Null, |value| value.to_avro(of))
                });
            let equality_ids =
                Vec::from_iter(file.equality_ids.iter().map(|id| Datum::Integer((*id).into())));
            let mut data_file = record(vec![
                ("content", Datum::Integer(file.kind as i64)),
                ("file_path", Datum::text(&file.path)),
                ("file_format", Datum::text(&file.format)),
                ("partition", record(names.iter().map(String::as_str).zip(values).collect())),
                ("record_count", Datum::Integer(file.rows.into())),
                ("file_size_in_bytes", Datum::Integer(file.size_bytes as i64)),
                (
                    "equality_ids",
                    if equality_ids.is_empty() { Datum::Null } else { Datum::List(equality_ids) },
                ),
                ("first_row_id", nullable(file.first_row_id)),
                (
                    "referenced_data_file",
                    file.referenced_file.as_deref().map_or(Datum::Null, Datum::text),
                ),
                ("content_offset", nullable(file.vector.map(|(offset, _)| offset))),
                ("content_size_in_bytes", nullable(file.vector.map(|(_, length)| length))),
            ]);
            if let (Datum::Record(fields), Datum::Record(metrics)) =
                (&mut data_file, file.metrics.to_record())
            {
                fields.extend(metrics);
            }
            record(vec![
                ("status", Datum::Integer(file.status as i64)),
                ("snapshot_id", Datum::Integer(file.snapshot_id)),
                ("sequence_number", Datum::Integer(file.sequence_number)),
                ("file_sequence_number", nullable(file.file_sequence_number)),
                ("data_file", data_file),
            ])
        });
        // Readers bind the spec to this schema, and the current one may have dropped a partition's
        // source.
        let has_sources = |fields| {
            spec.fields
                .iter()
                .all(|field| super::schema::field_by_id(fields, field.source_id).is_some())
        };
        let schema = table
            .schemas
            .iter()
            .find(|schema| has_sources(&schema.fields))
            .unwrap_or(table.schema());
        let header = [
            ("schema", schema.to_json().to_string()),
            ("schema-id", schema.schema_id.to_string()),
            ("partition-spec", serde_json::json!(spec.fields).to_string()),
            ("partition-spec-id", spec.spec_id.to_string()),
            ("format-version", table.format_version.to_string()),
            ("content", if self.has_deletes { "deletes" } else { "data" }.to_owned()),
        ];
        write_container(
            &manifest_schemas::manifest_entry(table.format_version, spec, &types),
            &header,
            &Vec::from_iter(entries),
        )
    }

    fn list_entry(&self, table: &TableMetadata) -> Result<Datum<'_>> {
        let summaries = table
            .partition_types(table.spec(self.spec_id)?)
            .into_iter()
            .enumerate()
            .map(|(at, of)| {
                let values =
                    self.entries.iter().map(|file| file.partition.get(at).and_then(Option::as_ref));
                let is_nan = |value: &&SingleValue| value.compare(value).is_none();
                let ordered = values.clone().flatten().filter(|value| !is_nan(value));
                // The bits decide between the two zeros.
                let order = |a: &&SingleValue, b: &&SingleValue| {
                    a.compare(b).filter(|order| order.is_ne()).unwrap_or_else(|| b.cmp(a))
                };
                let bytes = |value: Option<&SingleValue>| {
                    value.map_or(Datum::Null, |value| Datum::Bytes(value.to_bytes(&of).into()))
                };
                record(vec![
                    ("contains_null", Datum::Boolean(values.clone().any(|value| value.is_none()))),
                    ("contains_nan", Datum::Boolean(values.flatten().any(|value| is_nan(&value)))),
                    ("lower_bound", bytes(ordered.clone().min_by(order))),
                    ("upper_bound", bytes(ordered.max_by(order))),
                ])
            });
        let with = |status| self.entries.iter().filter(move |file| file.status == status);
        let files = |status| Datum::Integer(with(status).count() as i64);
        let rows = |status| Datum::Integer(with(status).map(|file| i64::from(file.rows)).sum());
        Ok(record(vec![
            ("manifest_path", Datum::text(&self.path)),
            ("manifest_length", Datum::Integer(self.size_bytes)),
            ("partition_spec_id", Datum::Integer(self.spec_id.into())),
            ("content", Datum::Integer(self.has_deletes.into())),
            ("sequence_number", Datum::Integer(self.sequence_number)),
            (
                "min_sequence_number",
                Datum::Integer(
                    self.live()
                        .map(|file| file.sequence_number)
                        .fold(self.sequence_number, i64::min),
                ),
            ),
            ("added_snapshot_id", Datum::Integer(self.snapshot_id)),
            ("added_files_count", files(EntryStatus::Added)),
            ("existing_files_count", files(EntryStatus::Existing)),
            ("deleted_files_count", files(EntryStatus::Deleted)),
            ("added_rows_count", rows(EntryStatus::Added)),
            ("existing_rows_count", rows(EntryStatus::Existing)),
            ("deleted_rows_count", rows(EntryStatus::Deleted)),
            ("partitions", Datum::List(summaries.collect())),
            ("first_row_id", nullable(self.first_row_id)),
        ]))
    }
}
