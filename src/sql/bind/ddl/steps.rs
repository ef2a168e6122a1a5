//! Statements that are others, one after the other: CREATE TABLE AS, TRUNCATE.

use crate::bind::Binder;
use crate::bind::names::{Qualified, quoted};
use crate::parse::{CreateTree, fold, walk_mut};
use crate::statement::Bound;
use eddyline_protocol::ColumnDef;
use eddyline_protocol::Relation;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{Ident, ObjectName, ObjectNamePart, Query, TruncateTableTarget, VisitorMut};
use std::ops::ControlFlow;

/// The table with the columns of the query, then its rows.
pub(crate) fn create_as(binder: &Binder<'_>, tree: &CreateTree) -> Result<Bound> {
    let Some((query, text)) = &tree.query else { return Err(Error::internal("CREATE TABLE AS without a query")) };
    let name = binder.qualified(&tree.name)?;
    if tree.if_not_exists && binder.find(&name).is_some() {
        // Its notice is that of CREATE TABLE.
        let statements = vec![format!("CREATE TABLE IF NOT EXISTS {} (x int)", tree.name)];
        return Ok(Bound::InSteps { statements, undo: None, tag: "CREATE TABLE AS" });
    }
    let types = binder.plan_query(query)?.types;
    let column = |c: &ColumnDef| match c.text_length().filter(|length| length.blanks_ignored) {
        Some(length) => format!("{} char({})", quoted(&c.name), length.chars),
        None => format!("{} {}", quoted(&c.name), binder.type_text(&c.data_type, c.declared.as_deref())),
    };
    let columns: Vec<String> = types.iter().map(column).collect();
    let target = &tree.name;
    let text = before_it_is_there(binder, &name.name, query).unwrap_or_else(|| text.clone());
    let statements = vec![format!("CREATE TABLE {target} ({})", columns.join(", ")), format!("INSERT INTO {target} {text}")];
    Ok(Bound::InSteps { statements, undo: Some(format!("DROP TABLE {target}")), tag: "SELECT" })
}

/// The query in words that mean the same when there is a relation of this name in another schema, before the one that it reads now.
fn before_it_is_there(binder: &Binder<'_>, name: &str, query: &Query) -> Option<String> {
    struct Names<'a>(&'a str, ObjectName);
    impl VisitorMut for Names<'_> {
        /// A common table of that name hides both.
        type Break = ();
        fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
            let tables = query.with.iter().flat_map(|w| &w.cte_tables);
            let is_hidden = tables.into_iter().any(|t| fold(&t.alias.name.value, t.alias.name.quote_style.is_some()) == self.0);
            if is_hidden { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        }
        fn pre_visit_relation(&mut self, relation: &mut ObjectName) -> ControlFlow<()> {
            if let [ObjectNamePart::Identifier(ident)] = relation.0.as_slice()
                && fold(&ident.value, ident.quote_style.is_some()) == self.0
            {
                *relation = self.1.clone();
            }
            ControlFlow::Continue(())
        }
    }
    let found = binder.find(&Qualified { schema: None, name: name.to_owned() })?;
    let part = |name: &str| ObjectNamePart::Identifier(Ident::with_quote('"', name));
    let mut query = query.clone();
    let done = walk_mut(&mut query, &mut Names(name, ObjectName(vec![part(&found.schema_name), part(&found.name)])));
    done.is_continue().then(|| query.to_string())
}

/// `CREATE OR REPLACE ...` as the statement that creates.
pub(crate) fn without_replace(text: &str) -> Result<String> {
    let word = |text: &str| text.trim_start().find(char::is_whitespace).map(|end| text.trim_start()[end..].to_owned());
    let rest = word(text).and_then(|t| word(&t)).and_then(|t| word(&t));
    rest.map(|rest| format!("CREATE{rest}")).ok_or_else(|| Error::internal("CREATE OR REPLACE was expected"))
}

/// TRUNCATE deletes all rows.
pub(crate) fn truncate(binder: &Binder<'_>, tables: &[TruncateTableTarget], restart: bool) -> Result<Bound> {
    let names: Vec<&ObjectName> = tables.iter().map(|t| &t.name).collect();
    let mut sequences = Vec::new();
    for name in &names {
        let table = binder.relation(name)?.id;
        let owned = |r: &&std::sync::Arc<Relation>| r.sequence.as_ref().and_then(|s| s.owner.as_ref()).is_some_and(|(of, _)| *of == table);
        let all = binder.context.catalog.relations.values().filter(owned).filter(|_| restart);
        sequences.extend(all.map(|s| format!("ALTER SEQUENCE {}.{} RESTART", quoted(&s.schema_name), quoted(&s.name))));
    }
    if names.is_empty() {
        return Err(Error::user(SqlState::SYNTAX_ERROR, "TRUNCATE needs a table"));
    }
    let statements = names.iter().map(|name| format!("DELETE FROM {name}")).chain(sequences).collect();
    Ok(Bound::InSteps { statements, undo: None, tag: "TRUNCATE TABLE" })
}
