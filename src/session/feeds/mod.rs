//! Protocol-independent change feeds, with privilege checks and retention.

pub(crate) mod cursor;

use crate::client::ClientProtocol;
use crate::frontend::Frontend;
use crate::meta_client::MetaClient;
use crate::registry::SessionEntry;
use arrow::datatypes::SchemaRef;
use eddyline_env::clock;
use eddyline_ledger::MemoryReservation;
use eddyline_protocol::Relation;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::subscription::FEED_RETENTION_MS;
use eddyline_raft_meta::MetaRequest;
use eddyline_serving::feed::{FeedEvent, FeedMetaClient, FeedSubscriber};
use eddyline_system::health::HealthStatus;
use eddyline_types::chunk::slice_bytes;
use eddyline_types::{Epoch, Error, JobId, ObjectId, Result, SqlState};
use futures::future::BoxFuture;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A feed holds an event, the blocks that it was read from, and its text.
const EVENT_COPIES: usize = 3;

/// A change feed that ends when its user loses access.
pub struct ChangeFeed {
    pub(crate) follower: FeedSubscriber,
    pub(crate) frontend: Frontend,
    pub(crate) user: String,
    /// The session that has opened it.
    pub(crate) entry: Arc<SessionEntry>,
    /// What it has read from the store for itself.
    pub(crate) memory: MemoryReservation,
    /// The size of the last event's rows.
    pub(crate) event_bytes: usize,
    /// The catalog version of the last privilege check.
    pub(crate) checked: u64,
    /// The relation that last had the name under which the feed was opened.
    pub(crate) named: Box<Relation>,
}

pub(crate) struct FeedMetaAdapter(pub Arc<dyn MetaClient>);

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

pub(crate) fn check(frontend: &Frontend, user: &str, relation: ObjectId, name: &str) -> Result<()> {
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
        .for_each(|column| (&column.name, &column.ty.data_type, column.hidden).hash(&mut hasher));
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
        let wanted = if self.follower.reads_alone() { self.event_bytes * EVENT_COPIES } else { 0 };
        self.memory.resize_or_wait(wanted).await?;
        let news = self.follower.next().await?;
        self.check_access()?;
        self.event_bytes = match &news {
            FeedEvent::Rows(rows) => slice_bytes(rows),
            FeedEvent::Changes(part) => slice_bytes(&part.rows),
            FeedEvent::SnapshotEnd | FeedEvent::Progress => 0,
        };
        let is_own = self.follower.reads_alone();
        self.memory.record(if is_own { self.event_bytes * EVENT_COPIES } else { 0 });
        Ok(news)
    }

    /// Fails if its user may no longer read the relation. Over HTTP, where each request logs in, the
    /// login must still be valid too.
    pub fn check_access(&mut self) -> Result<()> {
        let (options, catalog) = (self.entry.options(), self.frontend.catalog());
        if options.protocol == ClientProtocol::Http {
            self.entry.check_role(&catalog)?;
            options.proof.check_credential(&catalog, &options.user)?;
            self.frontend.check_login(&options.user, &options.database)?;
        }
        if catalog.version != self.checked {
            self.entry.check_role(&catalog)?;
            let relation = self.follower.relation();
            let name = catalog.relations.get(&relation).map_or("", |r| r.name.as_str());
            check(&self.frontend, &self.user, relation, name)?;
            self.checked = catalog.version;
        }
        Ok(())
    }
}
