//! Protocol-independent change feeds, with privilege checks and retention.

use crate::frontend::Frontend;
use crate::meta_client::MetaClient;
use crate::session::Session;
use arrow::datatypes::SchemaRef;
use eddyline_env::clock;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::database::split_schema;
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_protocol::subscription::FEED_RETENTION_MS;
use eddyline_protocol::{Relation, RelationKind};
use eddyline_raft_meta::MetaRequest;
use eddyline_serving::feed::{FeedEvent, FeedMetaClient, FeedStart, FeedSubscriber};
use eddyline_serving::health::HealthStatus;
use eddyline_types::{Epoch, Error, JobId, ObjectId, Result, SqlState};
use futures::future::BoxFuture;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A change feed that ends when its user loses access.
pub struct ChangeFeed {
    follower: FeedSubscriber,
    frontend: Frontend,
    user: String,
    /// The catalog version of the last privilege check.
    checked: u64,
    /// The relation that last had the name under which the feed was opened.
    named: Box<Relation>,
}

struct FeedMetaAdapter(Arc<dyn MetaClient>);

impl FeedMetaClient for FeedMetaAdapter {
    fn keep(&self, relation: ObjectId) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let now_ms = clock::unix_millis();
            let until_ms = now_ms + FEED_RETENTION_MS;
            // Skip the update if it would barely extend the retention.
            let known = self.0.catalog().followed.get(&relation).copied().unwrap_or_default();
            if known + FEED_RETENTION_MS / 10 > until_ms {
                return Ok(());
            }
            self.0.change_catalog(CatalogChange::Follow { relation, now_ms, until_ms }).await
        })
    }

    fn commit(&self, relation: ObjectId) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.0
                .request(MetaRequest::RequestCheckpoint { job: JobId::from(relation) })
                .await
                .map(drop)
        })
    }
}

impl Session {
    /// Subscribes to a table, a materialized view, or the relation of a subscription.
    pub async fn follow(&self, relation: &Relation, from: FeedStart) -> Result<ChangeFeed> {
        // The client may resume from a position that another frontend gave it.
        self.frontend.coordinator().catch_up().await;
        let catalog = self.frontend.catalog();
        // Its schema has another name in the catalog of all databases.
        let relation = catalog.relations.get(&relation.id).map_or(relation, Arc::as_ref);
        if !catalog.has_privilege(
            self.user(),
            Privilege::Usage,
            &PrivilegeObject::Schema(relation.schema_name.clone()),
        ) {
            let message =
                format!("permission denied for schema {}", split_schema(&relation.schema_name).1);
            return Err(Error::user(SqlState::INSUFFICIENT_PRIVILEGE, message));
        }
        let of = relation.subscription().and_then(|s| catalog.relations.get(&s.of));
        let relation = of.map_or(relation, |of| of.as_ref());
        if relation.table.is_none() || matches!(relation.kind(), RelationKind::Index) {
            let message =
                format!("cannot subscribe to {} \"{}\"", relation.kind().name(), relation.name);
            return Err(Error::user(SqlState::WRONG_OBJECT_TYPE, message)
                .with_hint("Subscribe to a table or a materialized view."));
        }
        let user = self.user().to_owned();
        check(&self.frontend, &user, relation.id, &relation.name)?;
        let keeper = Arc::new(FeedMetaAdapter(self.frontend.coordinator().clone()));
        let follower = self.frontend.serving().feeds().follow(relation.id, from, keeper).await?;
        Ok(ChangeFeed {
            follower,
            frontend: self.frontend.clone(),
            user,
            checked: catalog.version,
            named: Box::new(relation.clone()),
        })
    }

    /// The name under which a subscription keeps this user's cursor. A role that does not own the
    /// subscription has cursors of its own.
    pub(crate) fn stored_cursor_name(&self, subscription: ObjectId, name: &str) -> String {
        if self.frontend.catalog().owns(self.user(), &PrivilegeObject::Relation(subscription)) {
            return name.to_owned();
        }
        // No identifier contains the separator.
        format!("{}\0{name}", self.user())
    }
}

