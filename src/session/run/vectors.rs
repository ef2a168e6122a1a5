//! What a query needs for models and vectors: the results of its model calls, and the settings of
//! an index search.

use crate::session::Session;
use arrow::array::{Array, ArrayRef, AsArray, new_null_array};
use eddyline_connect::{CallOutcome, ExternalFunction, SpendRecorder};
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_serving::CancelToken;
use eddyline_serving::direct::{DirectPlan, VectorSearch};
use eddyline_sql::statement::SelectQuery;
use eddyline_types::Result;
use std::sync::Arc;

/// The parameters of a query, then the results of its model calls.
pub(super) async fn with_embeddings(
    session: &mut Session,
    select: &SelectQuery,
    given: &[ArrayRef],
    cancel: &CancelToken,
) -> Result<Vec<ArrayRef>> {
    let mut parameters = given.to_vec();
    for call in &select.embeddings {
        let texts = call.text.evaluate(&[], 1, &parameters, &[])?;
        if texts.is_null(0) || texts.as_string::<i32>().value(0).is_empty() {
            parameters.push(new_null_array(&call.endpoint.model_result_type(), 1));
            continue;
        }
        let endpoint = session.open_model(&call.endpoint)?;
        match cancel.race(endpoint.call(&[texts])).await? {
            CallOutcome::Results(vectors) => parameters.push(vectors),
            CallOutcome::Metered { result, .. } => parameters.push(result?),
            CallOutcome::Rejected(error)
            | CallOutcome::Failed(error)
            | CallOutcome::RetryAfter(_, error) => return Err(error),
        }
    }
    Ok(parameters)
}

/// `None`: the plan searches no vector index, or the session wants exact answers.
pub(super) fn search(session: &Session, plan: &DirectPlan) -> Option<VectorSearch> {
    if !plan.uses_vector_index || !session.variables.is_on("enable_indexscan") {
        return None;
    }
    let number = |name: &str| {
        session
            .variables
            .get(name)
            .and_then(|value| value.parse().ok())
            .filter(|number| *number > 0)
    };
    Some(VectorSearch {
        replicas: session.frontend.serving().replicas().clone(),
        ef: number("batch_hnsw_ef_search").or(number("hnsw.ef_search"))?,
        max_rows: number("hnsw.max_scan_tuples")?,
    })
}

impl Session {
    /// An endpoint for the model calls of a statement.
    pub(crate) fn open_model(&self, spec: &ConnectorSpec) -> Result<Arc<dyn ExternalFunction>> {
        let meta = self.frontend.coordinator().clone();
        let record: SpendRecorder = Arc::new(move |spend| {
            let meta = meta.clone();
            Box::pin(async move { meta.change_catalog(CatalogChange::Spend(spend)).await })
        });
        eddyline_connect::open_model(spec, &self.with_secrets(spec)?, record)
    }
}
