//! Runs the statements that bring a database to what files define, and reports them.

use super::desired::{DesiredObject, DesiredObjects, ScopedStatement};
use crate::output::CommandOutput;
use crate::steps::replace::redefine_view;
use eddyline_planner::deploy::{
    DefinedName, DefinitionReader, MigrationPhase, MigrationStep, ObjectDefinition, StatementRole,
    check_variables,
};
use eddyline_planner::rewire::irrecoverable_state;
use eddyline_protocol::privileges::PrivilegeObject;
use eddyline_protocol::{Catalog, LostState, Relation};
use eddyline_serving::CancelToken;
use eddyline_session::outcome::Notice;
use eddyline_session::replacement::{ObjectAction, ObjectEffect, Redefinition};
use eddyline_session::run::run_text;
use eddyline_session::session::Session;
use eddyline_sql::bind::references::evaluated_at_writes;
use eddyline_types::{Error, Result, SqlState};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The actions that change nothing.
const KEEP: &str = "keep";
const SKIP: &str = "skip";

/// What happens to an object.
#[derive(Default)]
struct PlanRow {
    action: &'static str,
    kind: &'static str,
    name: String,
    lost: Vec<LostState>,
    reason: String,
    statement: String,
}

impl PlanRow {
    fn new(action: &'static str, object: &ObjectDefinition, statement: &str) -> Self {
        PlanRow {
            action,
            kind: object.kind,
            name: object.name.clone(),
            statement: statement.to_owned(),
            ..Self::default()
        }
    }
}

/// The result of a pass.
#[derive(Default)]
pub(super) struct ApplyPlan {
    rows: Vec<PlanRow>,
    pub notices: Vec<Notice>,
}

impl ApplyPlan {
    pub fn has_changes(&self) -> bool {
        self.rows.iter().any(|row| ![KEEP, SKIP].contains(&row.action))
    }

    /// Refuses every loss but that of what is dropped on request.
    pub fn check_losses(&self) -> Result<()> {
        let losers = || self.rows.iter().filter(|row| row.action != "drop" && !row.lost.is_empty());
        let names: Vec<_> = losers().map(|row| format!("{} {}", row.kind, row.name)).collect();
        if names.is_empty() {
            return Ok(());
        }
        Err(Error::user(
            SqlState::DEPENDENT_OBJECTS,
            format!("the change would lose state of {}", names.join(", ")),
        )
        .with_detail(
            losers()
                .map(|row| format!("{} would lose {}.", row.name, LostState::listed(&row.lost)))
                .collect::<Vec<_>>()
                .join("\n"),
        )
        .with_hint("--dry-run shows the plan, and --allow-state-loss allows it."))
    }

    pub fn into_output(self) -> CommandOutput {
        let is_plain = |row: &PlanRow| row.action == KEEP && row.lost.is_empty();
        let mut listed: BTreeSet<_> = self
            .rows
            .iter()
            .filter(|row| !is_plain(row))
            .map(|row| (row.kind, row.name.clone()))
            .collect();
        let mut columns = vec![Vec::new(); 6];
        for row in self
            .rows
            .into_iter()
            .filter(|row| !is_plain(row) || listed.insert((row.kind, row.name.clone())))
        {
            let statement = eddyline_sql::without_secrets(&row.statement).into_owned();
            let values = [
                row.action.to_owned(),
                row.kind.to_owned(),
                row.name,
                LostState::listed(&row.lost),
                row.reason,
                statement,
            ];
            columns.iter_mut().zip(values).for_each(|(column, value)| column.push(value));
        }
        CommandOutput { columns, notices: self.notices }
    }
}

/// One pass, dry or not.
pub(super) struct Reconciliation<'a> {
    session: &'a mut Session,
    prunes: bool,
    cancel: &'a CancelToken,
    plan: ApplyPlan,
}

impl<'a> Reconciliation<'a> {
    pub fn new(session: &'a mut Session, prunes: bool, cancel: &'a CancelToken) -> Self {
        session.transaction.effects.clear();
        Reconciliation { session, prunes, cancel, plan: ApplyPlan::default() }
    }

