//! Where the files of a source or sink are: `path` in our spelling (`file`), or RisingWave's
//! options (`fs`, `s3`, `azblob`, `gcs`).

use crate::access::FileLocation;
use crate::options::{OptionReader, invalid};
use eddyline_protocol::ConnectorSpec;
use eddyline_types::Result;

/// The options of a connector whose name is a URL scheme.
struct BucketOptions {
    bucket: &'static str,
    folder: &'static str,
    /// Options, and the corresponding URL parameters.
    parameters: &'static [(&'static str, &'static str)],
}

const S3: BucketOptions = BucketOptions {
    bucket: "s3.bucket_name",
    folder: "s3.path",
    parameters: &[
        ("s3.region_name", "region"),
        ("s3.endpoint_url", "endpoint"),
        ("s3.credentials.access", "access_key_id"),
        ("s3.credentials.secret", "secret_access_key"),
        ("s3.assume_role", "role_arn"),
        ("s3.external_id", "external_id"),
        ("s3.kms_key_id", "kms_key_id"),
    ],
};

const AZURE: BucketOptions = BucketOptions {
    bucket: "azblob.container_name",
    folder: "azblob.path",
    parameters: &[
        ("azblob.endpoint_url", "endpoint"),
        ("azblob.credentials.account_name", "account_name"),
        ("azblob.credentials.account_key", "account_key"),
        ("azblob.credentials.sas_token", "sas_token"),
    ],
};

const GCS: BucketOptions = BucketOptions {
    bucket: "gcs.bucket_name",
    folder: "gcs.path",
    parameters: &[
        ("gcs.endpoint_url", "endpoint"),
        ("gcs.credential", "credential"),
        ("gcs.service_account", "service_account"),
    ],
};

/// The path or URL of a source's files or of a sink's folder.
pub(super) fn path(
    spec: &ConnectorSpec,
    options: &mut OptionReader<'_>,
    is_source: bool,
) -> Result<String> {
    let names = match spec.connector.as_str() {
        "s3" => S3,
        "azblob" => AZURE,
        "gcs" => GCS,
        "fs" => return Ok(options.required("fs.path", "the folder")?.to_owned()),
        _ if is_source => {
            return Ok(options
                .required(
                    "path",
                    "a path or URL such as '/dir/flights-*.csv' or \
                     's3://bucket/prefix/*.parquet?region=..'",
                )?
                .to_owned());
        }
        _ => {
            return Ok(options
                .required(
                    "path",
                    "a path or URL such as '/dir/' or 's3://bucket/prefix/?region=..'",
                )?
                .to_owned());
        }
    };
    let bucket = options.required(names.bucket, "the bucket")?;
    let folder = options.text(names.folder).unwrap_or_default();
    if format!("{bucket}{folder}").contains('?') {
        return Err(invalid(names.folder, folder, "a bucket and a folder without a question mark"));
    }
    let mut url = format!("{}://{bucket}/{}", spec.connector, folder.trim_start_matches('/'));
    if is_source {
        let pattern = options.text("match_pattern").unwrap_or("**");
        // It would be read as the URL's parameters.
        if crate::access::query_start(pattern) < pattern.len() {
            return Err(invalid("match_pattern", pattern, "a pattern without \"?name=\""));
        }
        url = format!("{}/{pattern}", url.trim_end_matches('/'));
    }
    let encoded = |value: &str| {
        form_urlencoded::byte_serialize(value.as_bytes()).collect::<String>().replace('+', "%20")
    };
    let query: Vec<String> = names
        .parameters
        .iter()
        .filter_map(|(given, name)| Some(format!("{name}={}", encoded(options.text(given)?))))
        .collect();
    Ok(if query.is_empty() { url } else { format!("{url}?{}", query.join("&")) })
}

/// The location that access control checks. A `match_pattern` stays within its store.
pub(crate) fn file_location(spec: &ConnectorSpec) -> Result<FileLocation> {
    FileLocation::parse(&path(spec, &mut OptionReader::new(&spec.options), false)?)
}
