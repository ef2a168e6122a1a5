//! Clients of OpenAI's API, which most model servers also speak.
//!
//! `endpoint` has the common options and the HTTP exchange, `embeddings` and `chat` the two kinds
//! of request, and `answer_type` the typed results of the latter.

mod answer_type;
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
) -> Result<Arc<dyn ExternalFunction>> {
    let redactor = Redactor::new(declared, revealed);
    Ok(match revealed.chat_result() {
        Some(result) => {
            Arc::new(redactor.result(chat::ChatModel::parse(revealed, result, redactor.clone()))?)
        }
        None => Arc::new(
            redactor.result(embeddings::EmbeddingModel::parse(revealed, redactor.clone()))?,
        ),
    })
}
