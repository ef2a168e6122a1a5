//! Files that one statement reads: to infer their columns, for `read_csv()` and its like, or from
//! an upload.
//!
//! Unlike a source, a statement does not wait for files or for the store, and fails at the first
//! bad record.

use super::fetch::SourceStore;
use super::open::{FileOpenOutcome, FileOpener, OpenFile};
use super::parquet::ParquetFile;
use super::partition;
use super::spec::FileSpec;
use crate::ColumnDefaults;
use crate::access::{AccessPolicy, MAX_WHOLE_BYTES};
use crate::messages::encodings::FileEncoding;
use arrow::array::RecordBatch;
use bytes::Bytes;
use eddyline_env::spawn;
use eddyline_formats::avro::container::AvroContainer;
use eddyline_formats::infer::{InferredSchema, SchemaSampler, arrow_columns};
use eddyline_formats::transcode::BYTE_ORDER_MARK;
use eddyline_objects::{ObjectInfo, ObjectStorage};
use eddyline_protocol::{ConnectorSpec, ErrorRecord};
use eddyline_types::{Error, Result, SqlState};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use std::sync::Arc;

const SAMPLED_FILES: usize = 16;
/// Text that is sampled from all files together.
const SAMPLED_BYTES: usize = 16 << 20;
const BATCH_ROWS: usize = 4096;
const UNDEFINED_FILE: SqlState = SqlState("58P01");
const UPLOAD_PATH: &str = "memory://upload/file";

/// At most `count` items, evenly spaced from the first to the last.
pub(super) fn spread<T>(items: &[T], count: usize) -> Vec<&T> {
    let count = count.min(items.len());
    (0..count).map(|at| &items[at * (items.len() - 1) / (count - 1).max(1)]).collect()
}

/// The encoding that a file's name stands for.
pub fn encoding_of_name(name: &str) -> Option<&'static str> {
    name.to_ascii_lowercase().rsplit('.').take(2).find_map(|extension| match extension {
        "csv" | "tsv" => Some("csv"),
        "json" | "ndjson" | "jsonl" => Some("json"),
        "parquet" => Some("parquet"),
        "avro" => Some("avro"),
        "xlsx" | "xlsm" | "xls" => Some("xlsx"),
        _ => None,
    })
}

/// The files that match a path at one moment.
pub struct FileSnapshot {
    /// The connector, which may still lack its columns and its encoding.
    pub spec: ConnectorSpec,
    /// For fields that a record omits.
    pub defaults: ColumnDefaults,
    store: SourceStore,
    files: Vec<ObjectInfo>,
}

impl FileSnapshot {
    /// Lists the files of an authorized connector. Fails if there is none.
    pub fn list<'a>(
        spec: &'a ConnectorSpec,
        access: &'a AccessPolicy,
    ) -> BoxFuture<'a, Result<Self>> {
        Box::pin(async move {
            let mut spec = crate::common::of_source(spec)?.own;
            let place = crate::access::FileLocation::parse(&super::store_options::path(
                &spec,
                &mut crate::options::OptionReader::new(&spec.options),
                true,
            )?)?;
            let mut store = SourceStore::open(&place.store_url, access)?;
            store.is_patient = false;
            let files = super::reader::list(&store.objects, &place).await?;
            let Some(first) = files.first() else {
                let message = match &place.pattern.exact {
                    Some(name) => {
                        format!("file \"{}\" does not exist on the server", place.shown(name))
                    }
                    None => format!(
                        "no file in \"{}\" matches the path",
                        place.shown(&place.pattern.folder)
                    ),
                };
                return Err(Error::user(UNDEFINED_FILE, message)
                    .with_hint("A folder's path ends with a slash."));
            };
            if spec.encode.is_empty() {
                encoding_of_name(&first.name).unwrap_or_default().clone_into(&mut spec.encode);
            }
            Ok(FileSnapshot { spec, defaults: ColumnDefaults::new(), store, files })
        })
    }

    /// A file that a client has sent, with the name and the options of its encoding.
    pub fn of_upload(
        content: Bytes,
        encode: String,
        options: Vec<(String, String)>,
    ) -> BoxFuture<'static, Result<Self>> {
        Box::pin(async move {
            let path = [("path".to_owned(), UPLOAD_PATH.to_owned())].into();
            let encode_options = options.into_iter().collect();
            let spec = ConnectorSpec {
                connector: "file".into(),
                options: path,
                encode,
                encode_options,
                ..ConnectorSpec::default()
            };
            let place = FileSpec::parse(&spec)?.place;
            let objects = ObjectStorage::open("memory://")?;
            objects.put(place.pattern.exact.as_deref().unwrap_or_default(), content).await?;
            Ok(FileSnapshot {
                spec,
                defaults: ColumnDefaults::new(),
                files: super::reader::list(&objects, &place).await?,
                store: SourceStore::of(objects),
            })
        })
    }

    fn opener(&self, file: &ObjectInfo) -> Result<FileOpener> {
        self.store.check(&file.name)?;
        Ok(FileOpener {
            store: self.store.clone(),
            spec: Arc::new(FileSpec::parse(&self.spec)?),
            columns: Arc::new(self.spec.columns.clone()),
            defaults: partition::with_folder_values(&file.name, &self.spec.columns, &self.defaults),
            name: file.name.clone(),
            saved: None,
            quiet: Some(file.clone()),
        })
    }

    /// Infers the columns from a sample of the files. Fields named as one of `text_columns` are
    /// text.
    pub fn infer<'a>(
        &'a self,
        text_columns: &'a [String],
    ) -> BoxFuture<'a, Result<InferredSchema>> {
        Box::pin(async move {
            let spec = FileSpec::parse(&self.spec)?;
            let mut sampler = SchemaSampler::new(spec.encoding.locale());
            let files = Vec::from_iter(self.files.iter().filter(|file| file.size_bytes > 0));
            let sampled = spread(&files, SAMPLED_FILES);
            for file in &sampled {
                let opener = self.opener(file)?;
                let max_bytes = (SAMPLED_BYTES / sampled.len())
                    .max(if opener.split() == UPLOAD_PATH { file.size_bytes as usize } else { 0 });
                sample(&opener, max_bytes, &mut sampler)
                    .await
                    .map_err(|error| in_file(error, &opener.split()))?;
            }
            for file in files {
                for (name, value) in partition::folder_values(
                    file.name.strip_prefix(&spec.place.pattern.folder).unwrap_or_default(),
                ) {
                    sampler.add_partition(name, value.as_deref())?;
                }
            }
            text_columns.iter().for_each(|name| sampler.keep_as_text(name));
            sampler.finish(&self.spec.encode_options)
        })
    }

    /// All rows, with the connector's columns.
    pub fn rows(mut self) -> BoxStream<'static, Result<RecordBatch>> {
        let is_only_file = self.files.len() == 1;
        let openers =
            stream::iter(std::mem::take(&mut self.files)).map(move |file| self.opener(&file));
        let files = openers.and_then(FileOpener::open).try_filter_map(move |opened| {
            std::future::ready(match opened {
                FileOpenOutcome::File(file) => {
                    Ok(Some(stream::try_unfold(file, move |file| next_rows(file, is_only_file))))
                }
                FileOpenOutcome::Abandoned(_, record) => Err(failure(&record)),
                FileOpenOutcome::Nothing => Ok(None),
            })
        });
        files.try_flatten().boxed()
    }
}

