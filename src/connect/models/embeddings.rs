//! `POST /embeddings`: a vector for each of several texts.

use super::endpoint::{ModelEndpoint, bounded};
use crate::common::redact::Redactor;
use crate::models::external::{CallOutcome, ExternalFunction};
use crate::options::OptionReader;
use arrow::array::{ArrayRef, AsArray, StringArray};
use async_trait::async_trait;
use eddyline_protocol::ConnectorSpec;
use eddyline_types::{Result, vector};
use serde::Deserialize;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

const DEFAULT_BATCH: u64 = 64;
/// OpenAI's limit.
const MAX_BATCH: u64 = 2048;
/// The response size limit per text: the longest vector with one line per element.
const BYTES_PER_TEXT: usize = 48 * vector::MAX_DIMENSIONS;

pub(super) struct EmbeddingModel {
    endpoint: ModelEndpoint,
    dimensions: Option<usize>,
    batch_size: usize,
}

#[derive(Deserialize)]
struct EmbeddingResponse {
    data: Vec<Embedding>,
}

#[derive(Deserialize)]
struct Embedding {
    #[serde(default)]
    index: usize,
    embedding: Vec<f32>,
}

impl EmbeddingModel {
    pub fn parse(spec: &ConnectorSpec, redactor: Redactor) -> Result<Self> {
        let mut options = OptionReader::new(&spec.options);
        // Numbers are the default encoding everywhere, and some services refuse `encoding_format`.
        let mut endpoint = ModelEndpoint::parse(&mut options, "embeddings", redactor)?;
        let dimensions = bounded(&mut options, "dimensions", vector::MAX_DIMENSIONS as u64)?
            .map(|length| length as usize);
        dimensions.into_iter().for_each(|length| endpoint.body["dimensions"] = length.into());
        let batch_size =
            bounded(&mut options, "batch_size", MAX_BATCH)?.unwrap_or(DEFAULT_BATCH) as usize;
        options.finish(spec.model_function())?;
        Ok(EmbeddingModel { endpoint, dimensions, batch_size })
    }

    fn vectors(&self, body: &[u8], count: usize) -> Result<Vec<Vec<f32>>> {
        let EmbeddingResponse { mut data } = serde_json::from_slice(body)
            .map_err(|error| self.endpoint.unavailable(&format!("sends no embeddings: {error}")))?;
        if data.len() != count {
            return Err(self
                .endpoint
                .unavailable(&format!("sends {} embeddings for {count} texts", data.len())));
        }
        data.sort_by_key(|item| item.index);
        let length =
            self.dimensions.or(data.first().map(|first| first.embedding.len())).unwrap_or(0);
        let checked = |Embedding { embedding, .. }| match vector::check(&embedding)
            .and_then(|()| vector::check_length(&embedding, length))
        {
            Ok(()) => Ok(embedding),
            Err(error) => Err(self
                .endpoint
                .unavailable(&format!("sends a wrong embedding: {}", error.message()))),
        };
        data.into_iter().map(checked).collect()
    }
}

#[async_trait]
impl ExternalFunction for EmbeddingModel {
    fn batch_size(&self) -> usize {
        self.batch_size
    }

    fn interval(&self) -> Duration {
        self.endpoint.interval
    }

    fn probe(&self) -> Vec<ArrayRef> {
        vec![Arc::new(StringArray::from(vec!["test"]))]
    }

    async fn call(&self, arguments: &[ArrayRef]) -> Result<CallOutcome> {
        let texts =
            Vec::from_iter(arguments[0].as_string::<i32>().iter().map(Option::unwrap_or_default));
        let mut body = self.endpoint.body.clone();
        body["input"] = json!(texts);
        let read = |bytes: &[u8]| {
            // A model can fail on one text, and send a vector of nulls for it.
            Ok(self.vectors(bytes, texts.len()).map_or_else(CallOutcome::Failed, |vectors| {
                CallOutcome::Results(vector::column(vectors.into_iter().map(Some)))
            }))
        };
        self.endpoint.post(body.to_string(), BYTES_PER_TEXT * texts.len(), read).await
    }
}
