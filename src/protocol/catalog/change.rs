//! The catalog changes that sessions propose to meta. Variants are stored by position, so new ones
//! go at the end.

use super::{ColumnDef, ConnectionDef, Notification, Relation, SecretDef};
use crate::plan::FragmentGraph;
use crate::privileges::{DefaultPrivilege, Privilege, PrivilegeObject};
use crate::role::{AccessToken, RoleOptions};
use crate::sequence::Sequence;
use eddyline_types::{Epoch, NodeId, ObjectId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A catalog change that needs no action from shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogChange {
    /// CREATE SCHEMA.
    CreateSchema(String),
    /// DROP SCHEMA; refused while something is in it.
    DropSchema(String),
    /// CREATE SECRET; with `true` ALTER SECRET.
    SetSecret(String, SecretDef, bool),
    /// DROP SECRET; refused while a relation uses it.
    DropSecret(String),
    /// CREATE CONNECTION.
    CreateConnection(String, ConnectionDef),
    /// DROP CONNECTION.
    DropConnection(String),
    /// ALTER SOURCE, TABLE or SINK .. SET.
    Configure {
        relation: ObjectId,
        /// All options of its connector.
        options: BTreeMap<String, String>,
        /// The updated definition, as SQL.
        definition: String,
    },
    /// ALTER .. RENAME TO.
    Rename {
        relation: ObjectId,
        /// Its new name, in the same schema.
        name: String,
        /// The rewritten query and definition of the relation and of its dependents.
        texts: Vec<(ObjectId, Option<String>, String)>,
    },
    /// Allocates values of a sequence or alters it; rejected if its state is no longer `from`.
    SetSequence { relation: ObjectId, from: Box<Sequence>, to: Box<Sequence> },
    /// ALTER TABLE; rejected if the table's columns are no longer `from`.
    AlterTable {
        /// The altered table.
        relation: Box<Relation>,
        /// Its new plan, with local IDs; `None` keeps the current one.
        graph: Option<Box<FragmentGraph>>,
        from: Vec<ColumnDef>,
    },
    /// COMMENT ON.
    Comment {
        relation: ObjectId,
        /// Its column; `None`: the relation itself.
        column: Option<String>,
        /// `None` removes the comment.
        text: Option<String>,
    },
    /// ALTER .. SET PARALLELISM.
    SetParallelism {
        relation: ObjectId,
        /// Shards per parallel fragment; 0 selects the cluster's default.
        shards: u32,
    },
    /// CREATE USER; with `replace` ALTER USER.
    SetRole {
        name: String,
        /// The SCRAM-SHA-256 verifier of the password.
        verifier: Option<String>,
        replace: bool,
        #[serde(deserialize_with = "crate::codec::since::<8, _, _>")]
        options: RoleOptions,
    },
    /// DROP USER, atomically for all names.
    DropRoles(Vec<String>),
    /// GRANT and REVOKE of privileges.
    Grant {
        /// `false` for REVOKE.
        is_grant: bool,
        privileges: Vec<(PrivilegeObject, Vec<Privilege>)>,
        /// The grantees, which may include PUBLIC.
        roles: Vec<String>,
    },
    /// GRANT and REVOKE of roles.
    SetMembers {
        /// `false` for REVOKE.
        is_grant: bool,
        roles: Vec<String>,
        members: Vec<String>,
    },
    /// ALTER .. OWNER TO.
    SetOwner { object: PrivilegeObject, owner: String },
    /// CREATE TOKEN.
    CreateToken(String, AccessToken),
    /// DROP TOKEN.
    DropToken(String),
    /// ALTER DEFAULT PRIVILEGES.
    GrantDefault {
        /// `false` for REVOKE.
        is_grant: bool,
        on: Vec<DefaultPrivilege>,
        privileges: Vec<Privilege>,
        /// The grantees, which may include PUBLIC.
        roles: Vec<String>,
    },
    /// Retains a relation's changes for a change feed until `until_ms`. Times are Unix
    /// milliseconds.
    Follow { relation: ObjectId, now_ms: u64, until_ms: u64 },
    /// Stores the position of a subscription's cursor.
    SetCursor {
        /// The subscription.
        relation: ObjectId,
        cursor: String,
        /// All changes up to this epoch are acknowledged; `None` deletes the cursor.
        epoch: Option<Epoch>,
    },
    /// CREATE OR REPLACE: each new relation replaces an old one.
    Swap {
        /// Old and new.
        pairs: Vec<(ObjectId, ObjectId)>,
    },
    /// ALTER TYPE .. ADD VALUE; refused if another label has been added meanwhile.
    AddLabel {
        /// The enum type.
        relation: ObjectId,
        /// All its labels, with the new one.
        labels: Vec<String>,
    },
    /// Sets or clears an entry of `Catalog::incomplete`.
    SetIncomplete { source: ObjectId, is_incomplete: bool },
    /// The changes of a transaction, in order: all or none. The variants from here to `Notify`
    /// occur only in a batch.
    Batch(Vec<CatalogChange>),
    /// Makes staged relations visible by name.
    Publish(Vec<ObjectId>),
    /// DROP of relations; refused while others depend on them.
    Drop(Vec<ObjectId>),
    /// Refused unless a relation still has this name, these columns and these constraints. If it is
    /// given with its connector, the options and the definition count too.
    Expect {
        /// As the transaction saw it.
        relation: Box<Relation>,
        /// If set, the relation may have no other dependents.
        readers: Option<Vec<ObjectId>>,
    },
    /// Staged relations take the places of old ones, which are staged in turn: statements that have
    /// found them can still read them.
    Supersede {
        /// Old and new.
        pairs: Vec<(ObjectId, ObjectId)>,
    },
    /// Drops what is still staged.
    Discard {
        /// The node that staged the relations.
        node: NodeId,
        /// `None` for all transactions of that node.
        transaction: Option<u64>,
    },
    /// CREATE DATABASE.
    CreateDatabase { name: String, owner: String },
    /// DROP DATABASE, with all that is in it.
    DropDatabase(String),
    /// NOTIFY, for the other frontends of a cluster.
    Notify(Vec<Notification>),
    /// Moves a subscription's cursor forward, possibly into a commit.
    AdvanceCursor {
        /// The subscription.
        relation: ObjectId,
        cursor: String,
        /// All changes up to this epoch are acknowledged.
        epoch: Epoch,
        /// Acknowledged rows of the next commit.
        rows: u64,
    },
    /// Records that a restored sink's target is not ahead of the backup.
    ConfirmSink(ObjectId),
    /// Makes a dependent read the replacements of its inputs. Occurs in a batch, before their
    /// `Supersede`.
    Rewire {
        /// The dependent with its new inputs and columns.
        relation: Box<Relation>,
        /// Its job's current plan and the new one, both with final IDs.
        graphs: Option<[Arc<FragmentGraph>; 2]>,
    },
    /// Sets the limit of a relation's backfill, or that of its pending replacement.
    SetBackfillRateLimit { relation: ObjectId, rows_per_second: Option<u64> },
    /// Sets [`crate::backfill::JobOptions::sources_paused_until_ms`].
    PauseSources { jobs: Vec<ObjectId>, until_ms: u64 },
    /// Adds or updates an entry of `Catalog::failed_jobs`.
    SetFailedJob(ObjectId, Arc<crate::backfill::FailedJob>),
    /// Frees the tables of replaced relations that no feed needs at this time, in Unix
    /// milliseconds.
    ExpirePredecessors(u64),
    /// Sets or clears entries of `Catalog::faults`.
    SetFaults(Vec<(ObjectId, Option<crate::fault::RelationFault>)>),
    /// SET SCHEMA, or ALTER SCHEMA .. RENAME.
    Relocate {
        /// The old and the new schema.
        schemas: [String; 2],
        /// `None` renames the schema. It must hold no relation besides those in `rewritten`.
        moved: Option<Vec<ObjectId>>,
        /// The moved relations and those that name them, for their definitions, columns and
        /// constraints.
        rewritten: Vec<Relation>,
    },
    /// Takes, releases or requires advisory locks.
    Advisory(
        #[serde(serialize_with = "crate::codec::needs::<27, _, _>")]
        crate::advisory::AdvisoryChange,
    ),
    /// Records a fact about the object store or the clock.
    Store(
        #[serde(serialize_with = "crate::codec::needs::<27, _, _>")]
        crate::store_change::StoreChange,
    ),
    /// Counts a request to a model against the caps of its connection.
    Spend(
        #[serde(serialize_with = "crate::codec::needs::<27, _, _>")] crate::model_cap::ModelSpend,
    ),
    /// Sets or clears entries of `Catalog::lagging`.
    Lag(#[serde(serialize_with = "crate::codec::needs::<27, _, _>")] crate::lag::LagChange),
    /// Defines a resource group, or changes its members.
    Group(
        #[serde(serialize_with = "crate::codec::needs::<27, _, _>")]
        crate::resource_group::GroupChange,
    ),
    /// Begins or ends the holds of captured tables.
    SetHolds(
        #[serde(serialize_with = "crate::codec::needs::<27, _, _>")]
        Vec<(ObjectId, Option<crate::hold::HoldReason>)>,
    ),
    /// Occurs in a batch.
    Handover(#[serde(serialize_with = "crate::codec::needs::<27, _, _>")] crate::hold::Handover),
    Rejections(
        #[serde(serialize_with = "crate::codec::needs::<27, _, _>")]
        crate::rejections::RejectionChange,
    ),
}
