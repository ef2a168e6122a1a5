//! `CREATE TABLE .. (LIKE other)`: the columns of the other table are declared in its place.

use super::type_names::type_of;
use super::{create, index};
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_protocol::{ColumnDef, Relation, RelationKind, StoredExpr};
use eddyline_sql::bind::dml::parse_expr;
use eddyline_sql::bind::{Binder, references};
use eddyline_sql::parse::{
    ColumnTree, ConstraintKind, ConstraintTree, CreateTree, IndexTree, LikeTree, LocatedName,
    ObjectTree, SequenceColumn, SequenceOptions, StatementTree, parse,
};
use eddyline_sql::statement::{BoundStatement, DdlStatement, DdlStep, NEW_RELATION};
use eddyline_types::{Error, Result, SqlState};

pub(crate) fn bind(binder: &Binder<'_>, declared: &CreateTree) -> Result<BoundStatement> {
    let (mut tree, mut indexes, mut comments) =
        (CreateTree { likes: Vec::new(), ..declared.clone() }, Vec::new(), Vec::new());
    for like in declared.likes.iter().rev() {
        let other = binder.relation(&like.table)?;
        if !matches!(
            other.kind(),
            RelationKind::Table
                | RelationKind::View
                | RelationKind::MaterializedView
                | RelationKind::Source
        ) {
            return Err(Error::user(
                SqlState::WRONG_OBJECT_TYPE,
                format!("relation \"{}\" is invalid in LIKE clause", other.name),
            ));
        }
        binder.check_privilege(Privilege::Select, &PrivilegeObject::Relation(other.id))?;
        copy_definition(binder, like, &other, &mut tree)?;
        if like.including.contains(&"indexes") {
            for (relation, of) in binder.context.catalog.all_indexes(other.id) {
                indexes.push(IndexTree {
                    name: None,
                    constraint: of.details.constraint,
                    ..parse_index(&of.definition(&relation.name, &other))?
                });
            }
        }
        let own = binder.context.catalog.comments.iter().filter(|((of, column), _)| {
            *of == other.id && other.columns.iter().any(|own| Some(&own.name) == column.as_ref())
        });
        comments.extend(
            own.filter(|_| like.including.contains(&"comments"))
                .map(|((_, column), text)| (column.clone(), text.clone())),
        );
    }
    let mut steps = create::bind_relation(binder, &tree)?.into_steps();
    let Some(DdlStep::Create(table)) =
        steps.iter().find(|step| matches!(step, DdlStep::Create(_))).cloned()
    else {
        return Err(Error::unsupported("LIKE is not supported in this kind of table"));
    };
    if table.exists {
        return Ok(BoundStatement::CreateRelation(table));
    }
    for tree in &indexes {
        steps.push(DdlStep::CreateIndex(Box::new(index::declared(
            binder,
            &table.relation,
            tree,
            &steps,
        )?)));
    }
    let comment = |(column, text)| {
        DdlStep::Change(CatalogChange::Comment { relation: NEW_RELATION, column, text: Some(text) })
    };
    steps.extend(comments.into_iter().map(comment));
    Ok(DdlStatement::new(format!("CREATE {}", tree.kind.name().to_uppercase()), steps).into())
}

fn parse_index(definition: &str) -> Result<IndexTree> {
    if let Some(StatementTree::Object(object)) = parse(definition)?.pop().map(|parsed| parsed.tree)
        && let ObjectTree::CreateIndex(tree) = *object
    {
        return Ok(tree);
    }
    Err(Error::internal("an index was expected"))
}

fn copy_definition(
    binder: &Binder<'_>,
    like: &LikeTree,
    other: &Relation,
    tree: &mut CreateTree,
) -> Result<()> {
    let has = |what: &str| like.including.contains(&what);
    let named = |column: &ColumnDef| LocatedName { name: column.name.clone(), position: 0 };
    // The new table may be in another schema.
    let path = binder.context.search_path;
    let expr = |stored: &Option<StoredExpr>, is_wanted: bool| {
        let Some(stored) = stored.as_ref().filter(|_| is_wanted) else { return Ok(None) };
        let first = path.get(..1).unwrap_or_default();
        parse_expr(&references::qualified(
            stored,
            &other.schema_name,
            binder.context.catalog,
            first,
        ))
        .map(Some)
    };
    let declare = |column: &ColumnDef| {
        Ok(ColumnTree {
            name: named(column),
            data_type: type_of(binder, column)?,
            not_null: other.kind() == RelationKind::Table && column.is_required(),
            default: expr(&column.default, has("defaults") && column.identity.is_none())?,
            generated: expr(&column.generated, has("generated"))?,
            numbered: column.identity.filter(|_| has("identity")).map(|identity| SequenceColumn {
                identity: Some(identity),
                options: SequenceOptions::default(),
            }),
        })
    };
    let columns = other
        .columns
        .iter()
        .filter(|column| !column.hidden)
        .map(declare)
        .collect::<Result<Vec<_>>>()?;
    tree.columns.splice(like.after..like.after, columns);
    for check in other.rules.checks.iter().filter(|_| has("constraints")) {
        let (name, kind) = (
            Some(check.name.clone()),
            ConstraintKind::Check(Box::new(parse_expr(&check.condition.sql)?)),
        );
        tree.constraints.push(ConstraintTree {
            name,
            kind,
            columns: Vec::new(),
            deferral: Default::default(),
            is_unvalidated: false,
        });
    }
    if has("indexes") && other.has_primary_key() {
        if !tree.primary_key.is_empty() {
            return Err(Error::user(
                SqlState::INVALID_TABLE_DEFINITION,
                "multiple primary keys are not allowed",
            ));
        }
        tree.primary_key = other.key.iter().map(|column| named(&other.columns[*column])).collect();
        if tree.distributed_by.is_empty() {
            tree.distributed_by = tree
                .primary_key
                .iter()
                .take(other.rules.distribution.unwrap_or(0))
                .cloned()
                .collect();
        }
    }
    Ok(())
}
