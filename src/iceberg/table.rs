//! A table at one version of its metadata.

use crate::catalog::folder::FolderVersion;
use crate::catalog::rest::RestCatalog;
use crate::catalog::{CatalogLocation, TableSettings};
use crate::format::metadata::TableMetadata;
use crate::io::{TableIo, normalized, without_empty_segments};
use crate::write::definition::TableDeclaration;
use eddyline_types::{Error, Result, SqlState};
use futures::future::BoxFuture;
use serde_json::Value;
use std::sync::Arc;

#[derive(Clone)]
enum CatalogEntry {
    /// With the location that the user has named.
    Folder(Arc<str>, Arc<FolderVersion>),
    Rest(Arc<RestCatalog>),
}

/// Cheap to clone.
#[derive(Clone)]
pub struct IcebergTable {
    pub metadata: Arc<TableMetadata>,
    pub(crate) io: TableIo,
    entry: CatalogEntry,
}

fn is_same_folder(a: &str, b: &str) -> bool {
    let [a, b] = [a, b].map(normalized);
    a == b
        || a.starts_with('/')
            && std::fs::canonicalize(a)
                .is_ok_and(|a| std::fs::canonicalize(b).is_ok_and(|b| a == b))
}

impl IcebergTable {
    /// A missing table is created if it has a declaration, and an error with SQLSTATE 42P01
    /// otherwise.
    pub fn open(
        settings: TableSettings,
        declared: Option<&TableDeclaration>,
    ) -> BoxFuture<'_, Result<Self>> {
        Box::pin(async move {
            let settings = Arc::new(settings);
            let to_create = |error: Option<&Error>| {
                declared.filter(|_| {
                    error.is_some_and(|error| error.sqlstate() == SqlState::UNDEFINED_TABLE)
                })
            };
            match &settings.catalog {
                CatalogLocation::Rest(rest) => {
                    let catalog = Arc::new(RestCatalog::connect(rest.clone()).await?);
                    let mut loaded = catalog.load().await;
                    if let Some(declared) = to_create(loaded.as_ref().err()) {
                        catalog.create(declared.create_request()?.0).await?;
                        loaded = catalog.load().await;
                    }
                    Ok(IcebergTable {
                        metadata: Arc::new(loaded?),
                        io: TableIo::new(settings, Some(catalog.clone())),
                        entry: CatalogEntry::Rest(catalog),
                    })
                }
                CatalogLocation::Folder(location) => {
                    let location = normalized(location.trim_end_matches('/'));
                    let io = TableIo::new(settings, None);
                    let mut loaded = FolderVersion::load(&io, &location).await;
                    if let Some(declared) = to_create(loaded.as_ref().err()) {
                        let (request, last_column_id) = declared.create_request()?;
                        FolderVersion::create(&io, &location, request, last_column_id).await?;
                        loaded = FolderVersion::load(&io, &location).await;
                    }
                    Self::in_folder(io, location.into(), loaded?)
                }
            }
        })
    }

    fn in_folder(mut io: TableIo, location: Arc<str>, version: FolderVersion) -> Result<Self> {
        let metadata = Arc::new(TableMetadata::parse(version.json()?)?);
        io.relocation = (!is_same_folder(&metadata.location, &version.folder))
            .then(|| Arc::new((metadata.location.clone(), version.folder.clone())));
        Ok(IcebergTable { metadata, io, entry: CatalogEntry::Folder(location, Arc::new(version)) })
    }

    /// Loads the current metadata, which may be that of another table of the same name.
    pub fn refresh(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            match &self.entry {
                CatalogEntry::Rest(catalog) => self.metadata = Arc::new(catalog.load().await?),
                CatalogEntry::Folder(location, _) => {
                    let mut io = self.io.clone();
                    io.relocation = None;
                    let version = FolderVersion::load(&io, location).await?;
                    *self = Self::in_folder(io, location.clone(), version)?;
                }
            }
            Ok(())
        })
    }

    /// Applies updates unless the table has changed. After a `Conflict` or `Unavailable` they may
    /// have been applied all the same.
    pub(crate) async fn commit(&mut self, updates: &[Value]) -> Result<()> {
        match &self.entry {
            CatalogEntry::Rest(catalog) => {
                self.metadata = Arc::new(catalog.commit(&self.metadata, updates).await?)
            }
            CatalogEntry::Folder(location, version) => {
                *self = Self::in_folder(
                    self.io.clone(),
                    location.clone(),
                    version.commit(&self.io, updates).await?,
                )?;
            }
        }
        Ok(())
    }

    /// Completes a commit that was interrupted after it took effect.
    pub(crate) async fn repair_hint(&self) -> Result<()> {
        if let CatalogEntry::Folder(_, version) = &self.entry {
            version.write_hint(&self.io).await
        } else {
            Ok(())
        }
    }

    /// Checks that its store takes a data file.
    pub fn probe(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let location = self.new_location("data", "", ".parquet");
            self.io.put(&location, b"PAR1".into()).await?;
            // Table buckets allow no deletes, and remove orphans themselves.
            self.io.delete(&[location]).await.ok();
            Ok(())
        })
    }

    pub(crate) fn check_writable(&self) -> Result<()> {
        if let CatalogEntry::Folder(_, version) = &self.entry {
            version.next_number()?;
        }
        let refused = [
            (self.metadata.format_version < 2, "is of format 1"),
            (self.io.relocation.is_some(), "is not at the location in its metadata"),
            (self.metadata.properties.contains_key("encryption.key-id"), "is encrypted"),
        ];
        let reason = refused.into_iter().find(|(applies, _)| *applies);
        reason.map_or(Ok(()), |(_, reason)| {
            Err(Error::unsupported(format!("cannot write an Iceberg table that {reason}")))
        })
    }

    /// Where new files of a kind go: `data` or `metadata`.
    pub(crate) fn folder(&self, kind: &str) -> String {
        let configured = self.metadata.properties.get(&format!("write.{kind}.path"));
        without_empty_segments(&configured.map_or_else(
            || format!("{}/{kind}", self.metadata.location),
            |folder| folder.trim_end_matches('/').to_owned(),
        ))
    }

    /// The start of the UUID in the name of each file that Eddyline writes for this table.
    pub(crate) fn file_mark(&self) -> String {
        let hash =
            format!("{:016x}", xxhash_rust::xxh3::xxh3_64(self.metadata.table_uuid.as_bytes()));
        format!("{}-{}", &hash[..8], &hash[8..12])
    }

    /// A new location. Some table buckets accept only the names that the reference implementation
    /// gives.
    pub(crate) fn new_location(&self, kind: &str, prefix: &str, suffix: &str) -> String {
        let mark = self.file_mark();
        format!("{}/{prefix}{mark}{}{suffix}", self.folder(kind), &crate::new_uuid()[mark.len()..])
    }
}
