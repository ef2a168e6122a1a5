//! SEARCH and CYCLE: further columns of a recursive query, computed from a row's own columns and
//! those of its parent.

use super::scope::{ScopeColumn, find_column};
use super::{QueryBinder, RowOrder, RowSet, plans, unsupported};
use crate::bind::expr::{TypedExpr, when};
use crate::bind::names::folded;
use crate::parse::traversal::{CycleClause, SearchClause, TraversalClauses};
use eddyline_expr::pg_types::NUMERIC;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, Ident, SelectItem, SetExpr, TableFactor};

/// The recursive term with the parent's `added` columns at the end of its select list.
pub(super) fn carrying(term: &SetExpr, name: &str, added: &[ScopeColumn]) -> Result<SetExpr> {
    let mut term = term.clone();
    if added.is_empty() {
        return Ok(term);
    }
    let nested = || {
        unsupported(
            "SEARCH or CYCLE with a recursive reference that is not in the FROM list of the \
             recursive term",
        )
    };
    let SetExpr::Select(select) = &mut term else { return Err(nested()) };
    let factors = select.from.iter().flat_map(|table| {
        [&table.relation].into_iter().chain(table.joins.iter().map(|join| &join.relation))
    });
    let parent = factors.collect::<Vec<_>>().into_iter().find_map(|factor| match factor {
        TableFactor::Table { name: ast::ObjectName(parts), alias, .. } if parts.len() == 1 => parts
            [0]
        .as_ident()
        .filter(|own| folded(own) == name)
        .map(|own| alias.as_ref().map_or(own, |alias| &alias.name).clone()),
        _ => None,
    });
    let parent = parent.ok_or_else(nested)?;
    let reference = |column: &ScopeColumn| {
        ast::Expr::CompoundIdentifier(vec![parent.clone(), Ident::with_quote('"', &column.name)])
    };
    select.projection.extend(added.iter().map(reference).map(SelectItem::UnnamedExpr));
    Ok(term)
}

impl QueryBinder<'_> {
    /// Adds the clauses' columns to a term. `first`: the query's own columns, if this is the
    /// recursive term, which ends with the parent's values.
    pub(super) fn traversed(
        &mut self,
        mut rows: RowSet,
        clauses: &TraversalClauses,
        first: Option<&[ScopeColumn]>,
    ) -> Result<RowSet> {
        if clauses.search.is_none() && clauses.cycle.is_none() {
            return Ok(rows);
        }
        let carried =
            rows.columns.split_off(first.map_or(rows.columns.len(), <[ScopeColumn]>::len));
        let mut parent = carried.iter().map(ScopeColumn::value);
        rows.columns
            .iter_mut()
            .zip(first.unwrap_or_default())
            .for_each(|(column, named)| column.name.clone_from(&named.name));
        let mut items = rows.items();
        for ((_, value), (column, named)) in
            items.iter_mut().zip(rows.columns.iter().zip(first.unwrap_or_default()))
        {
            if column.untyped.is_some() {
                *value = self.convert(column.as_written(), &named.ty)?;
            }
        }
        if let Some(SearchClause { depth_first, columns, sequence }) = &clauses.search {
            let keys = self.tracked(&rows.columns, columns, "search")?;
            let value = match (depth_first, parent.next()) {
                (true, before) => self.row(keys).and_then(|row| self.path(before, row))?,
                (false, before) => {
                    let above = before.map_or(Ok(TypedExpr::literal(-1i64)), |before| {
                        self.field(before, "*DEPTH*")
                    })?;
                    let depth = (
                        "*DEPTH*".to_owned(),
                        self.operator("+", above, TypedExpr::literal(1i64))?,
                    );
                    self.row([vec![depth], keys].concat())?
                }
            };
            items.push((folded(sequence), value));
        }
        if let Some(CycleClause { columns, mark, values, path }) = &clauses.cycle {
            let row = self
                .tracked(&rows.columns, columns, "cycle")
                .and_then(|keys| self.row(keys))?
                .into_whole();
            let marks =
                values.iter().map(|value| self.detached(value, "CYCLE")).collect::<Result<_>>()?;
            let mut marks = self.unify("CYCLE", marks)?;
            let (mut value, closes) = (marks.remove(1), marks.remove(0));
            let (parent_mark, before) = (parent.next(), parent.next());
            if let (Some(parent_mark), Some(before)) = (parent_mark, before.clone()) {
                rows.plan = plans::filter(
                    rows.plan,
                    Some(self.operator("<>", parent_mark, closes.clone())?.expr),
                )?;
                value.expr = when(
                    self.quantified_array(row.clone(), "=", before, false)?.expr,
                    closes.expr,
                    Some(value.expr),
                );
            }
            items.extend([(folded(mark), value), (folded(path), self.path(before, row)?)]);
        }
        if let Some((name, _)) = (rows.columns.len()..items.len())
            .map(|at| &items[at])
            .find(|new| items.iter().filter(|i| i.0 == new.0).count() > 1)
        {
            return Err(Error::user(
                SqlState::SYNTAX_ERROR,
                format!("column name \"{name}\" already used in WITH query column list"),
            ));
        }
        self.project(rows.plan, items, RowOrder::default())
    }

    /// The columns that a clause lists. Exact numbers get the type that holds those of every
    /// iteration.
    fn tracked(
        &mut self,
        columns: &[ScopeColumn],
        names: &[Ident],
        clause: &str,
    ) -> Result<Vec<(String, TypedExpr)>> {
        let one = |name: String| {
            let missing = || {
                Error::user(
                    SqlState::SYNTAX_ERROR,
                    format!("{clause} column \"{name}\" not in WITH query column list"),
                )
            };
            let value = find_column(columns, &name)?.ok_or_else(missing)?.value();
            Ok((name, if value.ty.is_decimal() { self.convert(value, &NUMERIC)? } else { value }))
        };
        names.iter().map(folded).map(one).collect()
    }

    fn path(&mut self, before: Option<TypedExpr>, row: TypedExpr) -> Result<TypedExpr> {
        let last = self.array(vec![row])?;
        match before {
            Some(before) => self
                .convert(last, &before.ty)
                .and_then(|last| self.call("array_cat", vec![before, last])),
            None => Ok(last),
        }
    }
}
