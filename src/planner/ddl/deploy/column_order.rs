//! A table keeps the order of its columns, whatever the files say. What depends on that order must
//! still mean what it means in the files.

use super::{DefinitionReader, ObjectDefinition};
use crate::ddl::current_names::with_current_names;
use eddyline_protocol::{Catalog, ColumnDef, Relation};
use eddyline_sql::parse::{StatementTree, parse};
use eddyline_types::{Error, ObjectId, Result};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The catalog of the files, with the columns of its tables as they will be stored.
pub struct StoredOrder {
    catalog: Catalog,
    /// For each table that differs from the files, where its columns have moved.
    moves: BTreeMap<ObjectId, Vec<usize>>,
}

fn visible(table: &Relation) -> impl Iterator<Item = &ColumnDef> {
    table.columns.iter().filter(|column| !column.hidden)
}

/// Whether a connector fills columns by their order.
pub(crate) fn reads_by_position(table: &Relation) -> bool {
    table.spec().is_some_and(|spec| {
        let flag = |name: &str| {
            eddyline_types::value_parse::parse_bool(spec.encode_options.get(name)?).ok()
        };
        let is_file =
            spec.source_kind() == Some(eddyline_protocol::connector::traits::SourceKind::Files);
        matches!(spec.encode.as_str(), "csv" | "xlsx")
            && (!is_file || flag("without_header") == Some(true) || flag("header") == Some(false))
    })
}

fn refusal(table: &Relation, cause: &str) -> Error {
    let names = Vec::from_iter(visible(table).map(|column| column.name.as_str()));
    Error::unsupported(format!(
        "the columns of table {} cannot get the order of the files, and {cause}",
        table.qualified_name()
    ))
    .with_detail(format!("Their order would be: {}.", names.join(", ")))
    .with_hint("Write them in that order, or give the table another name.")
}

impl StoredOrder {
    /// `pairs` has each table of the files with the one that exists. Without `prunes`, it keeps the
    /// columns that the files lack.
    pub fn new<'a>(
        files: &Catalog,
        pairs: impl Iterator<Item = (&'a Arc<Relation>, &'a Arc<Relation>)>,
        prunes: bool,
    ) -> Self {
        let mut order = StoredOrder { catalog: files.clone(), moves: BTreeMap::new() };
        for (wanted, existing) in pairs {
            let kept =
                visible(existing).filter(|old| !prunes || wanted.position_of(&old.name).is_some());
            let kept =
                kept.map(|old| wanted.position_of(&old.name).map_or(old, |at| &wanted.columns[at]));
            let added = visible(wanted).filter(|new| existing.position_of(&new.name).is_none());
            let hidden = wanted.columns.iter().filter(|column| column.hidden);
            let columns = Vec::from_iter(kept.chain(added).chain(hidden).cloned());
            let place = |of: &ColumnDef| {
                columns.iter().position(|now| (&now.name, now.hidden) == (&of.name, of.hidden))
            };
            let moves = Vec::from_iter(wanted.columns.iter().filter_map(place));
            let key = wanted.key.iter().map(|at| moves[*at]).collect();
            let stored = Relation { columns, key, ..Relation::clone(wanted) };
            if !visible(&stored).eq(visible(wanted)) {
                order.catalog.relations.insert(wanted.id, Arc::new(stored));
                order.moves.insert(wanted.id, moves);
            }
        }
        order
    }

    /// Whether the columns that the files give a table will not be its first, in their order.
    pub fn is_reordered(&self, wanted: &Relation) -> bool {
        let stored = self.catalog.relations.get(&wanted.id);
        stored.is_some_and(|stored| !visible(wanted).zip(visible(stored)).all(|(a, b)| a == b))
    }

    /// The definition that gives a relation of the files its meaning there.
    pub fn definition(
        &self,
        files: DefinitionReader<'_>,
        wanted: &Arc<Relation>,
    ) -> Result<ObjectDefinition> {
        self.check_positions(files.catalog, wanted)?;
        let mut moved = Relation::clone(wanted);
        let mut cause = None;
        for input in &mut moved.inputs {
            if let Some(moves) = self.moves.get(&input.id) {
                input.columns.iter_mut().for_each(|(_, at)| *at = moves[*at]);
                cause = self.catalog.relations.get(&input.id);
            }
        }
        let Some(table) = cause.filter(|_| wanted.query().is_some()) else {
            return files.definition(wanted);
        };
        let printed =
            with_current_names(&moved, &self.catalog, files.database).ok_or_else(|| {
                refusal(table, &format!("{} may depend on it", wanted.qualified_name()))
            })?;
        files.as_written(&Arc::new(Relation { inputs: wanted.inputs.clone(), ..printed }))
    }

    fn check_positions(&self, files: &Catalog, wanted: &Relation) -> Result<()> {
        if self.is_reordered(wanted) && reads_by_position(wanted) {
            return Err(refusal(
                &self.catalog.relations[&wanted.id],
                "its connector fills them by position",
            ));
        }
        let target = wanted.target_table().and_then(|id| files.relations.get(&id));
        let Some(target) = target.filter(|target| self.is_reordered(target)) else { return Ok(()) };
        let lists_columns = parse(&wanted.definition)?.first().is_some_and(|statement| {
            matches!(&statement.tree, StatementTree::Create(sink) if sink.into.as_ref().is_some_and(|(_, listed)| !listed.is_empty()))
        });
        if lists_columns {
            return Ok(());
        }
        let cause = format!("sink {} fills them by position", wanted.qualified_name());
        Err(refusal(&self.catalog.relations[&target.id], &cause)
            .with_hint("List the columns after INTO."))
    }
}
