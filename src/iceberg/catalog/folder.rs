//! A table without a catalog service, in the layout of Hadoop tables. Creating
//! `metadata/vN.metadata.json` commits version N.

use super::conflict;
use crate::format::partition::FIRST_FIELD_ID;
use crate::io::{MAX_METADATA_BYTES, TableIo, below, is_missing};
use crate::{malformed, new_uuid};
use eddyline_env::clock;
use eddyline_types::{Error, Result, SqlState};
use serde_json::{Value, json};
use std::io::Read;

const HINT: &str = "version-hint.text";
const SUFFIXES: [&str; 3] = [".gz.metadata.json", ".metadata.json", ".metadata.json.gz"];
const DEFAULT_PREVIOUS_VERSIONS: usize = 100;

/// One metadata file of a table's folder.
pub(crate) struct FolderVersion {
    pub folder: String,
    name: String,
    /// `None` if the file is not named as this catalog names them.
    number: Option<u64>,
    /// Kept as text, which is much smaller.
    text: Vec<u8>,
}

fn stem(name: &str) -> Option<&str> {
    SUFFIXES.iter().find_map(|suffix| name.strip_suffix(suffix))
}

fn own_number(name: &str) -> Option<u64> {
    stem(name)?.strip_prefix('v')?.parse::<u32>().ok().map(u64::from)
}

impl FolderVersion {
    /// The newest version in a folder, or the metadata file that the location names.
    pub async fn load(io: &TableIo, location: &str) -> Result<Self> {
        if let Some((folder, name)) =
            location.rsplit_once("/metadata/").filter(|(_, name)| stem(name).is_some())
        {
            return Ok(FolderVersion { number: None, ..Self::read(io, folder, name).await? });
        }
        let hint = io
            .get(&format!("{location}/metadata/{HINT}"))
            .await
            .or_else(|error| if is_missing(&error) { Ok("".into()) } else { Err(error) })?;
        let hint = String::from_utf8_lossy(&hint).trim().to_owned();
        // The hint is written after the commit, so it may be behind.
        if let Some(number) = own_number(&format!("v{hint}.metadata.json")) {
            let name = format!("v{number}.metadata.json");
            let next = format!("{location}/metadata/v{}.metadata.json", number + 1);
            if io.size(&next).await?.is_none() {
                match Self::read(io, location, &name).await {
                    Err(error) if is_missing(&error) => {}
                    read => return read,
                }
            }
        }
        let rank = |name: &str| {
            let stem = stem(name).filter(|_| !name.starts_with('.'))?;
            let is_hinted = own_number(name).is_none()
                && [name, stem, stem.trim_start_matches('v')].contains(&hint.as_str());
            let foreign = stem.split_once('-').and_then(|(number, _)| number.parse::<u64>().ok());
            Some((is_hinted, own_number(name), foreign)).filter(|rank| *rank != (false, None, None))
        };
        let files = io.list(&format!("{location}/metadata")).await?;
        let is_repeated = |number| {
            files.iter().filter(|file| rank(&file.name) == Some((false, None, number))).count() > 1
        };
        match files
            .iter()
            .filter_map(|file| Some((rank(&file.name)?, file.modified_ms, &file.name)))
            .max()
        {
            // A failed commit, or a dropped table, has left files behind.
            Some(((false, None, last), ..)) if [Some(0), last].into_iter().any(is_repeated) => {
                Err(crate::invalid(format!(
                    "only its catalog knows the current metadata of Iceberg table \"{location}\""
                ))
                .with_hint("Name the metadata file, or use the catalog."))
            }
            Some((.., name)) => Self::read(io, location, name).await,
            None => Err(Error::user(
                SqlState::UNDEFINED_TABLE,
                format!("Iceberg table \"{location}\" does not exist"),
            )),
        }
    }

