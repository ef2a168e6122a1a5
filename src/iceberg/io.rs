//! Reads and writes files by the absolute locations in a table's metadata. Each location is
//! authorized, because others write that metadata.

use crate::catalog::TableSettings;
use crate::catalog::rest::RestCatalog;
use crate::{invalid, percent_encoded};
use bytes::Bytes;
use eddyline_objects::{ObjectInfo, ObjectStorage};
use eddyline_types::{Error, Result, SqlState};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

/// The limit for files that are loaded whole.
pub(crate) const MAX_METADATA_BYTES: u64 = 256 << 20;
/// Each renewal of credentials opens a store.
const MAX_OPEN_STORES: usize = 16;

#[derive(Clone)]
pub(crate) struct TableIo {
    settings: Arc<TableSettings>,
    vendor: Option<Arc<RestCatalog>>,
    stores: Arc<Mutex<HashMap<String, ObjectStorage>>>,
    /// For a table that was copied: the location in its metadata, and the real one.
    pub relocation: Option<Arc<(String, String)>>,
}

/// The object store's client drops empty segments from a key, so a new file must be named without.
pub(crate) fn without_empty_segments(location: &str) -> String {
    let Some((scheme, path)) =
        location.split_once("://").filter(|_| !location.starts_with("file:"))
    else {
        return location.to_owned();
    };
    let mut path = path.to_owned();
    while path.contains("//") {
        path = path.replace("//", "/");
    }
    format!("{scheme}://{path}")
}

/// A file that another writer has put under such a key cannot be found.
fn explain_missing(location: &str, error: Error) -> Error {
    if is_missing(&error) && without_empty_segments(location) != location {
        Error::unsupported(format!(
            "file \"{location}\" cannot be read: its key has two slashes in a row"
        ))
        .with_hint("Rewrite the table's files.")
    } else {
        error
    }
}

/// One spelling for the locations that name the same object.
pub(crate) fn normalized(location: &str) -> String {
    let location = &*without_empty_segments(location);
    match location.split_once(":/") {
        Some(("file" | "fs", path)) => format!("/{}", path.trim_start_matches('/')),
        Some(("s3a" | "s3n", rest)) => format!("s3:/{rest}"),
        Some(("gcs", rest)) => format!("gs:/{rest}"),
        _ => location.trim_start_matches("./").to_owned(),
    }
}

/// The rest of a location, if it is inside a folder.
pub(crate) fn below(folder: &str, location: &str) -> Option<String> {
    let rest =
        normalized(location).strip_prefix(&normalized(folder))?.strip_prefix('/')?.to_owned();
    rest.split('/').all(|part| part != "..").then_some(rest)
}

pub(crate) fn file_name(location: &str) -> &str {
    location.rsplit('/').next().unwrap_or_default()
}

pub(crate) fn is_missing(error: &Error) -> bool {
    error.sqlstate() == SqlState::UNDEFINED_OBJECT
}

impl TableIo {
    pub fn new(settings: Arc<TableSettings>, vendor: Option<Arc<RestCatalog>>) -> Self {
        TableIo { settings, vendor, stores: Arc::default(), relocation: None }
    }

