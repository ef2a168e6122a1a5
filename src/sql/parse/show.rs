//! SHOW of relations, jobs and definitions; DESCRIBE. SHOW of variables is sqlparser's.

use super::{StatementTree, TokenCursor};
use eddyline_protocol::RelationKind;
use eddyline_types::Result;
use sqlparser::ast::ObjectName;

#[derive(Clone, Debug)]
pub enum ShowTree {
    /// SHOW TABLES, SOURCES, VIEWS, MATERIALIZED VIEWS, SINKS [FROM schema].
    Relations {
        kind: RelationKind,
        schema: Option<String>,
        like: Option<String>,
    },
    /// SHOW JOBS: what is being created.
    Jobs,
    /// SHOW SCHEMAS, DATABASES.
    Schemas,
    Databases,
    Secrets,
    Connections,
    /// SHOW CREATE kind name.
    Create {
        kind: RelationKind,
        name: ObjectName,
    },
    /// DESCRIBE name, SHOW COLUMNS FROM name.
    Columns {
        name: ObjectName,
    },
}

/// `None`: SHOW of a variable.
pub(crate) fn parse_show(c: &mut TokenCursor<'_>) -> Result<Option<StatementTree>> {
    if c.eat_words(&["describe"]) || c.eat_words(&["desc"]) {
        c.eat_words(&["table"]);
        return Ok(Some(StatementTree::Show(ShowTree::Columns { name: c.object_name()? })));
    }
    let kinds = [
        (&["tables"][..], RelationKind::Table),
        (&["sources"][..], RelationKind::Source),
        (&["views"][..], RelationKind::View),
        (&["materialized", "views"][..], RelationKind::MaterializedView),
        (&["sinks"][..], RelationKind::Sink),
        (&["subscriptions"][..], RelationKind::Subscription),
        (&["indexes"][..], RelationKind::Index),
        (&["functions"][..], RelationKind::Function),
    ];
    for (words, kind) in kinds {
        if c.eat_words(&[&["show"], words].concat()) {
            let schema = if c.eat_words(&["from"]) || c.eat_words(&["in"]) {
                Some(c.identifier()?)
            } else {
                None
            };
            let like = if c.eat_words(&["like"]) { Some(c.string()?) } else { None };
            return Ok(Some(StatementTree::Show(ShowTree::Relations { kind, schema, like })));
        }
    }
    if c.eat_words(&["show", "create"]) {
        let kinds = [
            (&["table"][..], RelationKind::Table),
            (&["source"][..], RelationKind::Source),
            (&["view"][..], RelationKind::View),
            (&["materialized", "view"][..], RelationKind::MaterializedView),
            (&["sink"][..], RelationKind::Sink),
            (&["subscription"][..], RelationKind::Subscription),
        ];
        for (words, kind) in kinds {
            if c.eat_words(words) {
                return Ok(Some(StatementTree::Show(ShowTree::Create {
                    kind,
                    name: c.object_name()?,
                })));
            }
        }
        return Err(c.syntax_error());
    }
    if c.eat_words(&["show", "columns", "from"]) {
        return Ok(Some(StatementTree::Show(ShowTree::Columns { name: c.object_name()? })));
    }
    let simple = [
        (&["show", "jobs"][..], ShowTree::Jobs),
        (&["show", "schemas"][..], ShowTree::Schemas),
        (&["show", "databases"][..], ShowTree::Databases),
        (&["show", "connections"][..], ShowTree::Connections),
        (&["show", "secrets"][..], ShowTree::Secrets),
    ];
    for (words, tree) in simple {
        if c.eat_words(words) {
            return Ok(Some(StatementTree::Show(tree)));
        }
    }
    Ok(None)
}
