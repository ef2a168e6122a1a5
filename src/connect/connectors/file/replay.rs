//! REPLAY ERRORS for text files. A CSV record is decoded with its file's header.

use super::fetch::SourceStore;
use super::open::{FileOpener, TextStart};
use super::spec::FileSpec;
use super::text::{TextDecoder, append_json};
use crate::access::AccessPolicy;
use crate::messages::encodings::FileEncoding;
use crate::{ColumnDefaults, UndecodedRecord};
use arrow::array::RecordBatch;
use eddyline_formats::RowBatchBuilder;
use eddyline_formats::csv::{CsvDecoder, CsvSplit};
use eddyline_formats::json::JsonReader;
use eddyline_formats::json::split::JsonLayout;
use eddyline_protocol::ConnectorSpec;
use eddyline_types::{Error, Result, SqlState};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Decodes error records with the current columns. Returns the decoded rows, and the position
/// and error of each other record.
pub(crate) async fn replay(
    spec: &ConnectorSpec,
    defaults: &ColumnDefaults,
    records: &[UndecodedRecord],
    access: &AccessPolicy,
) -> Result<(RecordBatch, Vec<(usize, Error)>)> {
    let file = Arc::new(FileSpec::parse(spec)?);
    if matches!(file.encoding, FileEncoding::Avro | FileEncoding::Parquet) {
        return Err(Error::unsupported(format!(
            "records of ENCODE {} files cannot be replayed",
            spec.encode.to_uppercase()
        ))
        .with_hint("Their positions are in eddy_catalog.errors."));
    }
    let store = SourceStore::open(&file.place.store_url, access)?;
    let mut by_file: BTreeMap<String, Vec<(usize, &UndecodedRecord)>> = BTreeMap::new();
    for (at, record) in records.iter().enumerate() {
        let position: serde_json::Value = record
            .position
            .as_deref()
            .and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default();
        by_file
            .entry(position["file"].as_str().unwrap_or_default().to_owned())
            .or_default()
            .push((at, record));
    }
    let (mut batches, mut refused) = (Vec::new(), Vec::new());
    for (split, records) in by_file {
        let name = split.strip_prefix(&file.place.shown_prefix).unwrap_or(&split).to_owned();
        let defaults = super::partition::with_folder_values(&name, &spec.columns, defaults);
        let mut columns = RowBatchBuilder::new(&spec.columns, &defaults).inferred(file.is_inferred);
        let opener = FileOpener {
            store: store.clone(),
            spec: file.clone(),
            columns: Arc::new(spec.columns.clone()),
            defaults,
            name,
            saved: None,
            quiet: None,
        };
        let mut lines = lines(&opener, &columns)
            .await
            .map_err(|error| error.context(format_args!("file \"{split}\"")));
        for (at, record) in records {
            let lines = lines.as_mut().map_err(|error| error.clone());
            let appended = lines.and_then(|lines| append(lines, record.whole()?, &mut columns));
            refused.extend(appended.err().map(|error| (at, error)));
        }
        batches.push(columns.finish()?);
    }
    Ok((
        arrow::compute::concat_batches(
            &eddyline_protocol::catalog::schema_of(&spec.columns),
            &batches,
        )?,
        refused,
    ))
}

fn append(lines: &mut TextDecoder, text: &[u8], columns: &mut RowBatchBuilder) -> Result<()> {
    let appended = match lines {
        TextDecoder::Json(reader, _) => append_json(reader, text, columns),
        TextDecoder::Csv(decoder) => match decoder.split(text, true) {
            CsvSplit::Malformed { why, .. } => {
                return Err(Error::user(
                    SqlState::BAD_COPY_FORMAT,
                    format!("malformed record: {why}"),
                ));
            }
            CsvSplit::Record { .. } | CsvSplit::Incomplete => {
                columns.append(|row| decoder.fill(text, row))
            }
        },
    };
    appended.map_err(|(error, _)| error)
}

/// The decoder for a file's records. A file without a header may be gone.
async fn lines(opener: &FileOpener, columns: &RowBatchBuilder) -> Result<TextDecoder> {
    decoder_of_file(opener, columns).await.or_else(|error| match &opener.spec.encoding {
        FileEncoding::Json(options) => {
            Ok(TextDecoder::Json(JsonReader::new(*options), JsonLayout::Values))
        }
        FileEncoding::Csv(options) if options.without_header => {
            Ok(TextDecoder::Csv(CsvDecoder::new(options.format.clone(), columns.names())))
        }
        FileEncoding::Csv(_) | FileEncoding::Avro | FileEncoding::Parquet => Err(error),
    })
}

async fn decoder_of_file(opener: &FileOpener, columns: &RowBatchBuilder) -> Result<TextDecoder> {
    let gone = || {
        Error::user(SqlState::IO_ERROR, "the file no longer exists, so its header cannot be read")
    };
    if !opener.spec.place.pattern.matches(&opener.name) {
        return Err(Error::user(
            SqlState::INSUFFICIENT_PRIVILEGE,
            "the file does not belong to the source",
        ));
    }
    let (info, head) = opener.find().await?.ok_or_else(gone)?;
    match opener.text_start(info.size_bytes, &head, true, columns).await? {
        TextStart::Found(mut lines, .., known) => {
            opener.set_date_order(&known, &mut lines, &mut Default::default()).await.map(|_| lines)
        }
        TextStart::Bad(record) => Err(Error::user(SqlState::BAD_COPY_FORMAT, record.message)),
        TextStart::Incomplete => {
            Err(Error::user(SqlState::BAD_COPY_FORMAT, "the file's header cannot be read"))
        }
    }
}