fn check(frontend: &Frontend, user: &str, relation: ObjectId, name: &str) -> Result<()> {
    let catalog = frontend.catalog();
    if catalog
        .relations
        .get(&catalog.feed_successor(relation))
        .map_or(catalog.is_superuser(user), |relation| catalog.may_select(user, relation))
    {
        return Ok(());
    }
    Err(Error::user(
        SqlState::INSUFFICIENT_PRIVILEGE,
        format!("permission denied for relation {name}"),
    ))
}

fn definition_tag(relation: &Relation) -> String {
    let mut hasher = DefaultHasher::new();
    relation
        .columns
        .iter()
        .for_each(|column| (&column.name, &column.data_type, column.hidden).hash(&mut hasher));
    format!("{}-{:x}", relation.id, hasher.finish())
}

impl ChangeFeed {
    /// Visible columns of the relation when the feed began.
    pub fn schema(&self) -> &SchemaRef {
        self.follower.schema()
    }

    /// The last epoch that was delivered completely.
    pub fn position(&self) -> Epoch {
        self.follower.position()
    }

    /// Why changes are missing, if the relation was stalled or had failed at the last health
    /// sample.
    pub fn warning(&self) -> Option<String> {
        let report = self.frontend.monitor().report();
        let problem = report
            .get(&self.follower.relation())?
            .problem()
            .filter(|problem| problem.reason.status > HealthStatus::Lagging)?;
        Some(problem.cause(&self.frontend.catalog(), &self.user))
    }

    /// An opaque tag of the relation that has the feed's name, and of its columns, as of
    /// [`Self::refresh_definition`].
    pub fn definition(&self) -> String {
        definition_tag(&self.named)
    }

    /// Returns whether the tag has changed.
    pub fn refresh_definition(&mut self) -> bool {
        let catalog = self.frontend.catalog();
        let mut relations =
            catalog.relations.get(&self.named.id).into_iter().chain(catalog.relations.values());
        let current = relations.find(|other| {
            other.name == self.named.name && other.schema_name == self.named.schema_name
        });
        let Some(changed) = current.filter(|current| definition_tag(current) != self.definition())
        else {
            return false;
        };
        *self.named = Relation::clone(changed);
        true
    }

    /// The newest commit.
    pub fn newest(&self) -> Result<Epoch> {
        self.follower.newest()
    }

    /// Whether all commits up to an epoch were delivered.
    pub fn has_delivered(&self, upto: Epoch) -> bool {
        self.follower.has_delivered(upto)
    }

    /// Like `next`, for a feed that ends at an epoch. An idle relation reaches it only if it is
    /// asked to commit.
    pub(crate) async fn next_up_to(&mut self, end: Epoch) -> Result<FeedEvent> {
        if end == Epoch::MAX {
            return self.next().await;
        }
        loop {
            if let Some(event) = clock::timeout(IDLE_CHECK_INTERVAL, self.next()).await {
                return event;
            }
            if end.millis() <= clock::unix_millis() && self.newest()? < end {
                self.frontend
                    .coordinator()
                    .request(MetaRequest::RequestCheckpoint {
                        job: self.follower.relation().into(),
                    })
                    .await?;
            }
        }
    }

    /// Waits for the next event. Cancel-safe.
    pub async fn next(&mut self) -> Result<FeedEvent> {
        let news = self.follower.next().await?;
        let catalog = self.frontend.catalog();
        if catalog.version != self.checked {
            let relation = self.follower.relation();
            let name = catalog.relations.get(&relation).map_or("", |r| r.name.as_str());
            check(&self.frontend, &self.user, relation, name)?;
            self.checked = catalog.version;
        }
        Ok(news)
    }
}
