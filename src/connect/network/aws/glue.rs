//! AWS Glue's schema registry. A message starts with the byte 3, a compression byte and the UUID of
//! its schema version.

use super::{AwsIdentity, AwsService};
use crate::access::{MAX_WHOLE_BYTES, too_large};
use crate::options::OptionReader;
use eddyline_formats::{Datum, SchemaSource};
use eddyline_types::{Error, Result, SqlState};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Read;
use std::time::Duration;

pub(crate) const SCHEMA_ARN: &str = "aws.glue.schema_arn";
const HEADER_VERSION: u8 = 3;
const UNCOMPRESSED: u8 = 0;
const ZLIB: u8 = 5;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct GlueRegistry {
    arn: String,
    identity: AwsIdentity,
    url: reqwest::Url,
}

impl GlueRegistry {
    pub fn parse(options: &mut OptionReader<'_>) -> Result<Option<Self>> {
        let Some(arn) = options.text(SCHEMA_ARN) else { return Ok(None) };
        let identity = AwsIdentity::parse(options)?;
        Ok(Some(GlueRegistry {
            arn: arn.to_owned(),
            url: identity.endpoint(options, "aws.endpoint_url", "glue")?,
            identity,
        }))
    }

    /// A schema with the header of its messages. The inner error means that it does not exist.
    async fn version(&self, request: Value, name: &str) -> Result<Result<(Vec<u8>, SchemaSource)>> {
        let glue = AwsService::new("Glue", &self.identity, &self.url, Duration::from_secs(5))?;
        let found = match glue.call("AWSGlue.GetSchemaVersion", request.to_string()).await {
            Err(exception) if exception.name == "EntityNotFoundException" => {
                return Ok(Err(Error::user(
                    SqlState::UNDEFINED_OBJECT,
                    format!("the schema registry has no schema {name}"),
                )));
            }
            response => response?.json(),
        };
        let parsed = || {
            let id = eddyline_formats::hexadecimal(
                &found["SchemaVersionId"].as_str()?.replace('-', ""),
            )?;
            let schema = SchemaSource::new(
                found["DataFormat"].as_str()?,
                found["SchemaDefinition"].as_str()?,
            );
            Some(([&[HEADER_VERSION, UNCOMPRESSED], &id[..]].concat(), schema))
        };
        let (header, schema) =
            parsed().ok_or_else(|| glue.client.error("the response has no schema"))?;
        Ok(if schema.kind == "PROTOBUF" { Err(unsupported()) } else { Ok((header, schema)) })
    }

    pub async fn latest(&self) -> Result<(Vec<u8>, SchemaSource)> {
        self.version(json!({ "SchemaId": { "SchemaArn": self.arn }, "SchemaVersionNumber": { "LatestVersion": true } }), &self.arn).await?
    }

    pub async fn schema(&self, id: [u8; 16]) -> Result<Result<SchemaSource>> {
        let id = Datum::Uuid(id).to_text()?.into_owned();
        Ok(self.version(json!({ "SchemaVersionId": id }), &id).await?.map(|(_, schema)| schema))
    }
}

pub(crate) fn unsupported() -> Error {
    Error::unsupported("Glue's schema registry is supported for Avro and JSON only")
}

/// Numbers schema versions, so that the decoder sees Confluent's wire format.
#[derive(Default)]
pub(crate) struct GlueVersions {
    numbers: BTreeMap<[u8; 16], u32>,
    last: u32,
}

impl GlueVersions {
    /// `None` if the bytes lack Glue's header.
    pub fn reframe(&mut self, message: &[u8]) -> Result<Option<Vec<u8>>> {
        let Some(([HEADER_VERSION, compression @ (UNCOMPRESSED | ZLIB), id @ ..], body)) =
            message.split_first_chunk::<18>()
        else {
            return Ok(None);
        };
        let number = self.numbers.entry(*id).or_insert_with(|| {
            self.last = self.last.wrapping_add(1);
            self.last
        });
        let mut framed = eddyline_formats::message::schema_prefix(*number);
        if *compression == UNCOMPRESSED {
            framed.extend_from_slice(body);
            return Ok(Some(framed));
        }
        match flate2::read::ZlibDecoder::new(body)
            .take(MAX_WHOLE_BYTES + 1)
            .read_to_end(&mut framed)
        {
            Ok(length) if length as u64 > MAX_WHOLE_BYTES => {
                Err(too_large("the decompressed message"))
            }
            Ok(_) => Ok(Some(framed)),
            Err(error) => Err(Error::user(
                SqlState::INVALID_TEXT,
                format!("the message cannot be decompressed: {error}"),
            )),
        }
    }

    pub fn id(&self, number: u32) -> Option<[u8; 16]> {
        self.numbers.iter().find(|(_, own)| **own == number).map(|(id, _)| *id)
    }

    pub fn forget(&mut self, number: u32) {
        self.numbers.retain(|_, own| *own != number);
    }
}