    pub async fn run(
        mut self,
        statements: &[ScopedStatement],
        desired: &DesiredObjects<'_>,
    ) -> Result<ApplyPlan> {
        self.plan.notices.clone_from(&desired.notices);
        for scoped in statements {
            if let (StatementRole::Prerequisite { kind, name }, true) =
                (&scoped.statement.role, scoped.is_missing(&self.session.catalog()))
            {
                self.run_as_written(
                    scoped,
                    PlanRow { action: "create", kind, name: name.clone(), ..PlanRow::default() },
                )
                .await?;
            }
        }
        self.adopt_sequences(desired).await?;
        let unwanted = self.unwanted(statements, desired)?;
        // They may stand in the way of a change. Others have dependents until those are changed.
        let unwanted = self.drop_unused(unwanted).await?;
        self.announce_replacements(desired)?;
        let mut later = Vec::new();
        for object in &desired.objects {
            self.plan.rows.push(PlanRow::new(KEEP, &object.definition, ""));
            for step in self.steps(object)? {
                match step.phase {
                    MigrationPhase::Define => self.run_step(object, &step).await?,
                    _ => later.push((object, step)),
                }
            }
        }
        let unwanted = self.drop_unused(unwanted).await?;
        later.sort_by_key(|(_, step)| step.phase);
        for (object, step) in later {
            self.run_step(object, &step).await?;
        }
        for relation in self.drop_unused(unwanted).await? {
            self.drop(&relation).await?;
        }
        self.set_attributes(statements).await?;
        Ok(self.plan)
    }

    /// A column's sequence is known by its column: a new one would repeat the values that exist.
    async fn adopt_sequences(&mut self, desired: &DesiredObjects<'_>) -> Result<()> {
        for (wanted, table) in &desired.owned_sequences {
            let catalog = self.session.catalog();
            let Some((start, (_, column))) =
                wanted.sequence().and_then(|of| Some((of.start, of.owner.as_ref()?)))
            else {
                continue;
            };
            let table = catalog
                .find_any(&table.schema_name, &table.name)
                .filter(|table| table.position_of(column).is_some());
            let Some(table) =
                table.filter(|_| catalog.find_any(&wanted.schema_name, &wanted.name).is_none())
            else {
                continue;
            };
            let owner = Some((table.id, column.clone()));
            if let Some(old) = catalog
                .relations
                .values()
                .find(|old| old.sequence().is_some_and(|of| of.owner == owner))
            {
                let sql = format!(
                    "ALTER SEQUENCE {} RENAME TO {}",
                    old.qualified_name(),
                    eddyline_session::run::copy::quoted(&wanted.name)
                );
                self.execute(PlanRow::new("alter", &ObjectDefinition::named(wanted), &sql))
                    .await
                    .map_err(Error::without_position)?;
            } else if start == 1 {
                return Err(Error::unsupported(format!(
                    "a new sequence could repeat the values of column {column} of {}",
                    table.qualified_name()
                ))
                .with_hint("Define it with START WITH above them."));
            }
        }
        Ok(())
    }

    fn steps(&self, object: &DesiredObject<'_>) -> Result<Vec<MigrationStep>> {
        let steps = object.existing(self.session).and_then(|existing| match existing {
            None => Ok(object.definition.creation()),
            Some(old) => object.definition.completed_by(&old).migration(&old, |spec, new| {
                eddyline_connect::changed_immutable_option(spec, new).is_none()
            }),
        });
        steps.map_err(|error| object.origin.located(error))
    }

    /// Lets a replacement use the new definitions of dependents that cannot keep their old ones.
    fn announce_replacements(&mut self, desired: &DesiredObjects<'_>) -> Result<()> {
        self.session.transaction.redefinitions.clear();
        for object in desired.objects.iter().filter(|object| {
            object.definition.relation.as_ref().is_some_and(|of| of.query().is_some())
        }) {
            let replacement = self.steps(object)?.into_iter().find(|step| step.action == "replace");
            let is_named = replacement.is_some();
            // With an unchanged text, a `*` may have to stand for fewer columns.
            let sql = replacement
                .map_or_else(|| object.definition.statement("CREATE OR REPLACE"), |step| step.sql);
            if check_variables(&sql).is_ok() {
                self.session
                    .transaction
                    .redefinitions
                    .insert(object.definition.name.clone(), Redefinition { sql, is_named });
            }
        }
        Ok(())
    }

    async fn run_step(&mut self, object: &DesiredObject<'_>, step: &MigrationStep) -> Result<()> {
        if let (StatementRole::Definition(DefinedName::Connection(name)), "replace") =
            (&object.origin.statement.role, step.action)
        {
            check_unused(&self.session.catalog(), name)
                .map_err(|error| object.origin.located(error))?;
        }
        let variables = &mut self.session.variables;
        variables.restore(object.origin.settings.clone());
        variables.set("search_path", "public")?;
        // The plan is checked as a whole before it is committed.
        variables.set("allow_state_loss", "on")?;
        // A definition names its zone unless that is UTC.
        if step.action != "alter" {
            variables.set("timezone", "UTC")?;
        }
        let lost = Vec::from_iter(step.loses.map(LostState::Migrated));
        let reason = step.caveat.map(str::to_owned).or_else(|| self.function_caveat(object));
        let reason = reason.unwrap_or_default();
        self.execute(PlanRow {
            lost,
            reason,
            ..PlanRow::new(step.action, &object.definition, &step.sql)
        })
        .await
        .map_err(|error| object.origin.located(error))
    }

