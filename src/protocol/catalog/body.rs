//! What a relation has because of its kind, and the stored form of a relation.

use super::{BoundInput, ColumnDef, ConnectorSpec, IndexDef, Relation, RelationKind};
use crate::constraint::TableConstraints;
use crate::function::FunctionDef;
use crate::sequence::Sequence;
use crate::subscription::Subscription;
use eddyline_types::{ObjectId, TableId};
use serde::ser::SerializeStruct;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A source or sink lacks its connector or query only while it is being bound, and in
/// [`super::CatalogChange::Expect`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RelationBody {
    Source(Option<ConnectorSpec>),
    Table(Option<ConnectorSpec>),
    /// With its query, as SQL.
    View(String),
    MaterializedView(String),
    Sink {
        spec: Option<ConnectorSpec>,
        query: Option<String>,
    },
    Sequence(Sequence),
    Function(FunctionDef),
    Index(IndexDef),
    Subscription(Subscription),
    /// Its definition is its only column.
    Type,
}

macro_rules! parts {
    ($($variant:ident: $get:ident, $get_mut:ident -> $part:ty;)*) => {$(
        pub fn $get(&self) -> Option<&$part> {
            if let RelationBody::$variant(part) = &self.body { Some(part) } else { None }
        }

        pub fn $get_mut(&mut self) -> Option<&mut $part> {
            if let RelationBody::$variant(part) = &mut self.body { Some(part) } else { None }
        }
    )*};
}

impl Relation {
    /// A relation of `root` without an ID, columns or a definition.
    pub fn new(
        schema_name: impl Into<String>,
        name: impl Into<String>,
        body: RelationBody,
    ) -> Self {
        Relation {
            id: ObjectId::default(),
            schema_name: schema_name.into(),
            name: name.into(),
            body,
            columns: Vec::new(),
            key: Vec::new(),
            append_only: false,
            definition: String::new(),
            depends_on: Vec::new(),
            table: None,
            owner: crate::role::ROOT.to_owned(),
            created_ms: 0,
            needs_migration: false,
            time: Default::default(),
            rules: TableConstraints::default(),
            inputs: Vec::new(),
        }
    }

    pub fn kind(&self) -> RelationKind {
        self.body.kind()
    }

    parts! {
        Sequence: sequence, sequence_mut -> Sequence;
        Function: function, function_mut -> FunctionDef;
        Index: index, index_mut -> IndexDef;
        Subscription: subscription, subscription_mut -> Subscription;
    }

    /// The connector of a source, sink or table.
    pub fn spec(&self) -> Option<&ConnectorSpec> {
        match &self.body {
            RelationBody::Source(spec)
            | RelationBody::Table(spec)
            | RelationBody::Sink { spec, .. } => spec.as_ref(),
            _ => None,
        }
    }

    pub fn spec_mut(&mut self) -> Option<&mut ConnectorSpec> {
        self.body.spec_slot()?.as_mut()
    }

    /// Gives a source, sink or table another connector, or none.
    pub fn set_spec(&mut self, spec: Option<ConnectorSpec>) {
        match self.body.spec_slot() {
            Some(slot) => *slot = spec,
            None => debug_assert!(spec.is_none(), "a {} has no connector", self.kind().name()),
        }
    }

    /// A copy with another connector, or none.
    pub fn with_spec(&self, spec: Option<ConnectorSpec>) -> Relation {
        let mut copy = self.clone();
        copy.set_spec(spec);
        copy
    }

    /// The query of a view, materialized view or sink, as SQL.
    pub fn query(&self) -> Option<&str> {
        match &self.body {
            RelationBody::View(query) | RelationBody::MaterializedView(query) => Some(query),
            RelationBody::Sink { query, .. } => query.as_deref(),
            _ => None,
        }
    }

    pub fn query_mut(&mut self) -> Option<&mut String> {
        match &mut self.body {
            RelationBody::View(query) | RelationBody::MaterializedView(query) => Some(query),
            RelationBody::Sink { query, .. } => query.as_mut(),
            _ => None,
        }
    }

    /// Gives a view, materialized view or sink another query.
    pub fn set_query(&mut self, new: Option<String>) {
        match &mut self.body {
            RelationBody::View(query) | RelationBody::MaterializedView(query) => {
                *query = new.unwrap_or_default()
            }
            RelationBody::Sink { query, .. } => *query = new,
            body => debug_assert!(new.is_none(), "a {} has no query", body.kind().name()),
        }
    }

    /// A copy without the text of its query, which [`super::CatalogChange::Expect`] does not compare.
    pub fn without_query(&self) -> Relation {
        let mut copy = self.clone();
        copy.set_query(None);
        copy
    }
}

impl RelationBody {
    pub fn kind(&self) -> RelationKind {
        match self {
            Self::Source(_) => RelationKind::Source,
            Self::Table(_) => RelationKind::Table,
            Self::View(_) => RelationKind::View,
            Self::MaterializedView(_) => RelationKind::MaterializedView,
            Self::Sink { .. } => RelationKind::Sink,
            Self::Sequence(_) => RelationKind::Sequence,
            Self::Function(_) => RelationKind::Function,
            Self::Index(_) => RelationKind::Index,
            Self::Subscription(_) => RelationKind::Subscription,
            Self::Type => RelationKind::Type,
        }
    }

