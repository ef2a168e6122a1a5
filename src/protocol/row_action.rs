//! What a row that a source reads does to its table. It travels as the row's weight, which a base
//! table does not multiply.

/// Columns that [`RowAction::Keep`] can name.
pub const KEPT_COLUMNS: usize = 62;
/// Columns that one [`RowAction::AlsoKeep`] covers.
pub const KEPT_GROUP: usize = 48;

const MOVE: i64 = -2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowAction {
    /// Inserts the row, or replaces the one with its key.
    Put,
    /// Like `Put`, but some columns keep their stored values.
    Keep {
        /// Bit `n` is the n-th of [`crate::ConnectorSpec::keepable_columns`]. Never 0.
        columns: u64,
        /// If there is no row to keep values of, it is dropped without an error.
        is_optional: bool,
    },
    /// A row without values, which names further columns that the row before it keeps.
    AlsoKeep {
        group: usize,
        /// Bit `n` is the connector's column `group * KEPT_GROUP + n`. Never 0.
        columns: u64,
        is_optional: bool,
    },
    /// Deletes the row with its key.
    Delete,
    /// The same, and the next row is its new version under another key: that one keeps values of
    /// this one.
    Move,
    /// Deletes all rows. It is the last row of its batch, and is sent to every shard.
    Truncate,
}

impl RowAction {
    #[inline]
    pub fn of_weight(weight: i64) -> Self {
        match weight {
            0 | 1 => Self::Put,
            2.. => Self::Keep { columns: weight as u64 >> 1, is_optional: weight & 1 == 0 },
            -1 => Self::Delete,
            MOVE => Self::Move,
            i64::MIN => Self::Truncate,
            _ => {
                let bits = (MOVE - weight) as u64;
                Self::AlsoKeep {
                    group: (bits >> 1 >> KEPT_GROUP) as usize,
                    columns: bits >> 1 & ((1 << KEPT_GROUP) - 1),
                    is_optional: bits & 1 == 1,
                }
            }
        }
    }

    #[inline]
    pub fn weight(self) -> i64 {
        match self {
            Self::Put => 1,
            Self::Keep { columns, is_optional } => (columns << 1 | u64::from(!is_optional)) as i64,
            Self::AlsoKeep { group, columns, is_optional } => {
                MOVE - (((group as u64) << KEPT_GROUP | columns) << 1 | u64::from(is_optional))
                    as i64
            }
            Self::Delete => -1,
            Self::Move => MOVE,
            Self::Truncate => i64::MIN,
        }
    }

    /// The `columns` of a `Keep`; 0 for any other action.
    pub fn kept(self) -> u64 {
        if let Self::Keep { columns, .. } = self { columns } else { 0 }
    }

    /// A put that keeps these columns too.
    pub fn keeping(self, more: u64) -> Self {
        match self.kept() | more {
            0 => Self::Put,
            columns => Self::Keep { columns, is_optional: false },
        }
    }

    /// Makes a `Keep` optional.
    pub fn optional(self) -> Self {
        match self {
            Self::Keep { columns, .. } => Self::Keep { columns, is_optional: true },
            other => other,
        }
    }

    /// The connector's columns that an `AlsoKeep` names, and whether it is optional.
    pub fn also_kept(self) -> Option<(impl Iterator<Item = usize>, bool)> {
        let Self::AlsoKeep { group, columns, is_optional } = self else { return None };
        let bits = (0..KEPT_GROUP).filter(move |bit| columns >> bit & 1 == 1);
        Some((bits.map(move |bit| group * KEPT_GROUP + bit), is_optional))
    }
}

#[cfg(test)]
mod tests {
    use super::RowAction::{self, *};

    #[test]
    fn actions_have_the_weights_that_release_027af10_sends() {
        let all = (1 << 62) - 1;
        for (action, weight) in [
            (Put, 1),
            (Delete, -1),
            (Move, -2),
            (Truncate, i64::MIN),
            (Put.keeping(5), 11),
            (Put.keeping(5).optional(), 10),
            (Put.keeping(all), i64::MAX),
            (AlsoKeep { group: 0, columns: 1, is_optional: false }, -4),
            (AlsoKeep { group: 1, columns: 2, is_optional: true }, -7 - (1 << 49)),
        ] {
            assert_eq!(action.weight(), weight);
            assert_eq!(RowAction::of_weight(weight), action);
        }
    }
}
