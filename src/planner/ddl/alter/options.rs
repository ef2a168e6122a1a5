//! `ALTER TABLE` and `ALTER SOURCE ... SET` for the options of a watermark. The jobs that compute
//! the watermark restart with them.

use crate::ddl::time;
use crate::stream::table::plan_table;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::privileges::PrivilegeObject;
use eddyline_protocol::{Relation, RelationKind};
use eddyline_sql::bind::Binder;
use eddyline_sql::statement::{BoundStatement, DdlStatement, DdlStep};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::ObjectName;
use std::collections::BTreeMap;

/// By name; `None` restores the default.
type OptionChanges = BTreeMap<String, Option<String>>;

/// Binds a change of options. `configure` binds those of the connector.
pub(crate) fn bind_options(
    binder: &Binder<'_>,
    kind: RelationKind,
    name: &ObjectName,
    changes: &OptionChanges,
    configure: impl FnOnce(&OptionChanges) -> Result<BoundStatement>,
) -> Result<BoundStatement> {
    let (own, others): (OptionChanges, OptionChanges) =
        changes.clone().into_iter().partition(|(name, _)| time::is_own_option(name));
    if own.is_empty() || kind == RelationKind::Sink {
        return configure(changes);
    }
    let old = binder.relation(name)?;
    binder.check_owner(&PrivilegeObject::Relation(old.id))?;
    if old.kind() != kind {
        return Err(Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!("\"{}\" is not a {}", old.name, kind.name()),
        ));
    }
    let is_table = kind == RelationKind::Table;

    let mut new = Relation::clone(&old);
    time::alter_options(binder, &mut new, &own)?;
    super::append_statement(binder, &mut new);
    let graph = is_table.then(|| plan_table(binder, &new).map(Box::new)).transpose()?;
    let mut steps = vec![DdlStep::Change(CatalogChange::AlterTable {
        relation: Box::new(new),
        graph,
        from: old.columns.clone(),
    })];
    if !others.is_empty() {
        let BoundStatement::Ddl(connector) = configure(&others)? else {
            return Err(Error::internal("a change of options is no DDL"));
        };
        steps.extend(connector.steps);
    }
    Ok(DdlStatement::new(if is_table { super::TAG } else { "ALTER SOURCE" }, steps).into())
}
