//! `POST /chat/completions`: the answer to one prompt. The API has no batches, so several requests
//! are in flight instead.

use super::answer_type::AnswerType;
use super::endpoint::{ModelEndpoint, bounded};
use crate::common::redact::Redactor;
use crate::models::external::{CallBudget, CallOutcome, ExternalFunction};
use crate::options::{OptionReader, invalid};
use arrow::array::{ArrayRef, AsArray, StringArray};
use async_trait::async_trait;
use eddyline_protocol::{ColumnDef, ConnectorSpec};
use eddyline_types::{Error, Result, SqlState};
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

const DEFAULT_CONCURRENCY: u64 = 8;
const MAX_CONCURRENCY: u64 = 256;
const MAX_RESPONSE_BYTES: usize = 4 << 20;
/// The estimate for an endpoint that reports no usage.
pub(super) const BYTES_PER_TOKEN: usize = 4;

pub(super) struct ChatModel {
    endpoint: ModelEndpoint,
    system_prompt: Option<String>,
    answer_type: AnswerType,
    concurrency: usize,
    budget: Option<CallBudget>,
}

#[derive(Deserialize)]
struct ChatResponse {
    choices: [ChatChoice; 1],
    #[serde(default)]
    usage: Value,
}

#[derive(Deserialize)]
struct ChatChoice {
    message: ChatMessage,
    finish_reason: Option<String>,
}

/// The finish reasons of a whole answer. Services have names of their own for one that is cut off.
const COMPLETE: [&str; 6] = ["", "stop", "eos", "eos_token", "end_turn", "stop_sequence"];

/// Some services send a list of parts.
fn joined_text<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> std::result::Result<Option<String>, D::Error> {
    Ok(match serde_json::Value::deserialize(deserializer)? {
        serde_json::Value::String(text) => Some(text),
        serde_json::Value::Array(parts) => {
            let texts = Vec::from_iter(
                parts
                    .iter()
                    .filter(|part| part["type"] == "text")
                    .filter_map(|part| part["text"].as_str()),
            );
            (!texts.is_empty()).then(|| texts.concat())
        }
        _ => None,
    })
}

#[derive(Deserialize)]
struct ChatMessage {
    #[serde(default, deserialize_with = "joined_text")]
    content: Option<String>,
    refusal: Option<String>,
}

fn budget(options: &mut OptionReader<'_>) -> Result<Option<CallBudget>> {
    let most = i64::MAX as u64;
    let (requests, tokens) =
        (bounded(options, "budget_requests", most)?, bounded(options, "budget_tokens", most)?);
    let period = options.duration("budget_period", Duration::from_secs(86_400))?;
    let has_limit = requests.or(tokens).is_some();
    match options.text("budget_period") {
        Some(given) if !(1..=u32::MAX.into()).contains(&period.as_secs()) => {
            Err(invalid("budget_period", given, "1 second to 100 years"))
        }
        Some(_) if !has_limit => Err(Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            "option \"budget_period\" needs \"budget_tokens\" or \"budget_requests\"",
        )),
        _ => Ok(has_limit.then_some(CallBudget { requests, tokens, period })),
    }
}

impl ChatModel {
    pub fn parse(spec: &ConnectorSpec, result: &ColumnDef, redactor: Redactor) -> Result<Self> {
        let mut options = OptionReader::new(&spec.options);
        let mut endpoint = ModelEndpoint::parse(&mut options, "chat/completions", redactor)?;
        if let Some(given) = options.text("temperature") {
            let temperature =
                given.trim().parse::<f64>().ok().filter(|number| (0.0..=2.0).contains(number));
            endpoint.body["temperature"] = temperature
                .ok_or_else(|| invalid("temperature", given, "a number from 0 to 2"))?
                .into();
        }
        // OpenAI's reasoning models refuse the first name, and older servers the second.
        for name in ["max_tokens", "max_completion_tokens"] {
            bounded(&mut options, name, i32::MAX as u64)?
                .into_iter()
                .for_each(|limit| endpoint.body[name] = limit.into());
        }
        let system_prompt = options.text("system_prompt").map(str::to_owned);
        let concurrency = bounded(&mut options, "concurrency", MAX_CONCURRENCY)?
            .unwrap_or(DEFAULT_CONCURRENCY) as usize;
        let budget = budget(&mut options)?;
        options.finish(spec.model_function())?;
        Ok(ChatModel {
            endpoint,
            system_prompt,
            answer_type: AnswerType::new(result)?,
            concurrency,
            budget,
        })
    }

