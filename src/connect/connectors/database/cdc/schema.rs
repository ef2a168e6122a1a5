//! Tracks which upstream column fills which of ours, and decides what a new upstream definition
//! means for the rows.
//!
//! Our columns are identified by their stored position and upstream ones by their number, so
//! renames on either side change nothing.

use super::contract::{CdcPacket, SourceColumn, UpstreamTable};
use super::events::ImageKind;
use super::migration::ColumnChange;
use super::spool::PacketLayout;
use super::upstream::PartitionRange;
use crate::connectors::database::mongodb::documents;
use eddyline_formats::changes::for_each_record;
use eddyline_protocol::cdc::INCLUDE_TIMESTAMP;
use eddyline_protocol::{ColumnDef, Relation};
use eddyline_types::Result;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// More appear only when a text column has become an enum, which is a rewrite.
const MAX_UNKNOWN_LABELS: usize = 1000;
pub(super) const REWRITE: &str = "a rewrite, or the removal of a partition";

/// One of our columns, and the upstream column that fills it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ColumnBinding {
    pub position: usize,
    pub number: u32,
    /// The upstream name and type when the last change of each was handled.
    pub name: String,
    pub sql_type: String,
}

/// What a change of the definition means for the copy.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RowImpact {
    None,
    /// These partitions have brought rows, and the rows in these ranges may be gone.
    Partitions(Vec<String>, Vec<PartitionRange>),
    /// Rows may have changed outside the log, for this reason.
    Changed(&'static str),
    /// The log cannot be applied until a new snapshot begins.
    Ambiguous,
}

/// A table's upstream definition, and how our columns relate to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct TrackedSchema {
    pub definition: Option<UpstreamTable>,
    pub bindings: Vec<ColumnBinding>,
    /// What the statements that were started will do. The definition may change again before they
    /// commit.
    pub planned: Vec<ColumnChange>,
    /// New upstream columns that were neither added nor declined yet.
    pub added: BTreeSet<u32>,
    /// New upstream columns that are still NULL in all rows.
    pub blank: BTreeSet<u32>,
    /// The upstream columns whose `shown_type` ours follow.
    pub shown: BTreeSet<u32>,
    /// Following those has failed. It is tried again after a restart.
    #[serde(skip)]
    pub has_declined_modifiers: bool,
    /// Earlier names of upstream columns, which the log may still use.
    pub former_names: BTreeMap<String, u32>,
    /// Rows were applied that had a column which the definition lacks.
    has_unknown_columns: bool,
    /// Applied enum values that the definition lacks, with their column numbers.
    pub unknown_labels: BTreeSet<(u32, String)>,
}

/// The columns that upstream columns fill, with their positions.
pub(super) fn captured_columns(table: &Relation) -> impl Iterator<Item = (usize, &ColumnDef)> {
    let timestamp = table.spec().and_then(|spec| spec.options.get(INCLUDE_TIMESTAMP));
    table.columns.iter().enumerate().filter(move |(_, column)| {
        !table.append_only && !column.hidden && Some(&column.name) != timestamp
    })
}

/// A new column may have had the name of a dropped one for a while. Then it is last in the log, and
/// its type needed no rewrite.
fn may_be_logged(table: &UpstreamTable, layout: &PacketLayout, numbers: &[u32], new: u32) -> bool {
    let type_oid = table.column(new).and_then(|column| column.type_id.split(' ').next());
    let last = layout.columns.iter().zip(numbers).rev();
    last.take_while(|(_, number)| table.column(**number).is_none()).any(|(logged, _)| {
        logged.json == ImageKind::String || logged.type_id.split(' ').next() == type_oid
    })
}

impl TrackedSchema {
    /// Our columns that an upstream column fills.
    pub fn positions(&self, number: u32) -> impl Iterator<Item = usize> {
        self.bindings
            .iter()
            .filter(move |binding| binding.number == number)
            .map(|binding| binding.position)
    }

    pub fn is_captured(&self, number: u32) -> bool {
        self.positions(number).next().is_some()
    }

    /// The upstream column that fills one of ours.
    pub fn source_of(&self, position: usize) -> Option<&SourceColumn> {
        self.definition
            .as_ref()?
            .column(self.bindings.iter().find(|binding| binding.position == position)?.number)
    }

    /// What a snapshot reads.
    pub fn captured(&self) -> Option<UpstreamTable> {
        Some(self.definition.as_ref()?.project(|column| self.is_captured(column.number)))
    }

