//! What earlier releases' state machines did differently. Their logs are applied again at start,
//! and must give the state that they gave then.

use crate::state::MetaState;
use eddyline_protocol::Catalog;
use eddyline_protocol::privileges::DATABASE_PRIVILEGES;
use std::sync::Arc;

/// A rule of the state machine that holds once a codec version is enabled.
#[derive(Clone, Copy)]
pub(crate) enum Rule {
    /// The catalog and the store version record the enabled version.
    PublishedCodec,
    /// An index that is rebuilt stays for the joins that read it.
    RetiredIndexes,
    /// Each database has its own privileges.
    DatabasePrivileges,
    /// A transaction may reserve columns in a table that it has staged.
    ReservedColumns,
    /// A subscription retains changes from the command that creates it.
    ExactPositions,
    /// Definitions have bound inputs, swaps are recorded, and a retired index goes with its last
    /// reader.
    OnlineChanges,
    /// `json` is stored in the layout that some text columns had.
    JsonAsText,
    /// A connector's options are compared and refreshed, and its plan may gain a projection.
    ConnectorPlans,
    /// A new relation is rejected if an input has lost a column since it was planned.
    DroppedColumns,
    /// A new captured table holds its readers.
    Holds,
}

impl Rule {
    fn first_version(self) -> u8 {
        match self {
            Rule::PublishedCodec | Rule::RetiredIndexes => 16,
            Rule::DatabasePrivileges => DATABASE_PRIVILEGES,
            Rule::ReservedColumns | Rule::ExactPositions => 17,
            Rule::OnlineChanges => 19,
            Rule::JsonAsText => 21,
            Rule::ConnectorPlans => 26,
            Rule::DroppedColumns | Rule::Holds => 27,
        }
    }

    pub(crate) fn holds(self, catalog: &Catalog) -> bool {
        catalog.codec >= self.first_version()
    }
}

impl MetaState {
    /// Enables a codec version, and migrates the catalog to the rules that come with it.
    pub(crate) fn enable_codec(&mut self, version: u8) {
        let before = self.codec;
        let begins = |rule: Rule| (before..version).contains(&(rule.first_version() - 1));
        if begins(Rule::DatabasePrivileges) && !self.catalog.databases.is_empty() {
            self.change_catalog().separate_database_privileges();
        }
        if begins(Rule::OnlineChanges) && !self.catalog.relations.is_empty() {
            self.change_catalog().store_bound_inputs();
        }
        if begins(Rule::JsonAsText) && self.catalog.has_text_views() {
            self.change_catalog().label_text_views();
        }
        self.codec = before.max(version);
        if self.codec >= Rule::PublishedCodec.first_version() {
            Arc::make_mut(&mut self.catalog).codec = self.codec;
            Arc::make_mut(&mut self.version).codec = self.codec;
        }
        self.retain_changes_of_all_subscriptions();
    }
}
