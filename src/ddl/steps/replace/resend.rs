//! Lets the successor of a sink with a key leave exactly its own rows in the target.
//!
//! It delivers all of them again, and deletes the keys that only its predecessor had. A staged view
//! of the predecessor's query keeps those until the swap.

use super::dependents::created;
use crate::steps::create::{create_on_nodes, new_relation};
use eddyline_env::random;
use eddyline_protocol::plan::{SinkMode, SinkNode};
use eddyline_protocol::staging::StagingOwner;
use eddyline_protocol::{Catalog, ColumnDef, FragmentGraph, FragmentHead, JobStatus, Relation};
use eddyline_raft_meta::command::NewRelation;
use eddyline_serving::{CancelToken, QueryRun};
use eddyline_session::outcome::Notice;
use eddyline_session::prepared::BindEnvironment;
use eddyline_session::session::Session;
use eddyline_session::statement::SessionStatement;
use eddyline_session::write::{commit, pin};
use eddyline_sql::statement::{BoundStatement, CreateRelation};
use eddyline_types::sql_types::{holds, sql_name};
use eddyline_types::{Error, ObjectId, Result};
use futures::TryStreamExt;
use std::sync::Arc;

/// Whether the target of a sink takes the keys of another plan for the same ones. True without a sink.
pub(super) fn has_same_identity(old: &FragmentGraph, new: &FragmentGraph) -> bool {
    let identity = |sink: &SinkNode| {
        let of_column = |column: &ColumnDef| {
            // A database converts keys to its own types. Elsewhere their encoding identifies them.
            let is_free = sink.spec.writes_table()
                || column.ty.data_type.is_integer() && sink.spec.encode == "json";
            (column.name.clone(), (!is_free).then(|| column.ty.data_type.clone()))
        };
        Vec::from_iter(sink.key.iter().map(|at| sink.spec.columns.get(*at).map(of_column)))
    };
    old.sink().map(identity) == new.sink().map(identity)
}

/// The warning for a successor that writes to the same target under other keys.
pub(super) fn other_keys_warning(
    catalog: &Catalog,
    old: &Relation,
    new: &CreateRelation,
) -> Option<Notice> {
    let graph = &catalog.jobs.get(&old.id.into())?.graph;
    let has_other_keys = !graph.sink()?.key.is_empty()
        && !has_same_identity(graph, new.graph.as_ref()?)
        && eddyline_connect::has_same_target(old.spec()?, new.relation.spec()?);
    has_other_keys.then(|| {
        let message =
            format!("sink \"{}\" gets other keys, so its target keeps the old ones", old.name);
        Notice::warning("01000", message)
    })
}

/// A running sink whose successor can take over its keys.
pub(super) struct SinkSuccession {
    /// As committed: the sink has seen none of its transaction's changes.
    catalog: Arc<Catalog>,
    sink: Arc<Relation>,
    /// Conditions for the keys that their new types would change.
    changed_keys: Vec<String>,
    /// A row that is delivered again changes nothing at the target. A change event does.
    pub is_idempotent: bool,
}

impl SinkSuccession {
    /// Judges by the definitions alone.
    pub fn of(session: &Session, old: ObjectId, new: &CreateRelation) -> Option<Self> {
        let catalog = session.frontend.catalog().projected(session.database());
        let sink =
            catalog.relations.get(&old).filter(|_| !catalog.faults.contains_key(&old))?.clone();
        // A quarantined sink has missed deletes, so its target may have more keys than its query.
        let job = catalog.jobs.get(&old.into()).filter(|job| job.status == JobStatus::Running)?;
        let graphs = [job.graph.as_ref(), new.graph.as_ref()?];
        // A backfill gives all rows only if it waits for no source and no model.
        let is_complete = |graph: &FragmentGraph| {
            let has_key = |sink: &SinkNode| {
                sink.log.as_ref().is_some_and(|log| log.mode != SinkMode::Puts)
                    && !sink.key.is_empty()
                    && sink.key.iter().all(|at| *at < sink.spec.columns.len())
            };
            graph.sink().is_some_and(has_key)
                && !graph.fragments.iter().any(|of| matches!(of.head, FragmentHead::Source { .. }))
                && graph.external_calls().next().is_none()
        };
        let [Some(before), Some(after)] = graphs.map(FragmentGraph::sink) else { return None };
        let changed_key = |(old, new): (&usize, &usize)| {
            let [from, to] =
                [&before.spec.columns[*old], &after.spec.columns[*new]].map(|of| &of.ty.data_type);
            (!holds(to, from))
                .then(|| format!("c{old}::{}::{} <> c{old}", sql_name(to), sql_name(from)))
        };
        let changed_keys = before.key.iter().zip(&after.key).filter_map(changed_key).collect();
        let is_possible = !catalog.is_upgrading()
            && graphs.into_iter().all(is_complete)
            && has_same_identity(graphs[0], graphs[1]);
        let is_idempotent = after.log.as_ref().is_some_and(|log| log.mode == SinkMode::Upserts);
        is_possible.then(|| SinkSuccession {
            catalog: catalog.clone(),
            sink,
            changed_keys,
            is_idempotent,
        })
    }

