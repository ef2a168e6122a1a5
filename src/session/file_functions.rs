//! Files for `read_csv()` and its like. The binder cannot wait for I/O: it notes the files that it
//! needs, and runs again once they are sampled.

use crate::connectors::AuthorizedConnector;
use crate::outcome::Notice;
use crate::session::Session;
use crate::session::caches::MAX_SCHEMAS;
use eddyline_connect::{FileSnapshot, IcebergQuery, InferredSchema};
use eddyline_protocol::{ColumnDef, ConnectorSpec};
use eddyline_sql::statement::NEW_RELATION;
use eddyline_system::TableSource;
use eddyline_system::stream_table::stream_table;
use eddyline_types::Result;
use futures::{StreamExt, TryFutureExt};
use std::sync::Arc;

impl Session {
    /// Authorizes a connector that belongs to no relation yet.
    pub(crate) fn own_connector(&self, spec: &ConnectorSpec) -> Result<AuthorizedConnector> {
        self.frontend.authorizer(&self.view.stored()).resolve(self.user(), NEW_RELATION, spec)
    }

    /// A source's schema and the name of its encoding.
    pub async fn infer_schema(&self, spec: &ConnectorSpec) -> Result<(InferredSchema, String)> {
        let AuthorizedConnector { spec, redactor, access } = self.own_connector(spec)?;
        redactor.result(Box::pin(eddyline_connect::infer_schema(&spec, &access)).await)
    }

    pub(crate) async fn sample_files(&mut self, files: ConnectorSpec) -> Result<()> {
        let (schema, _) = self.infer_schema(&files).await?;
        self.notices.extend(inference_notices(&schema));
        self.files.known.retain(|(spec, _)| *spec != files);
        self.files.known.truncate(MAX_SCHEMAS - 1);
        self.files.known.insert(0, (files, schema));
        self.files.fresh = self.files.fresh.map(|count| count + 1);
        Ok(())
    }

    /// For the buffers of one scan or export.
    pub(crate) fn file_memory_bytes(&self) -> usize {
        self.frontend.limits().query_memory_bytes / 4
    }

    pub(crate) fn iceberg_table(&self, connector: AuthorizedConnector) -> Arc<dyn TableSource> {
        let schema = eddyline_protocol::catalog::schema_of(&connector.spec.columns);
        let (shared, memory_bytes) =
            (Arc::new((connector, self.files.snapshots.clone())), self.file_memory_bytes());
        let open = move |scan, time: eddyline_env::clock::StatementTime| {
            let (redactor, shared) = (shared.0.redactor.clone(), shared.clone());
            let rows = async move {
                let (AuthorizedConnector { spec, access, .. }, snapshots) = &*shared;
                let mut loaded = snapshots.lock().await;
                loaded.retain(|(statement, ..)| *statement == time.statement);
                let table = match loaded.iter().find(|(_, known, _)| known.options == spec.options)
                {
                    Some((.., table)) => table.clone(),
                    None => Arc::new(IcebergQuery::open(spec, access).await?),
                };
                loaded.push((time.statement, spec.clone(), table.clone()));
                Ok(table.rows(spec.columns.clone(), scan, memory_bytes))
            };
            rows.try_flatten_stream().map(move |batch| redactor.result(batch)).boxed()
        };
        eddyline_system::external_table::external_table(schema, Arc::new(open))
    }

    /// A table that lists and reads the files for each scan.
    pub(crate) fn file_table(
        &self,
        files: &ConnectorSpec,
        columns: &[ColumnDef],
    ) -> Result<Arc<dyn TableSource>> {
        let mut spec = ConnectorSpec { columns: columns.to_vec(), ..files.clone() };
        if files.columns.is_empty() {
            self.files.get(files)?.configure(&mut spec);
        }
        if spec.has_snapshots() {
            return Ok(self.iceberg_table(self.own_connector(&spec)?));
        }
        let (connector, frontend) = (Arc::new(self.own_connector(&spec)?), self.frontend.clone());
        let open = move || {
            let (connector, spec, frontend) =
                (connector.clone(), connector.spec.clone(), frontend.clone());
            let rows = async move {
                FileSnapshot::list(&spec, &frontend.limits().access).await.map(FileSnapshot::rows)
            };
            rows.try_flatten_stream().map(move |batch| connector.redactor.result(batch)).boxed()
        };
        stream_table(eddyline_protocol::catalog::schema_of(columns), Box::new(open))
    }
}

/// What inference has decided besides the columns.
pub fn inference_notices(schema: &InferredSchema) -> Vec<Notice> {
    let options = Some(schema.option_list())
        .filter(|list| !list.is_empty())
        .map(|list| format!("detected {list}"));
    options.iter().chain(&schema.notes).map(Notice::notice).collect()
}
