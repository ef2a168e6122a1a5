//! Random WITH RECURSIVE queries: start values from one relation, edges from another.

use super::generator::{InputRelation, TypedColumns, ValueKind, ViewGenerator};

impl ViewGenerator {
    /// Values come from columns only, so each of these ends: with UNION because there are finitely
    /// many rows, with UNION ALL because of a depth.
    pub fn recursive(&mut self, inputs: &[InputRelation]) -> (String, TypedColumns) {
        // Without numbers to lead somewhere every row would lead to all rows.
        let inputs: Vec<InputRelation> = inputs
            .iter()
            .filter(|r| r.columns.iter().any(|(_, of)| *of == ValueKind::Int))
            .cloned()
            .collect();
        let (first, next) = (self.pick(&inputs).clone(), self.pick(&inputs).clone());
        let mut column = |of: &InputRelation, prefix: &str| match self.column(
            &of.columns,
            ValueKind::Int,
            prefix,
        ) {
            Some(name) => format!("{name}::bigint"),
            None => "1::bigint".into(),
        };
        let (a, b, from, to) =
            (column(&first, ""), column(&first, ""), column(&next, "e."), column(&next, "e."));
        let all = self.chance(25);
        let filter = if self.chance(40) {
            format!(" WHERE {}", self.predicate(&first.columns, "", 1))
        } else {
            String::new()
        };
        let (depth, deeper) =
            if all || self.chance(20) { (", 0 AS depth", ", w.depth + 1") } else { ("", "") };
        let mut condition = format!("w.b = {from}");
        if !depth.is_empty() {
            condition += &format!(" AND w.depth < {}", 1 + self.below(3));
        }
        if self.chance(30) {
            condition += &format!(" AND {}", self.predicate(&next.columns, "e.", 1));
        }
        if self.chance(15) {
            condition += &format!(" AND w.a <> {to}");
        }
        let other = self.pick(&inputs).clone();
        let exists = match self.column(&other.columns, ValueKind::Int, "o.") {
            Some(column) if self.chance(20) => {
                let not = *self.pick(&["", "NOT "]);
                format!(" WHERE {not}EXISTS (SELECT 1 FROM {} o WHERE {column} = w.a)", other.name)
            }
            _ => String::new(),
        };
        let start = *self.pick(&["w.a", "w.a", "w.b"]);
        // A row that leads nowhere leads to NULL: that ends, too.
        let join =
            if depth.is_empty() && self.chance(15) { "walk w LEFT JOIN" } else { "walk w JOIN" };
        let term = format!(
            "SELECT {start}, {to}{deeper} FROM {join} {} e ON {condition}{exists}",
            next.name
        );
        let union = if all { "UNION ALL" } else { "UNION" };
        let with = format!(
            "WITH RECURSIVE walk AS (SELECT {a} AS a, {b} AS b{depth} FROM {}{filter} {union} \
             {term})",
            first.name
        );
        let columns =
            |names: &[&str]| names.iter().map(|n| ((*n).to_owned(), ValueKind::Int)).collect();
        match self.below(3) {
            0 => (
                format!("{with} SELECT a AS c0, count(*) AS c1, max(b) AS c2 FROM walk GROUP BY a"),
                columns(&["c0", "c1", "c2"]),
            ),
            1 => (
                format!(
                    "{with} SELECT w.a AS c0, w.b AS c1 FROM walk w JOIN {} e ON {from} = w.b",
                    next.name
                ),
                columns(&["c0", "c1"]),
            ),
            _ => (format!("{with} SELECT a AS c0, b AS c1 FROM walk"), columns(&["c0", "c1"])),
        }
    }
}