async fn sample(opener: &FileOpener, max_bytes: usize, sampler: &mut SchemaSampler) -> Result<()> {
    let Some((info, head)) = opener.find().await? else { return Ok(()) };
    let csv = match &opener.spec.encoding {
        FileEncoding::Parquet => {
            return sampler
                .add_declared(arrow_columns(&ParquetFile::schema(opener, info.size_bytes).await?));
        }
        FileEncoding::Avro => {
            let mut container = AvroContainer::open(&head, &[])?;
            if container.is_none() {
                container = AvroContainer::open(
                    &opener
                        .read(0..info.size_bytes.min(MAX_WHOLE_BYTES))
                        .await?
                        .unwrap_or_default(),
                    &[],
                )?;
            }
            return container.map_or(Ok(()), |container| {
                sampler.add_declared(container.reader.schema().columns())
            });
        }
        FileEncoding::Csv(options) => Some(options),
        FileEncoding::Json(_) => None,
    };
    let known = opener.text_head(info.size_bytes, &head, max_bytes).await??;
    let (text, is_whole) = (
        known.bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&known.bytes),
        known.bytes.len() as u64 >= known.size,
    );
    if let Some(error) = str::from_utf8(text).err().filter(|error| error.error_len().is_some()) {
        let line = memchr::memchr_iter(b'\n', &text[..error.valid_up_to()]).count() + 1;
        return Err(Error::user(SqlState("22021"), format!("line {line} is not UTF-8"))
            .with_hint("Set the option encoding, for example to 'win1252'."));
    }
    spawn::heavy(true, || match csv {
        Some(options) => sampler.add_csv(text, is_whole, options),
        None => sampler.add_json_file(text, is_whole),
    })
}

async fn next_rows(
    mut file: OpenFile,
    is_only_file: bool,
) -> Result<Option<(RecordBatch, OpenFile)>> {
    tokio::task::yield_now().await;
    let Some(batch) = file.next(BATCH_ROWS).await? else {
        let OpenFile::Text(file) = file else { return Ok(None) };
        return file.unclosed_array().map_or(Ok(None), |record| Err(failure(&record)));
    };
    // A column that only other files have is NULL.
    let is_harmless = |record: &ErrorRecord| {
        !is_only_file && record.sqlstate == SqlState::UNDEFINED_COLUMN.0 && record.payload.is_none()
    };
    match batch.errors.iter().find(|record| !is_harmless(record)) {
        Some(record) => Err(failure(record)),
        None => Ok(Some((batch.rows, file))),
    }
}

fn in_file(error: Error, file: &str) -> Error {
    if file == UPLOAD_PATH { error } else { error.context(format_args!("file \"{file}\"")) }
}

fn failure(record: &ErrorRecord) -> Error {
    let position: serde_json::Value =
        serde_json::from_str(record.source_position.as_deref().unwrap_or_default())
            .unwrap_or_default();
    let place = ["line", "row"]
        .into_iter()
        .find_map(|unit| Some(format!("{unit} {}: ", position.get(unit)?)))
        .unwrap_or_default();
    let error = Error::user(
        SqlState::of_code(&record.sqlstate),
        format!("{place}{}", record.message.replace(super::open::NULL_IN_ALL_ROWS, "")),
    );
    in_file(error, position["file"].as_str().unwrap_or_default())
}
