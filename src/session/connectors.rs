//! The one place where a connector gets its secrets and is authorized: when it is created or
//! altered, and each time it opens.
//!
//! The checks are made on the resolved options, with the privileges that the relation's owner has
//! at that moment.

use crate::frontend::Frontend;
use crate::session_catalog::SessionCatalog;
use eddyline_connect::access::AccessPolicy;
use eddyline_connect::{ConnectorOwner, ExternalFunction, Redactor, SecretVault, SpendRecorder};
use eddyline_protocol::{Catalog, ConnectorSpec, Frontiers, Relation, RelationKind};
use eddyline_protocol::{Job, JobStatus};
use eddyline_serving::ClusterView;
use eddyline_types::{ObjectId, Result};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A connector that may be opened.
pub struct AuthorizedConnector {
    /// With the values of its secrets.
    pub spec: ConnectorSpec,
    /// Keeps its credentials out of errors.
    pub redactor: Redactor,
    /// For the files that it learns of while it runs.
    pub access: AccessPolicy,
}

/// Resolves a connector's secrets and checks its owner's privileges.
pub struct ConnectorAuthorizer<'a> {
    /// Decrypts secrets.
    pub vault: &'a SecretVault,
    /// What the server's settings allow.
    pub access: &'a AccessPolicy,
    /// Has the secrets and the privileges.
    pub catalog: &'a Catalog,
}

impl ConnectorAuthorizer<'_> {
    /// The connector of a relation.
    pub fn connector(
        &self,
        relation: &Relation,
        spec: &ConnectorSpec,
    ) -> Result<AuthorizedConnector> {
        self.altered(relation, spec, None)
    }

    /// The same for a connector that had other options before.
    pub fn altered(
        &self,
        relation: &Relation,
        spec: &ConnectorSpec,
        before: Option<&BTreeMap<String, String>>,
    ) -> Result<AuthorizedConnector> {
        let owner = ConnectorOwner::new(self.catalog, &relation.owner);
        // The transaction that stages a relation has checked it, perhaps against objects that are
        // not committed yet.
        if !owner.is_superuser() && !self.catalog.staged.contains_key(&relation.id) {
            if let Some((connection, own)) = eddyline_sql::connection_of(&relation.definition) {
                owner.check_connection(spec, &connection, &own, before)?;
            }
            owner.check_secrets(spec)?;
        }
        self.resolve(&relation.owner, relation.id, spec)
    }

    /// Reveals the secrets of a connector whose owner may use them, and checks the files and stores
    /// that it then names.
    pub(crate) fn resolve(
        &self,
        owner: &str,
        relation: ObjectId,
        spec: &ConnectorSpec,
    ) -> Result<AuthorizedConnector> {
        let revealed = self.vault.reveal(spec, &self.catalog.secrets_of(relation))?;
        let redactor = Redactor::new(spec, &revealed);
        redactor.result(self.access.authorize(
            spec,
            &revealed,
            ConnectorOwner::new(self.catalog, owner),
        ))?;
        Ok(AuthorizedConnector {
            spec: revealed,
            redactor,
            access: self.access.for_owner(ConnectorOwner::new(self.catalog, owner)),
        })
    }

    /// An endpoint for the model calls of a view or sink. The call may stand in a view that it
    /// reads, which has its own owner's privileges.
    pub fn endpoint(
        &self,
        relation: &Relation,
        spec: &ConnectorSpec,
        record: SpendRecorder,
    ) -> Result<Arc<dyn ExternalFunction>> {
        let check =
            |of: &Relation| ConnectorOwner::new(self.catalog, &of.owner).check_endpoint(spec);
        if !self.catalog.staged.contains_key(&relation.id)
            && !self.calling_views(relation).into_iter().any(|view| check(view).is_ok())
        {
            check(relation)?;
        }
        eddyline_connect::open_model(
            spec,
            &self.vault.reveal(spec, &self.catalog.secrets_of(relation.id))?,
            record,
        )
    }

    /// The views in a relation's query that may call a model, themselves or through a function.
    fn calling_views(&self, relation: &Relation) -> Vec<&Relation> {
        let inputs = |of: &Relation| {
            of.depends_on
                .iter()
                .filter_map(|id| self.catalog.relations.get(id))
                .map(Arc::as_ref)
                .collect::<Vec<_>>()
        };
        let mut views = BTreeMap::new();
        let mut open = inputs(relation);
        while let Some(input) = open.pop() {
            if input.kind() == RelationKind::View && views.insert(input.id, input).is_none() {
                open.extend(inputs(input));
            }
        }
        let calls = |of: &Relation| eddyline_sql::mentions_models(&of.definition);
        views
            .into_values()
            .filter(|view| {
                calls(view)
                    || inputs(view)
                        .into_iter()
                        .any(|input| input.function().is_some() && calls(input))
            })
            .collect()
    }
}

impl Frontend {
    /// Authorizes connectors by the privileges in a catalog.
    pub fn authorizer<'a>(&'a self, catalog: &'a Catalog) -> ConnectorAuthorizer<'a> {
        ConnectorAuthorizer { vault: self.vault(), access: &self.limits().access, catalog }
    }
}

/// A session's catalog as the system tables see it: with today's names in definitions, and without
/// credentials.
pub(crate) struct RedactedView {
    view: Arc<SessionCatalog>,
    /// The last catalog, and the same redacted.
    last: Mutex<Option<(Arc<Catalog>, Arc<Catalog>)>>,
}

impl RedactedView {
    pub fn of(view: &Arc<SessionCatalog>) -> Arc<Self> {
        Arc::new(RedactedView { view: view.clone(), last: Mutex::default() })
    }
}

impl ClusterView for RedactedView {
    fn catalog(&self) -> Arc<Catalog> {
        let catalog = self.view.catalog();
        let mut last = self.last.lock();
        last.take_if(|(known, _)| !Arc::ptr_eq(known, &catalog));
        last.get_or_insert_with(|| {
            (
                catalog.clone(),
                Arc::new(eddyline_sql::redacted_catalog(&self.view.with_current_names(&catalog))),
            )
        })
        .1
        .clone()
    }

    fn replacements(&self) -> Vec<(Arc<Relation>, Arc<Job>)> {
        let stored = self.view.stored();
        let own = self.view.catalog();
        let shown = stored.pending_replacements().filter_map(|(new, pending)| {
            let relation = Relation {
                definition: eddyline_sql::redacted_definition(new),
                created_ms: new.created_ms,
                ..Relation::clone(own.relations.get(&pending.old)?)
            };
            Some((
                Arc::new(relation),
                Arc::new(Job {
                    status: JobStatus::Creating,
                    ..Job::clone(stored.jobs.get(&new.id.into())?)
                }),
            ))
        });
        shown.collect()
    }

    fn frontiers(&self) -> Arc<Frontiers> {
        self.view.frontiers()
    }
}