    /// Rows keep the results of a function that is replaced.
    fn function_caveat(&self, object: &DesiredObject<'_>) -> Option<String> {
        let new = object.definition.relation.as_ref().filter(|new| new.function().is_some())?;
        let catalog = self.session.catalog();
        let users =
            evaluated_at_writes(&catalog, catalog.find_any(&new.schema_name, &new.name)?.id);
        (!users.is_empty())
            .then(|| format!("existing rows are not evaluated again for {}", users.join(", ")))
    }

    async fn run_as_written(&mut self, scoped: &ScopedStatement, row: PlanRow) -> Result<()> {
        self.session.variables.restore(scoped.settings.clone());
        self.execute(PlanRow { statement: scoped.statement.text.clone(), ..row })
            .await
            .map_err(|error| scoped.located(error))
    }

    async fn execute(&mut self, mut row: PlanRow) -> Result<()> {
        if row.action == "drop" && !self.prunes {
            self.plan.rows.push(PlanRow {
                action: SKIP,
                lost: Vec::new(),
                reason: "only --prune drops what the files lack".into(),
                ..row
            });
            return Ok(());
        }
        check_variables(&row.statement)?;
        let done = match (row.action, row.kind) {
            ("replace", "view") => {
                Box::pin(redefine_view(self.session, &row.name, &row.statement, self.cancel)).await
            }
            _ => run_text(self.session, &row.statement, self.cancel).await,
        };
        // Later replacements of its inputs treat it as any other dependent.
        self.session
            .transaction
            .redefinitions
            .entry(row.name.clone())
            .and_modify(|new| new.is_named = false);
        if !self.session.view.is_dry_run() {
            self.session.frontend.audit().statement(
                self.session.entry.options(),
                &row.statement,
                done.as_ref().err(),
            );
        }
        let effects = std::mem::take(&mut self.session.transaction.effects);
        // The rows say what a replacement's notices do.
        self.plan.notices.extend(done?.notices.into_iter().filter(|notice| {
            effects.iter().filter_map(ObjectEffect::notice).all(|own| own.message != notice.message)
        }));
        row.lost.extend(effects.first().into_iter().flat_map(|own| own.lost.clone()));
        self.plan.rows.push(row);
        for ObjectEffect { action, kind, is_domain, qualified_name: name, reason, lost, .. } in
            effects.iter().skip(1).cloned()
        {
            let (action, statement) = match action {
                ObjectAction::Keep => (KEEP, None),
                ObjectAction::Rebuild => ("rebuild", None),
                ObjectAction::Replace => (
                    "replace",
                    self.session.transaction.redefinitions.remove(&name).map(|new| new.sql),
                ),
            };
            let kind = if is_domain { "domain" } else { kind.name() };
            self.plan.rows.push(PlanRow {
                action,
                kind,
                name,
                lost,
                reason,
                statement: statement.unwrap_or_default(),
            });
        }
        Ok(())
    }

    /// The user's relations that the files lack, in the schemas that they use. Dependents come
    /// first.
    fn unwanted(
        &self,
        statements: &[ScopedStatement],
        desired: &DesiredObjects<'_>,
    ) -> Result<Vec<Arc<Relation>>> {
        let catalog = self.session.catalog();
        let wanted: BTreeSet<_> = desired
            .objects
            .iter()
            .flat_map(|object| &object.definition.relation)
            .map(|of| (&of.schema_name, &of.name, of.kind()))
            .collect();
        let created = statements.iter().filter_map(|scoped| match &scoped.statement.role {
            StatementRole::Prerequisite { kind: "schema", name } => Some(name),
            _ => None,
        });
        let schemas: BTreeSet<_> =
            wanted.iter().map(|(schema, ..)| *schema).chain(created).collect();
        let mut all =
            DefinitionReader { catalog: &catalog, database: self.session.database() }.relations();
        let is_imported = |table: &Relation| {
            let source = table.cdc_source().and_then(|id| catalog.relations.get(&id));
            let mut wanted = desired.objects.iter().flat_map(|object| &object.definition.relation);
            source
                .and_then(|old| {
                    wanted
                        .find(|new| (&new.schema_name, &new.name) == (&old.schema_name, &old.name))
                })
                .is_some_and(|source| eddyline_connect::cdc::imports(source, table))
        };
        all.retain(|of| {
            schemas.contains(&of.schema_name)
                && !is_imported(of)
                && !wanted.contains(&(&of.schema_name, &of.name, of.kind()))
                && catalog.owns(self.session.user(), &PrivilegeObject::Relation(of.id))
        });
        if let Some(needed) = all
            .iter()
            .find(|of| self.prunes && of.index().is_none() && desired.external.contains(&of.id))
        {
            let message = format!(
                "{} {} would be dropped, but the files use it",
                needed.kind().name(),
                needed.qualified_name()
            );
            return Err(Error::user(SqlState::DEPENDENT_OBJECTS, message)
                .with_hint("Add its definition to the files."));
        }
        all.reverse();
        Ok(all)
    }

