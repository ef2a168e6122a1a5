//! IMPORT FOREIGN SCHEMA, RESNAPSHOT and VERIFY TABLE.

use super::TokenCursor;
use super::objects::named_and;
use eddyline_types::Result;
use sqlparser::ast::ObjectName;

/// A statement of change data capture.
#[derive(Clone, Debug)]
pub enum CdcTree {
    /// `IMPORT FOREIGN SCHEMA schema [LIMIT TO | EXCEPT (tables)] FROM SERVER source INTO schema`.
    Import {
        schema: String,
        listed: Vec<String>,
        are_excluded: bool,
        source: ObjectName,
        into: String,
    },
    /// `ALTER SOURCE | TABLE name RESNAPSHOT`.
    Resnapshot { is_source: bool, name: ObjectName },
    /// `VERIFY TABLE name`.
    Verify { table: ObjectName },
}

/// `None` if this is another statement.
pub(super) fn parse_cdc(c: &mut TokenCursor<'_>) -> Result<Option<CdcTree>> {
    if c.eat_words(&["verify", "table"]) {
        return Ok(Some(CdcTree::Verify { table: c.object_name()? }));
    }
    if c.eat_words(&["import", "foreign", "schema"]) {
        let schema = c.identifier()?;
        let is_limited = c.eat_words(&["limit", "to"]);
        let listed = if is_limited || c.eat_words(&["except"]) {
            super::create::name_list(c)?
        } else {
            Vec::new()
        };
        c.expect_words(&["from", "server"])?;
        let source = c.object_name()?;
        c.expect_words(&["into"])?;
        let listed = listed.into_iter().map(|table| table.name).collect();
        return Ok(Some(CdcTree::Import {
            schema,
            listed,
            are_excluded: !is_limited,
            source,
            into: c.identifier()?,
        }));
    }
    let is_source = c.at_words(&["alter", "source"]);
    let named = if is_source || c.at_words(&["alter", "table"]) {
        named_and(c, &["resnapshot"])
    } else {
        None
    };
    Ok(named.map(|(name, _)| CdcTree::Resnapshot { is_source, name }))
}
