//! State tables: a sorted, vnode-partitioned table of one operator or one view.

use arrow::array::{BinaryArray, BooleanArray, RecordBatch};
use arrow::datatypes::{DataType, SchemaRef};
use eddyline_types::{JobId, KeyField, Result, TableId, TableKeyCodec};
use serde::{Deserialize, Serialize};

/// One key column of a state table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyColumn {
    /// Position in the table's schema.
    pub column: usize,
    /// Larger values first.
    pub descending: bool,
    /// NULLs before all values.
    pub nulls_first: bool,
    /// See [`KeyField::is_canonical`].
    #[serde(deserialize_with = "crate::codec::since::<21, _, _>")]
    pub is_canonical: bool,
}

impl KeyColumn {
    /// Ascending, NULLS LAST.
    pub fn ascending(column: usize) -> Self {
        KeyColumn { column, descending: false, nulls_first: false, is_canonical: false }
    }
}

/// What is needed to write and read a state table. The whole row is stored in the value; the key is
/// derived from it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableDesc {
    /// Unique in the cluster, never reused.
    pub id: TableId,
    /// The job that writes it.
    pub job: JobId,
    /// For display: `page_visits_agg_3.state`.
    pub name: String,
    /// Schema of the stored rows (all columns, keys included).
    pub schema: SchemaRef,
    /// Key columns, most significant first; unique together. Empty: the table has at most one row.
    pub key: Vec<KeyColumn>,
    /// How many leading key columns decide the vnode; 0 = a singleton on vnode 0.
    pub distribution: usize,
}

impl TableDesc {
    /// The codec of this table's keys.
    pub fn key_codec(&self) -> Result<TableKeyCodec> {
        let fields = self
            .key
            .iter()
            .map(|k| KeyField {
                data_type: self.schema.field(k.column).data_type().clone(),
                descending: k.descending,
                nulls_first: k.nulls_first,
                is_canonical: k.is_canonical,
            })
            .collect();
        TableKeyCodec::new(fields, self.distribution)
    }

    /// Whether a `numeric` of any scale finds the keys that equal it.
    pub fn has_canonical_numbers(&self) -> bool {
        self.key.iter().all(|key| {
            key.is_canonical
                || *self.schema.field(key.column).data_type() != eddyline_types::sql_types::NUMERIC
        })
    }

    /// Where the distribution key is among some columns; `None` if a part of it is missing.
    pub fn distribution_among(&self, columns: &[usize]) -> Option<Vec<usize>> {
        self.key[..self.distribution]
            .iter()
            .map(|key| columns.iter().position(|column| *column == key.column))
            .collect()
    }

    /// A row keeps its vnode in a table that has the same ones.
    pub fn distribution_types(&self) -> Vec<&DataType> {
        let key = &self.key[..self.distribution];
        key.iter().map(|key| self.schema.field(key.column).data_type()).collect()
    }

    /// Positions of the key columns.
    pub fn key_columns(&self) -> Vec<usize> {
        self.key.iter().map(|k| k.column).collect()
    }
}

/// What one operator changed in one table in one epoch.
#[derive(Clone, Debug)]
pub struct TableWrite {
    /// Which table; it must have been registered.
    pub table: TableId,
    /// Table keys (vnode and memcomparable key), strictly ascending.
    pub keys: BinaryArray,
    /// The new row of each key, with the table's schema. Of a tombstone only the length counts
    /// (columns may be anything, e.g. the old row).
    pub rows: RecordBatch,
    /// True where the row is deleted; `None`: no deletes.
    pub tombstones: Option<BooleanArray>,
}
