//! The options of a table that say how files are read when they are uploaded into it. They are in
//! its definition only.

use super::{ObjectTree, StatementTree, parse};
use eddyline_types::Result;
use std::collections::BTreeMap;

/// What their names begin with.
pub const UPLOAD_PREFIX: &str = "upload.";
/// The options of an encoding that a table can have.
pub const UPLOAD_OPTIONS: [&str; 5] =
    ["inferred", "date_order", "century_start", "decimal_separator", "thousands_separator"];

/// Those of a table's definition, without their prefix.
pub fn upload_options(definition: &str) -> Result<BTreeMap<String, String>> {
    let mut options = BTreeMap::new();
    for statement in parse(definition)? {
        if let StatementTree::Create(tree) = &statement.tree {
            options.extend(
                tree.time_options.iter().map(|(name, value)| (name.clone(), Some(value.clone()))),
            );
        } else if let StatementTree::Object(tree) = &statement.tree
            && let ObjectTree::Configure { changes, .. } = tree.as_ref()
        {
            options.extend(changes.clone());
        }
    }
    let own = |(name, value): (String, Option<String>)| {
        Some((name.strip_prefix(UPLOAD_PREFIX)?.to_owned(), value?))
    };
    Ok(options.into_iter().filter_map(own).collect())
}