    /// Binds our columns that have no upstream column by their names. Returns whether one of them
    /// lacks values.
    pub fn bind(&mut self, table: &Relation) -> bool {
        if self.is_schemaless() {
            return self.bind_paths(table);
        }
        let mut lacks_values = self.take_committed(table);
        self.bindings.retain(|binding| {
            table.columns.get(binding.position).is_none_or(|column| !column.hidden)
        });
        for (position, ours) in captured_columns(table) {
            // A dropped column that stays for a view may have had a successor under the name that
            // the view knows.
            let is_kept = self
                .bindings
                .iter()
                .any(|binding| binding.position == position && binding.name.is_empty());
            let former =
                ours.history.iter().rev().filter_map(|(_, name)| name.as_ref().filter(|_| is_kept));
            let definition =
                self.definition.as_ref().filter(|_| self.source_of(position).is_none());
            let theirs =
                std::iter::once(&ours.name).chain(former).find_map(|name| definition?.named(name));
            // A name that differs in case must not take another column's values.
            let Some(theirs) = theirs.filter(|theirs| {
                !theirs.is_private
                    && (is_kept
                        || theirs.name == ours.name
                        || table.position_of(&theirs.name).is_none())
            }) else {
                continue;
            };
            let earlier =
                self.bindings.extract_if(.., |binding| binding.position == position).next();
            lacks_values |= earlier.is_some() || !self.blank.contains(&theirs.number);
            let sql_type =
                earlier.map_or_else(|| theirs.sql_type.clone(), |earlier| earlier.sql_type);
            self.bindings.push(ColumnBinding {
                position,
                number: theirs.number,
                name: theirs.name.clone(),
                sql_type,
            });
        }
        lacks_values
    }

    /// Frees our columns whose upstream column has left its name to another, so that they follow the
    /// name.
    pub fn unbind_displaced(&mut self, table: &Relation) {
        let Some(definition) = &self.definition else { return };
        for binding in &mut self.bindings {
            let pair = table.columns.get(binding.position).zip(definition.column(binding.number));
            let Some((ours, theirs)) = pair else { continue };
            let former = ours.history.iter().filter_map(|(_, name)| name.as_ref());
            let is_ours = |name: &String| definition.named(name) == Some(theirs);
            if !former.chain([&ours.name]).any(is_ours)
                && definition.named(&ours.name).is_some_and(|other| !other.is_private)
            {
                binding.number = 0;
            }
        }
    }

    pub fn is_schemaless(&self) -> bool {
        self.definition.as_ref().is_some_and(|definition| definition.is_schemaless)
    }

    /// A column's name is its path.
    fn bind_paths(&mut self, table: &Relation) -> bool {
        let Some(definition) = self.definition.as_mut().filter(|_| !table.append_only) else {
            return false;
        };
        let paths = captured_columns(table)
            .map(|(at, ours)| documents::path_column(at, ours, table.key == [at]));
        let old = std::mem::replace(&mut definition.columns, paths.collect());
        let binding = |of: &SourceColumn| ColumnBinding {
            position: of.number as usize - 1,
            number: of.number,
            name: of.name.clone(),
            sql_type: of.sql_type.clone(),
        };
        self.bindings = definition.columns.iter().map(binding).collect();
        !definition.columns.iter().all(|column| old.contains(column))
    }

