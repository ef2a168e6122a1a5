//! Objects whose size is not known in advance.

use crate::{ObjectStorage, failure, observe};
use bytes::Bytes;
use eddyline_types::{Error, Result, SqlState};
use futures::TryStreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;

const CONCURRENT_PARTS: usize = 4;

impl ObjectStorage {
    /// Reads a whole object, unless it is larger than a limit.
    pub fn get_at_most<'a>(&'a self, name: &'a str, limit: u64) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            match self.stat(name).await? {
                None => Err(Error::user(
                    SqlState::UNDEFINED_OBJECT,
                    format!("object \"{name}\" does not exist"),
                )),
                Some(info) if info.size_bytes > limit => Err(Error::user(
                    SqlState::OUT_OF_MEMORY,
                    format!("object \"{name}\" is larger than {} MiB", limit >> 20),
                )),
                Some(_) => self.get(name).await,
            }
        })
    }

    /// Uploads to a remote store in parts. The object appears only if the stream ends without an
    /// error.
    pub fn put_stream<'a>(
        &'a self,
        name: &'a str,
        mut pieces: BoxStream<'a, Result<Vec<u8>>>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.check_writable()?;
            let failed = |error| failure::map("write", name, error);
            let mut writer = self
                .operator
                .writer_with(name)
                .chunk(crate::remote::PART_BYTES)
                .concurrent(CONCURRENT_PARTS)
                .await
                .map_err(failed)?;
            let mut size = 0;
            let upload = async {
                while let Some(piece) = pieces.try_next().await? {
                    size += piece.len() as u64;
                    writer.write(piece).await.map_err(failed)?;
                }
                writer.close().await.map(drop).map_err(failed)
            };
            let result = upload.await;
            if result.is_err() {
                // If this fails too, the bucket's lifecycle rules remove the parts.
                writer.abort().await.ok();
            }
            observe("put", size, &result);
            result
        })
    }
}