    fn request(&self, prompt: &str) -> String {
        let messages = self
            .system_prompt
            .iter()
            .map(|text| ("system", text.as_str()))
            .chain([("user", prompt)]);
        let mut body = self.endpoint.body.clone();
        body["messages"] =
            messages.map(|(role, content)| json!({ "role": role, "content": content })).collect();
        match self.answer_type.response_format() {
            Some(format) => format!("{{\"response_format\":{format},{}", &body.to_string()[1..]),
            None => body.to_string(),
        }
    }

    fn outcome(&self, request_bytes: usize, body: &[u8]) -> CallOutcome {
        let failed = |why: &str| CallOutcome::Failed(self.endpoint.unavailable(why));
        let Ok(ChatResponse { choices: [ChatChoice { message, finish_reason }], usage }) =
            serde_json::from_slice(body)
        else {
            return failed(&format!(
                "sends no chat completion: {}",
                self.endpoint.quoted(&String::from_utf8_lossy(body))
            ));
        };
        let estimate = (request_bytes + message.content.as_ref().map_or(0, String::len))
            .div_ceil(BYTES_PER_TOKEN);
        let tokens =
            usage["total_tokens"].as_u64().filter(|tokens| *tokens > 0).unwrap_or(estimate as u64);
        let unusable = |why: &str| Err(Error::user(SqlState::DATA_EXCEPTION, why));
        let result = match (
            finish_reason.as_deref(),
            message.refusal.filter(|text| !text.is_empty()),
            message.content,
        ) {
            (Some(reason @ ("error" | "abort")), ..) => {
                return failed(&format!("ends its answer with \"{reason}\""));
            }
            (_, Some(refusal), _) => {
                unusable(&format!("the model refused: {}", self.endpoint.quoted(&refusal)))
            }
            (Some("length"), ..) => unusable("the model's answer was truncated at its token limit"),
            (Some("content_filter"), ..) => {
                unusable("the model's answer was withheld by a content filter")
            }
            (Some(reason), ..) if !COMPLETE.contains(&reason) => unusable(&format!(
                "the model's answer is incomplete: it ends with {}",
                self.endpoint.quoted(reason)
            )),
            (.., None) => unusable("the model's answer has no content"),
            (.., Some(content)) => self.answer_type.value(&content).or_else(|error| {
                unusable(&format!(
                    "the model's answer does not fit the result type: {}: {}",
                    error.message(),
                    self.endpoint.quoted(&content)
                ))
            }),
        };
        CallOutcome::Metered { result: self.endpoint.redactor.result(result), tokens }
    }
}

#[async_trait]
impl ExternalFunction for ChatModel {
    fn batch_size(&self) -> usize {
        1
    }

    fn concurrency(&self) -> usize {
        self.concurrency
    }

    fn interval(&self) -> Duration {
        self.endpoint.interval
    }

    fn budget(&self) -> Option<CallBudget> {
        self.budget
    }

    fn probe(&self) -> Vec<ArrayRef> {
        vec![Arc::new(StringArray::from(vec!["Say OK."]))]
    }

    async fn call(&self, arguments: &[ArrayRef]) -> Result<CallOutcome> {
        let request = self.request(arguments[0].as_string::<i32>().value(0));
        let request_bytes = request.len();
        self.endpoint
            .post(request, MAX_RESPONSE_BYTES, |body| Ok(self.outcome(request_bytes, body)))
            .await
    }
}