    fn spec_slot(&mut self) -> Option<&mut Option<ConnectorSpec>> {
        match self {
            Self::Source(spec) | Self::Table(spec) | Self::Sink { spec, .. } => Some(spec),
            _ => None,
        }
    }
}

/// A relation in codec records: a kind, and a field for each part that some kind has.
#[derive(Deserialize)]
struct StoredRelation {
    id: ObjectId,
    schema_name: String,
    name: String,
    kind: RelationKind,
    columns: Vec<ColumnDef>,
    key: Vec<usize>,
    append_only: bool,
    spec: Option<ConnectorSpec>,
    definition: String,
    query: Option<String>,
    depends_on: Vec<ObjectId>,
    table: Option<TableId>,
    owner: String,
    created_ms: u64,
    #[serde(deserialize_with = "crate::codec::since::<3, _, _>")]
    sequence: Option<Sequence>,
    #[serde(deserialize_with = "crate::codec::since::<4, _, _>")]
    function: Option<FunctionDef>,
    #[serde(deserialize_with = "crate::codec::since::<4, _, _>")]
    index: Option<IndexDef>,
    #[serde(deserialize_with = "crate::codec::since::<10, _, _>")]
    subscription: Option<Subscription>,
    #[serde(deserialize_with = "crate::codec_1::needs_migration")]
    needs_migration: bool,
    #[serde(deserialize_with = "crate::codec::since::<13, _, _>")]
    time: crate::plan::EventTime,
    #[serde(deserialize_with = "crate::codec::since::<15, _, _>")]
    rules: TableConstraints,
    #[serde(deserialize_with = "crate::codec::since::<19, _, _>")]
    inputs: Vec<BoundInput>,
}

impl Serialize for Relation {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Relation {
            id,
            schema_name,
            name,
            columns,
            key,
            append_only,
            definition,
            depends_on,
            table,
            owner,
            created_ms,
            needs_migration,
            time,
            rules,
            inputs,
            body: _,
        } = self;
        let mut fields = serializer.serialize_struct("Relation", 22)?;
        fields.serialize_field("id", id)?;
        fields.serialize_field("schema_name", schema_name)?;
        fields.serialize_field("name", name)?;
        fields.serialize_field("kind", &self.kind())?;
        fields.serialize_field("columns", columns)?;
        fields.serialize_field("key", key)?;
        fields.serialize_field("append_only", append_only)?;
        fields.serialize_field("spec", &self.spec())?;
        fields.serialize_field("definition", definition)?;
        fields.serialize_field("query", &self.query())?;
        fields.serialize_field("depends_on", depends_on)?;
        fields.serialize_field("table", table)?;
        fields.serialize_field("owner", owner)?;
        fields.serialize_field("created_ms", created_ms)?;
        fields.serialize_field("sequence", &self.sequence())?;
        fields.serialize_field("function", &self.function())?;
        fields.serialize_field("index", &self.index())?;
        fields.serialize_field("subscription", &self.subscription())?;
        fields.serialize_field("needs_migration", needs_migration)?;
        fields.serialize_field("time", time)?;
        fields.serialize_field("rules", rules)?;
        fields.serialize_field("inputs", inputs)?;
        fields.end()
    }
}

impl StoredRelation {
    /// `None` if it lacks a part that its kind needs, or has one that the kind cannot hold.
    fn take_body(&mut self) -> Option<RelationBody> {
        let body = match self.kind {
            RelationKind::Source => RelationBody::Source(self.spec.take()),
            RelationKind::Table => RelationBody::Table(self.spec.take()),
            RelationKind::View => RelationBody::View(self.query.take().unwrap_or_default()),
            RelationKind::MaterializedView => {
                RelationBody::MaterializedView(self.query.take().unwrap_or_default())
            }
            RelationKind::Sink => {
                RelationBody::Sink { spec: self.spec.take(), query: self.query.take() }
            }
            RelationKind::Sequence => RelationBody::Sequence(self.sequence.take()?),
            RelationKind::Function => RelationBody::Function(self.function.take()?),
            RelationKind::Index => RelationBody::Index(self.index.take()?),
            RelationKind::Subscription => RelationBody::Subscription(self.subscription.take()?),
            RelationKind::Type => RelationBody::Type,
        };
        let left = [
            self.spec.is_some(),
            self.query.is_some(),
            self.sequence.is_some(),
            self.function.is_some(),
            self.index.is_some(),
            self.subscription.is_some(),
        ];
        (!left.contains(&true)).then_some(body)
    }
}

impl<'de> Deserialize<'de> for Relation {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut stored = StoredRelation::deserialize(deserializer)?;
        let Some(body) = stored.take_body() else {
            let message =
                format!("\"{}\" does not have the parts of a {}", stored.name, stored.kind.name());
            return Err(serde::de::Error::custom(message));
        };
        Ok(Relation {
            body,
            id: stored.id,
            schema_name: stored.schema_name,
            name: stored.name,
            columns: stored.columns,
            key: stored.key,
            append_only: stored.append_only,
            definition: stored.definition,
            depends_on: stored.depends_on,
            table: stored.table,
            owner: stored.owner,
            created_ms: stored.created_ms,
            needs_migration: stored.needs_migration,
            time: stored.time,
            rules: stored.rules,
            inputs: stored.inputs,
        })
    }
}
