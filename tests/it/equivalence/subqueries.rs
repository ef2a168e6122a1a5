//! Random subqueries: as conditions, as values, in FROM; correlated by equality, by order, by both,
//! at any depth.

use super::generator::{InputRelation, TypedColumns, ValueKind, ViewGenerator};

impl ViewGenerator {
    /// A WHERE clause that correlates the subquery's rows `i` with the outer query.
    fn correlated(
        &mut self,
        inputs: &[InputRelation],
        inner: &TypedColumns,
        i: &str,
        outer: &TypedColumns,
        o: &str,
        depth: usize,
    ) -> String {
        let mut all = Vec::new();
        for _ in 0..self.below(3) {
            let pair =
                (self.column(inner, ValueKind::Int, i), self.column(outer, ValueKind::Int, o));
            all.push(match (self.below(8), pair) {
                (0..=4, (Some(l), Some(r))) => {
                    format!("{l} {} {r}", self.pick(&["=", "=", "=", "=", "<", ">=", "<>"]))
                }
                (5, (Some(l), Some(r))) => format!("{l} + 1 = {r} * 2"),
                (6, _) => self.predicate(outer, o, 0),
                _ => self.predicate(inner, i, 1),
            });
        }
        if depth > 0 && self.chance(25) {
            all.push(self.subquery_condition(inputs, inner, i, depth - 1));
        }
        if all.is_empty() { String::new() } else { format!(" WHERE {}", all.join(" AND ")) }
    }

    /// A boolean with a subquery in it, over the columns of `o`.
    pub fn subquery_condition(
        &mut self,
        inputs: &[InputRelation],
        outer: &TypedColumns,
        o: &str,
        depth: usize,
    ) -> String {
        let inner = self.pick(inputs).clone();
        let i = format!("i{depth}.");
        let from = format!("FROM {} i{depth}", inner.name);
        let filter = self.correlated(inputs, &inner.columns, &i, outer, o, depth);
        let (x, y) = (self.integer(outer, o), self.integer(&inner.columns, &i));
        let not = if self.chance(35) { "NOT " } else { "" };
        match self.below(6) {
            0 | 1 => format!("{not}EXISTS (SELECT 1 {from}{filter})"),
            2 | 3 => format!("{x} {not}IN (SELECT {y} {from}{filter})"),
            4 => {
                let (op, quantifier) =
                    (*self.pick(&["<", "=", "<>", ">="]), *self.pick(&["ANY", "ALL"]));
                format!("{x} {op} {quantifier} (SELECT {y} {from}{filter})")
            }
            _ => format!("{} > {}", self.subquery_value(inputs, outer, o, depth), self.below(4)),
        }
    }

    /// An integer from a subquery.
    fn subquery_value(
        &mut self,
        inputs: &[InputRelation],
        outer: &TypedColumns,
        o: &str,
        depth: usize,
    ) -> String {
        let inner = self.pick(inputs).clone();
        let i = format!("i{depth}.");
        let from = format!("FROM {} i{depth}", inner.name);
        let filter = self.correlated(inputs, &inner.columns, &i, outer, o, depth);
        let y = self.integer(&inner.columns, &i);
        match self.below(8) {
            0 | 1 => format!("(SELECT count(*) {from}{filter})"),
            2 => format!("(SELECT max({y}) {from}{filter})"),
            3 => format!("(SELECT sum({y}) + count({y}) {from}{filter})"),
            4 => format!("(SELECT count(DISTINCT {y}) {from}{filter} HAVING count(*) > 1)"),
            5 => format!("(SELECT sum({y} + {}) {from}{filter})", self.integer(outer, o)),
            6 => format!("(SELECT count(*) FROM (SELECT DISTINCT {y} AS y {from}{filter}) d)"),
            _ => {
                let other = self.pick(inputs).clone();
                let (a, b) = (self.integer(&inner.columns, &i), self.integer(&other.columns, "j."));
                format!(
                    "(SELECT count({y}) {from} LEFT JOIN {} j ON {a} = {b}{filter})",
                    other.name
                )
            }
        }
    }

    /// A query whose rows depend on subqueries.
    pub fn subquery(&mut self, inputs: &[InputRelation]) -> (String, TypedColumns) {
        let outer = self.pick(inputs).clone();
        let (name, of) = self.pick(&outer.columns).clone();
        let from = format!("FROM {} o", outer.name);
        let mut columns = vec![("c0".to_owned(), of), ("c1".to_owned(), ValueKind::Int)];
        match self.below(6) {
            0 | 1 => {
                let mut filter = self.subquery_condition(inputs, &outer.columns, "o.", 1);
                if self.chance(40) {
                    let other = if self.chance(50) {
                        self.predicate(&outer.columns, "o.", 0)
                    } else {
                        self.subquery_condition(inputs, &outer.columns, "o.", 0)
                    };
                    filter = format!("{filter} {} {other}", self.pick(&["AND", "OR"]));
                }
                let item = self.integer(&outer.columns, "o.");
                (format!("SELECT o.{name} AS c0, {item} AS c1 {from} WHERE {filter}"), columns)
            }
            2 => {
                let value = self.subquery_condition(inputs, &outer.columns, "o.", 1);
                columns[1].1 = ValueKind::Bool;
                (format!("SELECT o.{name} AS c0, {value} AS c1 {from}"), columns)
            }
            3 | 4 => {
                let (first, second) = (
                    self.subquery_value(inputs, &outer.columns, "o.", 1),
                    self.subquery_value(inputs, &outer.columns, "o.", 0),
                );
                columns.push(("c2".to_owned(), ValueKind::Int));
                (format!("SELECT o.{name} AS c0, {first} AS c1, {second} AS c2 {from}"), columns)
            }
            _ => {
                let inner = self.pick(inputs).clone();
                let filter = self.correlated(inputs, &inner.columns, "i.", &outer.columns, "o.", 0);
                let y = self.integer(&inner.columns, "i.");
                let rows = match self.below(3) {
                    0 => format!("SELECT count(*) AS y FROM {} i{filter}", inner.name),
                    1 => format!("SELECT {y} AS y FROM {} i{filter} GROUP BY {y}", inner.name),
                    _ => format!("SELECT {y} AS y FROM {} i{filter}", inner.name),
                };
                let joined = if self.chance(50) {
                    format!(", LATERAL ({rows}) l")
                } else {
                    format!(" LEFT JOIN LATERAL ({rows}) l ON true")
                };
                (format!("SELECT o.{name} AS c0, l.y AS c1 {from}{joined}"), columns)
            }
        }
    }
}