    /// The store of a location, and the name in it.
    async fn resolve(&self, location: &str, writes: bool) -> Result<(ObjectStorage, String)> {
        let moved = self
            .relocation
            .as_deref()
            .and_then(|(from, to)| Some(format!("{to}/{}", below(from, location)?)));
        let location = normalized(moved.as_deref().unwrap_or(location));
        let Some((scheme, rest)) = location.split_once("://") else {
            let path = std::path::absolute(&location)
                .map_err(|_| invalid("a location of the Iceberg table is empty"))?;
            let path = path.to_string_lossy();
            (self.settings.authorize)(&path)?;
            return match path.rsplit_once('/').filter(|_| writes) {
                Some((folder, name)) => {
                    Ok((self.store(folder, ObjectStorage::open)?, name.to_owned()))
                }
                None => Ok((
                    self.store("fs:///", ObjectStorage::open_to_read)?,
                    path.trim_start_matches('/').to_owned(),
                )),
            };
        };
        let (authority, name) = rest.split_once('/').unwrap_or((rest, ""));
        let mut parameters = self.settings.store_parameters.clone();
        if let Some(vendor) = &self.vendor {
            vendor.add_store_parameters(&location, &mut parameters).await?;
        }
        let root = match (scheme, authority.split_once('@')) {
            _ if authority.contains('?') => {
                return Err(invalid(format!("\"{authority}\" is not a bucket")));
            }
            ("s3" | "azblob", _) => format!("{scheme}://{authority}"),
            ("gs", _) => format!("gcs://{authority}"),
            ("abfs" | "abfss" | "wasb" | "wasbs", Some((container, host))) => {
                parameters
                    .entry("account_name".into())
                    .or_insert(host.split('.').next().unwrap_or_default().into());
                format!("azblob://{container}")
            }
            _ => {
                return Err(Error::unsupported(format!(
                    "Iceberg files at {scheme}:// are not supported"
                )));
            }
        };
        let url = format!(
            "{root}/?{}",
            Vec::from_iter(
                parameters.iter().map(|(name, value)| format!("{name}={}", percent_encoded(value)))
            )
            .join("&")
        );
        (self.settings.authorize)(&url)?;
        Ok((self.store(&url, ObjectStorage::open)?, name.to_owned()))
    }

    fn store(&self, url: &str, open: fn(&str) -> Result<ObjectStorage>) -> Result<ObjectStorage> {
        let mut stores = self.stores.lock();
        if let Some(store) = stores.get(url) {
            return Ok(store.clone());
        }
        if stores.len() == MAX_OPEN_STORES {
            stores.clear();
        }
        Ok(stores.entry(url.to_owned()).or_insert(open(url)?).clone())
    }

    pub async fn size(&self, location: &str) -> Result<Option<u64>> {
        let (store, name) = self.resolve(location, false).await?;
        Ok(store.stat(&name).await?.map(|info| info.size_bytes))
    }

    pub async fn get(&self, location: &str) -> Result<Bytes> {
        let (store, name) = self.resolve(location, false).await?;
        store
            .get_at_most(&name, MAX_METADATA_BYTES)
            .await
            .map_err(|of| explain_missing(location, of))
    }

    pub async fn get_range(&self, location: &str, range: Range<u64>) -> Result<Bytes> {
        let (store, name) = self.resolve(location, false).await?;
        store.get_range(&name, range).await.map_err(|of| explain_missing(location, of))
    }

    pub async fn put(&self, location: &str, bytes: Vec<u8>) -> Result<()> {
        let (store, name) = self.resolve(location, true).await?;
        store.put(&name, bytes.into()).await
    }

    pub async fn put_if_absent(&self, location: &str, bytes: Vec<u8>) -> Result<bool> {
        let (store, name) = self.resolve(location, true).await?;
        store.put_if_absent(&name, bytes.into()).await
    }

    pub async fn delete(&self, locations: &[String]) -> Result<()> {
        let mut requests = Vec::new();
        for location in locations {
            requests.push(futures::FutureExt::boxed(async move {
                let (store, name) = self.resolve(location, true).await?;
                store.delete(&name).await
            }));
        }
        crate::concurrently(requests).await.map(drop)
    }

    /// The files directly in a folder, named without it.
    pub async fn list(&self, folder: &str) -> Result<Vec<ObjectInfo>> {
        let (store, name) = self.resolve(folder, false).await?;
        let files = store.list_folder(&format!("{name}/")).await?;
        Ok(files
            .into_iter()
            .map(|file| ObjectInfo { name: file_name(&file.name).to_owned(), ..file })
            .collect())
    }
}
