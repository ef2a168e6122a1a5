//! `COPY ... TO 'file'`: the rows of one query as a Parquet file, which appears only when it is
//! complete.

use super::output::{parquet_encoder, portable_rows};
use crate::access::FileLocation;
use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use eddyline_env::spawn;
use eddyline_formats::writer_pool::WriterPool;
use eddyline_objects::ObjectStorage;
use eddyline_types::{Error, Result, SqlState};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Writes to an authorized path or URL, and returns the number of rows.
pub fn export_parquet<'a>(
    path: &'a str,
    schema: SchemaRef,
    rows: BoxStream<'a, Result<RecordBatch>>,
    memory_bytes: usize,
) -> BoxFuture<'a, Result<u64>> {
    Box::pin(async move {
        let location = FileLocation::parse(path)?;
        let name = location.pattern.exact.as_deref().filter(|_| !path.starts_with("memory:"));
        let name = name.ok_or_else(|| {
            crate::options::invalid("path", path, "the name of one file, without wildcards")
        })?;
        let mut names = std::collections::BTreeSet::new();
        if let Some(field) = schema.fields().iter().find(|field| !names.insert(field.name())) {
            return Err(Error::user(
                SqlState::DUPLICATE_COLUMN,
                format!("column \"{}\" specified more than once", field.name()),
            ));
        }
        if names.is_empty() {
            return Err(Error::unsupported("a Parquet file needs at least one column"));
        }
        let encoder = parquet_encoder(
            portable_rows(&RecordBatch::new_empty(schema))?.schema(),
            WriterPool::new(memory_bytes),
        )?;
        let mut count = 0;
        let rows = rows.inspect_ok(|batch| count += batch.num_rows() as u64).boxed();
        let pieces = stream::try_unfold(Some((encoder, rows)), |state| async move {
            let Some((mut encoder, mut rows)) = state else { return Ok(None) };
            let Some(batch) = rows.try_next().await? else {
                return Ok(Some((encoder.finish().await?.0, None)));
            };
            encoder.write(&portable_rows(&batch)?).await?;
            Ok(Some((encoder.take_bytes(), Some((encoder, rows)))))
        })
        .boxed();
        match location.store_url.starts_with("fs:") {
            true => write_local(&Path::new("/").join(name), pieces).await?,
            false => ObjectStorage::open(&location.store_url)?.put_stream(name, pieces).await?,
        }
        Ok(count)
    })
}

async fn write_local(path: &Path, mut pieces: BoxStream<'_, Result<Vec<u8>>>) -> Result<()> {
    let failed = |error: std::io::Error| {
        Error::user(
            SqlState::IO_ERROR,
            format!("could not write file \"{}\": {}", path.display(), error.kind()),
        )
    };
    let folder = path.parent().unwrap_or(path);
    let mut file = tempfile::Builder::new()
        .permissions(PermissionsExt::from_mode(0o666))
        .tempfile_in(folder)
        .map_err(failed)?;
    while let Some(piece) = pieces.try_next().await? {
        if !piece.is_empty() {
            spawn::waiting(|| file.write_all(&piece)).map_err(failed)?;
        }
    }
    let publish = || {
        file.as_file().sync_all()?;
        file.persist(path)?;
        std::fs::File::open(folder)?.sync_all()
    };
    spawn::waiting(publish).map_err(failed)
}
