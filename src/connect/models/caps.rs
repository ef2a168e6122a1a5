//! The caps of a connection. Meta counts each request before it is sent, so they hold for all
//! queries, views and nodes together.

use super::chat::BYTES_PER_TOKEN;
use super::endpoint::bounded;
use super::external::{CallBudget, CallOutcome, ExternalFunction};
use crate::options::{OptionReader, invalid, refused};
use arrow::array::{ArrayRef, AsArray};
use async_trait::async_trait;
use eddyline_env::clock;
use eddyline_protocol::model_cap::{CAP_CONNECTION, CAP_PREFIX, ModelSpend, ModelUsage};
use eddyline_types::{Result, SqlState};
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A call that has reached a cap asks again after this long, because the clock may be set.
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// Sends a spend to meta.
pub type SpendRecorder = Arc<dyn Fn(ModelSpend) -> BoxFuture<'static, Result<()>> + Send + Sync>;

/// Takes the caps out of a call's options, as a spend of nothing.
pub(super) fn take_caps(all: &mut BTreeMap<String, String>) -> Result<Option<ModelSpend>> {
    let own = BTreeMap::from_iter(all.extract_if(.., |name, _| name.starts_with(CAP_PREFIX)));
    if own.is_empty() {
        return Ok(None);
    }
    let mut options = OptionReader::new(&own);
    let connection = options.required(CAP_CONNECTION, "the name of a connection")?.to_owned();
    let max_requests = bounded(&mut options, "cap_requests", i64::MAX as u64)?;
    let max_tokens = bounded(&mut options, "cap_tokens", i64::MAX as u64)?;
    let period = options.duration("cap_period", Duration::from_secs(86_400))?;
    if !(1..=u32::MAX.into()).contains(&period.as_secs()) {
        return Err(invalid("cap_period", &own["cap_period"], "1 second to 100 years"));
    }
    options.finish("a connection")?;
    if max_requests.or(max_tokens).is_none() {
        return Err(refused("option \"cap_period\" needs \"cap_tokens\" or \"cap_requests\""));
    }
    let (usage, period_ms) = (ModelUsage::default(), period.as_millis() as u64);
    Ok(Some(ModelSpend { connection, usage, period_ms, max_requests, max_tokens }))
}

pub(super) struct CappedModel {
    pub model: Arc<dyn ExternalFunction>,
    pub caps: ModelSpend,
    pub record: SpendRecorder,
}

impl CappedModel {
    async fn spend(&self, requests: u64, tokens: u64) -> Result<()> {
        let now_ms = clock::unix_millis();
        let period_start_ms = now_ms - now_ms % self.caps.period_ms;
        let usage = ModelUsage { period_start_ms, requests, tokens };
        (self.record)(ModelSpend { usage, ..self.caps.clone() }).await
    }
}

#[async_trait]
impl ExternalFunction for CappedModel {
    fn batch_size(&self) -> usize {
        self.model.batch_size()
    }

    fn concurrency(&self) -> usize {
        self.model.concurrency()
    }

    fn budget(&self) -> Option<CallBudget> {
        self.model.budget()
    }

    fn interval(&self) -> Duration {
        self.model.interval()
    }

    fn probe(&self) -> Vec<ArrayRef> {
        self.model.probe()
    }

    /// The texts are paid in advance, because a caller can cancel before the answer.
    async fn call(&self, arguments: &[ArrayRef]) -> Result<CallOutcome> {
        let texts = arguments.iter().filter_map(|column| column.as_string_opt::<i32>());
        let bytes: usize = texts.flat_map(|texts| texts.iter().flatten()).map(str::len).sum();
        let paid = bytes.div_ceil(BYTES_PER_TOKEN) as u64;
        match self.spend(1, paid).await {
            Err(error) if error.sqlstate() == SqlState::CONFIGURATION_LIMIT_EXCEEDED => {
                let left_ms = self.caps.period_ms - clock::unix_millis() % self.caps.period_ms;
                let pause = Duration::from_millis(left_ms).min(MAX_PAUSE);
                return Ok(CallOutcome::RetryAfter(pause, error));
            }
            other => other?,
        }
        let outcome = self.model.call(arguments).await?;
        if let CallOutcome::Metered { tokens, .. } = outcome
            && tokens > paid
            && self.caps.max_tokens.is_some()
        {
            self.spend(0, tokens - paid).await?;
        }
        Ok(outcome)
    }
}