    /// Takes a definition from the upstream catalog.
    pub fn observe(&mut self, new: UpstreamTable) -> RowImpact {
        let old = match self.definition.take() {
            Some(old) if new.is_schemaless => {
                self.definition = Some(UpstreamTable { columns: old.columns, ..new });
                return RowImpact::None;
            }
            Some(old) if old.oid.is_some() && old.oid == new.oid => return self.advance(&old, new),
            old => old.unwrap_or_else(|| new.clone()),
        };
        // The numbers of the two are unrelated, so columns are matched by name.
        let renumbered = |number: u32| {
            let former = self
                .former_names
                .iter()
                .filter(|(name, of)| **of == number && old.named(name).is_none())
                .map(|(name, _)| name);
            std::iter::once(&old.column(number)?.name)
                .chain(former)
                .find_map(|name| Some((number, new.named(name)?.number)))
        };
        let numbers: BTreeMap<u32, u32> =
            old.columns.iter().filter_map(|column| renumbered(column.number)).collect();
        let planned = self.planned.iter_mut().filter_map(|change| {
            if let ColumnChange::Add(new) = change { Some(&mut new.number) } else { None }
        });
        for number in self
            .bindings
            .iter_mut()
            .map(|binding| &mut binding.number)
            .chain(self.former_names.values_mut())
            .chain(planned)
        {
            *number = numbers.get(number).copied().unwrap_or(0);
        }
        for set in [&mut self.added, &mut self.blank] {
            *set = set.iter().filter_map(|number| numbers.get(number)).copied().collect();
        }
        self.added.extend(
            new.columns
                .iter()
                .map(|column| column.number)
                .filter(|number| !numbers.values().any(|known| known == number)),
        );
        let declared = |of: &UpstreamTable| {
            Vec::from_iter(
                of.columns
                    .iter()
                    .map(|c| (c.name.clone(), c.source_type.clone(), c.charset.clone())),
            )
        };
        let is_same = match old.last_number {
            0 => {
                declared(&old) == declared(&new)
                    && (new.oid.is_none() || old.layout == new.layout)
                    && new.children.is_empty()
            }
            _ => old.decodes_like(&new),
        };
        self.definition = Some(new);
        if is_same { RowImpact::None } else { RowImpact::Ambiguous }
    }

    /// Takes a definition with the column numbers of the old one.
    pub fn advance(&mut self, old: &UpstreamTable, new: UpstreamTable) -> RowImpact {
        let is_gone = |column: &&SourceColumn| {
            new.column(column.number).is_none_or(|now| now.name != column.name)
        };
        self.former_names.extend(
            old.columns.iter().filter(is_gone).map(|column| (column.name.clone(), column.number)),
        );
        let reused = new
            .columns
            .iter()
            .filter(|column| {
                self.former_names.remove(&column.name).is_some_and(|of| of != column.number)
            })
            .count();
        let added =
            Vec::from_iter(new.columns.iter().filter(|column| old.column(column.number).is_none()));
        self.added.extend(added.iter().map(|column| column.number));
        // A number that was skipped belongs to a column that came and went, perhaps under one of
        // these names.
        let are_next = added
            .iter()
            .map(|column| column.number)
            .collect::<BTreeSet<_>>()
            .into_iter()
            .eq(old.last_number + 1..=new.last_number);
        if !added.is_empty() && !std::mem::take(&mut self.has_unknown_columns) && are_next {
            self.blank.extend(
                added
                    .iter()
                    .filter(|column| !column.has_initial_value && !column.has_nested_types())
                    .map(|column| column.number),
            );
        }
        let impact = if reused > 0 && new.oid.is_some() {
            RowImpact::Ambiguous
        } else {
            self.impact(old, &new)
        };
        self.unknown_labels.clear();
        self.definition = Some(new);
        impact
    }

    fn impact(&self, old: &UpstreamTable, new: &UpstreamTable) -> RowImpact {
        let kept = || {
            self.bindings
                .iter()
                .filter_map(|binding| old.column(binding.number).zip(new.column(binding.number)))
        };
        let is_label_gone = |(number, label): &(u32, String)| {
            new.column(*number).is_some_and(|column| !column.labels.contains(label))
        };
        if old.key_numbers() != new.key_numbers() || old.children != new.children {
            return RowImpact::Ambiguous;
        }
        let is_intact = |oid: &String| {
            let versions = old.parts.get(oid).zip(new.parts.get(oid));
            versions.is_some_and(|(old, new)| old.version == new.version)
        };
        let changed = old.parts.iter().filter(|(oid, _)| !is_intact(oid));
        let ranges: Option<Vec<_>> = changed.map(|(_, part)| part.range.clone()).collect();
        let ranges = ranges.filter(|ranges| ranges.is_empty() || ranges.len() < old.parts.len());
        let reasons = [
            (
                kept().any(|(old, new)| {
                    old.sql_type != new.sql_type && old.source_type != new.source_type
                        || !old.type_versions.is_subset(&new.type_versions)
                }),
                "a change of a type",
            ),
            (
                kept().any(|(old, new)| {
                    new.has_nested_types() && old.type_versions != new.type_versions
                }),
                "a change of a type",
            ),
            (self.unknown_labels.iter().any(is_label_gone), "a change of a type"),
            (ranges.is_none(), REWRITE),
            (old.version != new.version, "a change of the table's name, owner or key"),
        ];
        if let Some((_, reason)) = reasons.into_iter().find(|(holds, _)| *holds) {
            return RowImpact::Changed(reason);
        }
        let unread = new.parts.iter().filter(|(oid, part)| {
            !is_intact(oid) && (!part.is_logged || old.parts.contains_key(*oid))
        });
        match (Vec::from_iter(unread.map(|(oid, _)| oid.clone())), ranges.unwrap_or_default()) {
            (parts, ranges) if parts.is_empty() && ranges.is_empty() => RowImpact::None,
            (parts, ranges) => RowImpact::Partitions(parts, ranges),
        }
    }