    /// Drops the relations that nothing uses, and returns the others.
    async fn drop_unused(&mut self, mut open: Vec<Arc<Relation>>) -> Result<Vec<Arc<Relation>>> {
        loop {
            let catalog = self.session.catalog();
            let is_unused = |old: &Arc<Relation>| {
                // Columns use sequences, types and functions without depending on them.
                catalog.find_any(&old.schema_name, &old.name).is_some_and(|now| {
                    !matches!(now.kind().name(), "sequence" | "type" | "function")
                        && catalog.dependents(now.id).all(|dependent| {
                            dependent.index().is_some() || dependent.sequence().is_some()
                        })
                        && catalog.referencing(now.id).all(|(child, _)| child.id == now.id)
                })
            };
            let Some(at) = open.iter().position(is_unused).filter(|_| self.prunes) else {
                return Ok(open);
            };
            self.drop(&open.remove(at)).await?;
        }
    }

    async fn drop(&mut self, old: &Relation) -> Result<()> {
        let catalog = self.session.catalog();
        // It may have gone with its table, or have been rebuilt.
        let Some(relation) = catalog.find_any(&old.schema_name, &old.name) else { return Ok(()) };
        let object = ObjectDefinition::named(relation);
        let lost = if object.kind == "table" {
            vec![LostState::Rows]
        } else {
            irrecoverable_state(&catalog, relation)
        };
        self.execute(PlanRow {
            lost,
            ..PlanRow::new("drop", &object, &format!("DROP {}", object.reference()))
        })
        .await
        .map_err(Error::without_position)
    }

    /// Runs the statements about privileges and comments, and reports those with an effect.
    async fn set_attributes(&mut self, statements: &[ScopedStatement]) -> Result<()> {
        let mark =
            |pass: &Self| (pass.session.catalog(), pass.session.view.len(), pass.plan.rows.len());
        let first = mark(self);
        for scoped in
            statements.iter().filter(|scoped| scoped.statement.role == StatementRole::Attribute)
        {
            let (before, _, rows) = mark(self);
            let is_comment = scoped
                .statement
                .text
                .get(..7)
                .is_some_and(|verb| verb.eq_ignore_ascii_case("comment"));
            self.run_as_written(
                scoped,
                PlanRow {
                    action: "alter",
                    kind: if is_comment { "comment" } else { "privileges" },
                    ..PlanRow::default()
                },
            )
            .await?;
            if has_same_attributes(&before, &self.session.catalog()) {
                self.plan.rows.truncate(rows);
            }
        }
        // A GRANT may give back what a REVOKE took.
        if has_same_attributes(&first.0, &self.session.catalog()) {
            self.session.view.truncate(first.1);
            self.plan.rows.truncate(first.2);
        }
        Ok(())
    }
}

fn has_same_attributes(a: &Catalog, b: &Catalog) -> bool {
    let objects = a
        .relations
        .keys()
        .copied()
        .map(PrivilegeObject::Relation)
        .chain(a.schemas.iter().cloned().map(PrivilegeObject::Schema));
    (&a.comments, &a.roles, &a.default_privileges, &a.secrets, &a.connections, &a.databases)
        == (&b.comments, &b.roles, &b.default_privileges, &b.secrets, &b.connections, &b.databases)
        && a.grants
            .keys()
            .chain(b.grants.keys())
            .all(|object| a.privileges(object) == b.privileges(object))
        && objects.into_iter().all(|object| a.owner_of(&object) == b.owner_of(&object))
}

/// A relation copies the options of its connection, so it would not follow a change.
fn check_unused(catalog: &Catalog, connection: &str) -> Result<()> {
    let uses = |relation: &&Arc<Relation>| {
        eddyline_sql::connection_of(&relation.definition)
            .is_some_and(|(name, _)| name == connection)
            || eddyline_sql::mentions_models(&relation.definition)
                && relation.definition.contains(&format!("\"{connection}\""))
    };
    let Some(user) = catalog.relations.values().find(uses) else { return Ok(()) };
    Err(Error::user(
        SqlState::DEPENDENT_OBJECTS,
        format!(
            "connection {connection} cannot be changed while {} {} uses it",
            user.kind().name(),
            user.name
        ),
    )
    .with_hint(
        "Give the new connection another name. A secret that it names can be changed at any time.",
    ))
}