    /// Whether a new definition names the same target.
    pub fn has_target(&self, new: &Relation) -> bool {
        self.sink.spec().zip(new.spec()).is_some_and(|(old, new)| {
            (&old.format, &old.encode, &old.encode_options)
                == (&new.format, &new.encode, &new.encode_options)
                && eddyline_connect::has_same_target(old, new)
        })
    }

    fn binder<'a>(&'a self, session: &'a Session) -> BindEnvironment<'a> {
        let mut catalog = Catalog::clone(&self.catalog);
        // The sink reads all of this already.
        catalog.roles.values_mut().for_each(|role| role.is_ordinary = false);
        BindEnvironment::for_relation(session, catalog, &self.sink)
    }

    /// A statement around the sink's query, whose columns are `c0`, `c1`, ...
    fn statement(&self, session: &Session, start: &str, end: &str) -> Result<SessionStatement> {
        let (Some(query), Some(spec)) = (self.sink.query(), self.sink.spec()) else {
            return Err(Error::internal("a sink has no query"));
        };
        let columns = Vec::from_iter((0..spec.columns.len()).map(|at| format!("c{at}"))).join(", ");
        let sql = format!("{start} SELECT * FROM ({query}\n) delivered({columns}) {end}");
        session.parse(&sql)?.pop().ok_or_else(|| Error::internal("an empty statement"))
    }

    /// Whether each of today's keys is the same in its new type.
    pub async fn keeps_keys(&self, session: &Session, cancel: &CancelToken) -> Result<bool> {
        if self.changed_keys.is_empty() {
            return Ok(true);
        }
        let condition = format!("WHERE {} LIMIT 1", self.changed_keys.join(" OR "));
        let bound = self.binder(session).bind(&self.statement(session, "", &condition)?);
        let Ok(BoundStatement::Query(select)) = bound.as_deref() else { return Ok(false) };
        commit::flush(session, cancel).await?;
        let point = pin::latest(session, &select.reads)?;
        let run = QueryRun {
            query: &select.query,
            parameters: &[],
            cancel,
            optimize: true,
            without_rule: "",
            profile: None,
        };
        let has_row = async {
            let rows = session.frontend.serving().query(&point, run).await?.rows;
            rows.try_any(|rows| async move { rows.num_rows() > 0 }).await
        };
        match has_row.await {
            Err(error) if error.sqlstate().0.starts_with("22") => Ok(false),
            found => Ok(!found?),
        }
    }

    /// Builds the view of the predecessor's rows. The end of the transaction discards it.
    pub async fn stage_view(
        &self,
        session: &mut Session,
        cancel: &CancelToken,
    ) -> Result<ObjectId> {
        let start = format!("CREATE MATERIALIZED VIEW eddyline_delivered_{} AS", self.sink.id);
        let create = created(&self.binder(session), &self.statement(session, &start, "")?)?;
        let staging = StagingOwner {
            node: session.frontend.node(),
            transaction: *session.transaction.staging.get_or_insert_with(random::next_u64),
            secrets: Default::default(),
            replaces: None,
        };
        let new = NewRelation { staging: Some(staging), ..new_relation(session, &create)? };
        let coordinator = session.frontend.coordinator();
        cancel.race(create_on_nodes(&**coordinator, random::next_u64(), &new, cancel)).await
    }
}