    /// The number of each column in the log, or 0, and whether it is certain which of them are ours.
    ///
    /// PostgreSQL's log has only names, and those may be from any moment between two definitions.
    pub fn numbers(&self, layout: &PacketLayout) -> (Vec<u32>, bool) {
        let Some(definition) = &self.definition else { return (Vec::new(), false) };
        if definition.is_schemaless {
            return (definition.columns.iter().map(|column| column.number).collect(), true);
        }
        let current = |name: &String| {
            definition
                .columns
                .iter()
                .find(|column| column.name == *name)
                .map(|column| &column.number)
        };
        let numbers = Vec::from_iter(layout.columns.iter().map(|logged| {
            *current(&logged.name).or(self.former_names.get(&logged.name)).unwrap_or(&0)
        }));
        let is_own = definition.oid.is_some() && layout.table == definition.name;
        let is_later = |number: u32| {
            !may_be_logged(definition, layout, &numbers, number)
                && numbers.iter().all(|logged| (1..number).contains(logged))
        };
        let mut captured = self
            .bindings
            .iter()
            .map(|binding| binding.number)
            .filter(|number| definition.column(*number).is_some());
        let identity: BTreeSet<u32> = layout
            .columns
            .iter()
            .zip(&numbers)
            .filter(|(logged, _)| logged.is_identity)
            .map(|(_, n)| *n)
            .collect();
        let is_certain = captured.all(|number| numbers.contains(&number) || is_later(number))
            && (!is_own || numbers.iter().filter(|number| **number > 0).is_sorted_by(|a, b| a < b))
            && (identity.is_empty() || identity == definition.key_numbers().into_iter().collect());
        (numbers, is_certain)
    }

    /// The [`TrackedSchema::numbers`] of packets that are about to be applied, if they are certain.
    pub fn resolve(&mut self, layout: &PacketLayout) -> Option<Vec<u32>> {
        let (numbers, is_certain) = self.numbers(layout);
        let definition = self.definition.as_ref()?;
        if definition.is_schemaless {
            return Some(numbers);
        }
        let logged = layout.columns.iter().map(|logged| &logged.name);
        if definition.oid.is_some()
            && layout.table == definition.name
            && logged.eq(definition.columns.iter().map(|column| &column.name))
        {
            self.former_names.retain(|_, number| definition.column(*number).is_none());
        }
        self.has_unknown_columns |= numbers.contains(&0);
        self.blank.retain(|number| {
            !numbers.contains(number)
                && !may_be_logged(definition, layout, &numbers, *number)
                && !self.has_unknown_columns
        });
        is_certain.then_some(numbers)
    }

    /// Notes a packet's enum values that the definition lacks. One that the next definition lacks
    /// too was renamed meanwhile.
    pub fn check_labels(&mut self, numbers: &[u32], packet: &CdcPacket) -> Result<bool> {
        let columns = self
            .definition
            .iter()
            .filter(|definition| definition.oid.is_some())
            .flat_map(|definition| &definition.columns);
        let enums =
            columns.filter(|column| !column.labels.is_empty() && self.is_captured(column.number));
        let enums = Vec::from_iter(enums.filter_map(|column| {
            Some((numbers.iter().position(|number| *number == column.number)?, column))
        }));
        let mut has_new = false;
        if !enums.is_empty() {
            for_each_record(&packet.bytes, |_, values| {
                for (text, column) in
                    enums.iter().filter_map(|(at, column)| Some((values.get(*at)?.text()?, column)))
                {
                    if self.unknown_labels.len() < MAX_UNKNOWN_LABELS
                        && column.labels.iter().all(|label| label.as_bytes() != text)
                    {
                        has_new |= self
                            .unknown_labels
                            .insert((column.number, String::from_utf8_lossy(text).into_owned()));
                    }
                }
            })?;
        }
        Ok(has_new)
    }
}