    async fn read(io: &TableIo, folder: &str, name: &str) -> Result<Self> {
        let bytes = io.get(&format!("{folder}/metadata/{name}")).await?;
        let mut text = Vec::new();
        if bytes.starts_with(&[0x1f, 0x8b]) {
            flate2::bufread::GzDecoder::new(&bytes[..])
                .take(MAX_METADATA_BYTES)
                .read_to_end(&mut text)
                .map_err(malformed)?;
        } else {
            text.extend(
                bytes.strip_prefix(eddyline_formats::transcode::BYTE_ORDER_MARK).unwrap_or(&bytes),
            );
        }
        Ok(FolderVersion {
            folder: folder.to_owned(),
            name: name.to_owned(),
            number: own_number(name).filter(|_| !name.contains(".gz")),
            text,
        })
    }

    pub fn json(&self) -> Result<Value> {
        serde_json::from_slice(&self.text)
            .map_err(|error| malformed(format_args!("{} is not JSON in UTF-8: {error}", self.name)))
    }

    pub fn next_number(&self) -> Result<u64> {
        self.number.map(|number| number + 1).ok_or_else(|| {
            Error::unsupported(format!(
                "cannot commit after {}: only a folder of vN.metadata.json files can be written",
                self.name
            ))
            .with_hint("Write the table through the catalog that it belongs to.")
        })
    }

    /// Takes the body of the REST protocol's request.
    pub async fn create(
        io: &TableIo,
        folder: &str,
        mut request: Value,
        last_column_id: i32,
    ) -> Result<()> {
        let version = request["properties"].as_object_mut().and_then(|properties| {
            properties.remove("format-version")?.as_str()?.parse::<u8>().ok()
        });
        let partition_fields = array(&mut request["partition-spec"]["fields"]).len() as i32;
        let mut json = json!({
            "format-version": version, "table-uuid": new_uuid(), "location": folder, "last-sequence-number": 0,
            "last-updated-ms": clock::unix_millis(), "last-column-id": last_column_id, "current-schema-id": 0, "schemas": [request["schema"]],
            "default-spec-id": 0, "partition-specs": [request["partition-spec"]], "last-partition-id": FIRST_FIELD_ID + partition_fields - 1,
            "default-sort-order-id": 0, "sort-orders": [{"order-id": 0, "fields": []}], "properties": request["properties"],
            "refs": {}, "snapshots": [], "snapshot-log": [], "metadata-log": [],
        });
        if version > Some(2) {
            json["next-row-id"] = 0.into();
        }
        if Self::write(io, folder, 1, &json).await?.is_some()
            && Self::write(io, folder, 1, &json).await?.is_some()
        {
            io.delete(&["v1.metadata.json", HINT].map(|name| format!("{folder}/metadata/{name}")))
                .await?;
            return Err(Error::unsupported(
                "the object store lacks the conditional writes that commit to a folder",
            )
            .with_hint("Use a REST catalog."));
        }
        Ok(())
    }

    /// `None`: the version exists.
    async fn write(io: &TableIo, folder: &str, number: u64, json: &Value) -> Result<Option<Self>> {
        let name = format!("v{number}.metadata.json");
        let text = json.to_string().into_bytes();
        if !io.put_if_absent(&format!("{folder}/metadata/{name}"), text.clone()).await? {
            return Ok(None);
        }
        let version = FolderVersion { folder: folder.to_owned(), name, number: Some(number), text };
        version.write_hint(io).await.map_err(|error| Error::unavailable(error.message()))?;
        Ok(Some(version))
    }

    /// Some readers trust the hint.
    pub async fn write_hint(&self, io: &TableIo) -> Result<()> {
        if !self.folder.contains("://") {
            // Hadoop's checksum of the old hint.
            io.delete(&[format!("{}/metadata/.{HINT}.crc", self.folder)]).await?;
        }
        io.put(
            &format!("{}/metadata/{HINT}", self.folder),
            (self.next_number()? - 1).to_string().into_bytes(),
        )
        .await
    }

