//! Clients of OpenAI's API, which most model servers also speak.
//!
//! `endpoint` has the common options and the HTTP exchange, `embeddings` and `chat` the two kinds
//! of request, and `answer_type` the typed results of the latter. `caps` limits what they spend.

mod answer_type;
pub(crate) mod caps;
mod chat;
mod embeddings;
mod endpoint;
pub(crate) mod external;

use crate::common::redact::Redactor;
use crate::models::external::ExternalFunction;
use eddyline_protocol::ConnectorSpec;
use eddyline_types::Result;
use std::sync::Arc;

/// Validates the options of a model call without connecting. `revealed` is `declared` with its
/// secrets decrypted.
pub fn open_model(
    declared: &ConnectorSpec,
    revealed: &ConnectorSpec,
    record: caps::SpendRecorder,
) -> Result<Arc<dyn ExternalFunction>> {
    let redactor = Redactor::new(declared, revealed);
    let mut spec = revealed.clone();
    let caps = redactor.result(caps::take_caps(&mut spec.options))?;
    let model: Arc<dyn ExternalFunction> = match spec.chat_result() {
        Some(result) => {
            Arc::new(redactor.result(chat::ChatModel::parse(&spec, result, redactor.clone()))?)
        }
        None => {
            Arc::new(redactor.result(embeddings::EmbeddingModel::parse(&spec, redactor.clone()))?)
        }
    };
    Ok(match caps {
        Some(caps) => Arc::new(caps::CappedModel { model, caps, record }),
        None => model,
    })
}