    pub async fn commit(&self, io: &TableIo, updates: &[Value]) -> Result<Self> {
        let mut json = self.json()?;
        let own = format!("{}/metadata/{}", self.folder, self.name);
        let logged = json!({"metadata-file": own, "timestamp-ms": json["last-updated-ms"]});
        json["last-updated-ms"] =
            clock::unix_millis().max(json["last-updated-ms"].as_u64().unwrap_or(0) + 1).into();
        updates.iter().try_for_each(|update| apply(&mut json, update))?;
        let kept = json["properties"]["write.metadata.previous-versions-max"]
            .as_str()
            .and_then(|count| count.parse().ok());
        let log = array(&mut json["metadata-log"]);
        log.push(logged);
        let old =
            log.drain(..log.len().saturating_sub(kept.unwrap_or(DEFAULT_PREVIOUS_VERSIONS).max(1)));
        let old = Vec::from_iter(old.filter_map(|entry| {
            Some(format!(
                "{}/{}",
                self.folder,
                below(&self.folder, entry["metadata-file"].as_str()?)?
            ))
        }));
        let overtaken = || conflict("another writer has committed to the Iceberg table");
        // Otherwise the next version could be one that was deleted, or one of a new table in this
        // folder.
        if io.size(&own).await? != Some(self.text.len() as u64) {
            return Err(overtaken());
        }
        let next = Self::write(io, &self.folder, self.next_number()?, &json)
            .await?
            .ok_or_else(overtaken)?;
        if json["properties"]["write.metadata.delete-after-commit.enabled"] == "true" {
            // A failure only wastes space.
            io.delete(&old).await.ok();
        }
        Ok(next)
    }
}

fn array(json: &mut Value) -> &mut Vec<Value> {
    match json {
        Value::Array(items) => items,
        _ => {
            *json = json!([]);
            array(json)
        }
    }
}

fn apply(table: &mut Value, update: &Value) -> Result<()> {
    match update["action"].as_str().unwrap_or_default() {
        "add-snapshot" => {
            let snapshot = &update["snapshot"];
            table["last-sequence-number"] = snapshot["sequence-number"].clone();
            if let Some((first, rows)) =
                snapshot["first-row-id"].as_i64().zip(snapshot["added-rows"].as_i64())
            {
                table["next-row-id"] = (first + rows).into();
            }
            array(&mut table["snapshot-log"])
                .push(json!({"snapshot-id": snapshot["snapshot-id"], "timestamp-ms": snapshot["timestamp-ms"]}));
            array(&mut table["snapshots"]).push(snapshot.clone());
        }
        "set-snapshot-ref" => {
            table["current-snapshot-id"] = update["snapshot-id"].clone();
            ["snapshot-id", "type"]
                .into_iter()
                .for_each(|name| table["refs"]["main"][name] = update[name].clone());
        }
        "set-properties" => update["updates"]
            .as_object()
            .into_iter()
            .flatten()
            .for_each(|(name, value)| table["properties"][name] = value.clone()),
        "add-schema" => {
            table["last-column-id"] = update["last-column-id"].clone();
            array(&mut table["schemas"]).push(update["schema"].clone());
        }
        "set-current-schema" => {
            table["current-schema-id"] =
                json!(array(&mut table["schemas"]).last().map(|schema| &schema["schema-id"]))
        }
        "remove-snapshots" => {
            let ids = std::collections::BTreeSet::from_iter(
                update["snapshot-ids"].as_array().into_iter().flatten().map(Value::as_i64),
            );
            let is_removed = |entry: &Value| ids.contains(&entry["snapshot-id"].as_i64());
            for name in ["snapshots", "statistics", "partition-statistics"] {
                array(&mut table[name]).retain(|entry| !is_removed(entry));
            }
            // With a gap, the log would name the wrong snapshot for a time.
            let log = array(&mut table["snapshot-log"]);
            log.drain(..log.iter().rposition(is_removed).map_or(0, |at| at + 1));
        }
        other => return Err(Error::internal(format!("unknown metadata update {other}"))),
    }
    Ok(())
}
