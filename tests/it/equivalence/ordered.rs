//! Random queries over rows in order: first rows, ranks, window functions, aggregates with an
//! order, grouping sets, elements of lists.
//! Every ordering ends with all columns, so only identical rows are tied.

use super::generator::{InputRelation, TypedColumns, ValueKind, ViewGenerator};

impl ViewGenerator {
    /// `a DESC NULLS LAST`.
    fn sorted(&mut self, column: &str) -> String {
        let direction = *self.pick(&["", " DESC"]);
        let nulls = *self.pick(&["", "", " NULLS FIRST", " NULLS LAST"]);
        format!("{column}{direction}{nulls}")
    }

    /// A total order.
    fn total(&mut self, input: &InputRelation) -> String {
        let first = self.pick(&input.columns).0.clone();
        let mut all = vec![self.sorted(&first)];
        all.extend(input.columns.iter().filter(|(n, _)| *n != first).map(|(n, _)| n.clone()));
        all.join(", ")
    }

    fn some_columns(&mut self, input: &InputRelation) -> TypedColumns {
        let from = self.below(input.columns.len());
        input.columns[from..].iter().take(3).cloned().collect()
    }

    /// Any of them.
    pub fn ordered(&mut self, inputs: &[InputRelation]) -> (String, TypedColumns) {
        let input = self.pick(inputs).clone();
        match self.below(9) {
            0 => self.first_rows(&input),
            1 => self.distinct_on(&input),
            2 | 3 => self.ranks(&input),
            4 | 5 => self.windows(&input),
            6 => self.grouping_sets(&input),
            7 => self.ordered_aggregates(&input),
            _ => self.elements(&input),
        }
    }

    fn first_rows(&mut self, input: &InputRelation) -> (String, TypedColumns) {
        let columns = self.some_columns(input);
        let names: Vec<&str> = columns.iter().map(|(n, _)| n.as_str()).collect();
        let filter = if self.chance(30) {
            format!(" WHERE {}", self.predicate(&input.columns, "", 1))
        } else {
            String::new()
        };
        let offset =
            if self.chance(40) { format!(" OFFSET {}", self.below(4)) } else { String::new() };
        let count = self.below(6);
        let end = if self.chance(25) {
            let by = self.pick(&input.columns).0.clone();
            format!("{}{offset} FETCH FIRST {} ROWS WITH TIES", self.sorted(&by), count + 1)
        } else {
            format!("{} LIMIT {count}{offset}", self.total(input))
        };
        // With ties and an offset it is left to chance which of the peers are skipped.
        if end.contains("TIES") && end.contains("OFFSET") {
            return self.first_rows(input);
        }
        (format!("SELECT {} FROM {}{filter} ORDER BY {end}", names.join(", "), input.name), columns)
    }

    fn distinct_on(&mut self, input: &InputRelation) -> (String, TypedColumns) {
        let on = self.pick(&input.columns).0.clone();
        let columns = self.some_columns(input);
        let names: Vec<&str> = columns.iter().map(|(n, _)| n.as_str()).collect();
        let order = self.total(input);
        (
            format!(
                "SELECT DISTINCT ON ({on}) {} FROM {} ORDER BY {on}, {order}",
                names.join(", "),
                input.name
            ),
            columns,
        )
    }

    fn partition(&mut self, input: &InputRelation) -> String {
        if self.chance(75) {
            format!("PARTITION BY {} ", self.pick(&input.columns).0)
        } else {
            String::new()
        }
    }

    fn ranks(&mut self, input: &InputRelation) -> (String, TypedColumns) {
        let mut columns = self.some_columns(input);
        let names: Vec<&str> = columns.iter().map(|(n, _)| n.as_str()).collect();
        let partition = self.partition(input);
        let (rank, order) = match self.below(4) {
            0 => ("rank()", self.pick(&input.columns).0.clone()),
            1 => ("dense_rank()", self.pick(&input.columns).0.clone()),
            _ => ("row_number()", self.total(input)),
        };
        let condition = match self.below(5) {
            0 => "r = 1".to_owned(),
            1 => format!("r = {}", self.below(4)),
            2 => format!("r > 1 AND r <= {}", 1 + self.below(4)),
            3 => format!("{} >= r AND {} IS NOT NULL", self.below(4), names[0]),
            _ => format!("r < {}", self.below(5)),
        };
        let inner =
            format!("SELECT *, {rank} OVER ({partition}ORDER BY {order}) AS r FROM {}", input.name);
        let shown = if self.chance(50) { ", r" } else { "" };
        let query =
            format!("SELECT {}{shown} FROM ({inner}) ranked WHERE {condition}", names.join(", "));
        if !shown.is_empty() {
            columns.push(("r".into(), ValueKind::Int));
        }
        // A view over a view may have such a column already.
        if input.columns.iter().any(|(n, _)| n == "r") {
            self.windows(input)
        } else {
            (query, columns)
        }
    }

    fn windows(&mut self, input: &InputRelation) -> (String, TypedColumns) {
        let mut columns = Vec::new();
        let mut items = Vec::new();
        for (i, (name, of)) in self.some_columns(input).into_iter().enumerate() {
            items.push(format!("{name} AS c{i}"));
            columns.push((format!("c{i}"), of));
        }
        // Which of two equal rows comes first is left to chance: for one window that makes no
        // difference, for two it does.
        let all_differ = input.name.ends_with("_t1") || input.name.ends_with("_t2");
        let mut window = (self.partition(input), self.total(input));
        for i in 0..1 + self.below(3) {
            let number = self.integer(&input.columns, "");
            let (of_any, any) = {
                let (name, of) = self.pick(&input.columns).clone();
                (of, name)
            };
            let (call, of, framed) = match self.below(14) {
                0 => ("row_number()".to_owned(), ValueKind::Int, false),
                1 => ("rank()".into(), ValueKind::Int, false),
                2 => ("dense_rank()".into(), ValueKind::Int, false),
                3 => (format!("lag({any})"), of_any, false),
                4 => (format!("lead({any}, 2)"), of_any, false),
                5 => (format!("first_value({any})"), of_any, true),
                6 => (format!("last_value({any})"), of_any, true),
                7 => (format!("nth_value({any}, 2)"), of_any, true),
                8 => ("count(*)".into(), ValueKind::Int, true),
                9 => (format!("min({number})"), ValueKind::Int, true),
                10 => (format!("max({number})"), ValueKind::Int, true),
                11 => ("ntile(3)".into(), ValueKind::Int, false),
                _ => (format!("sum({number})"), ValueKind::Int, true),
            };
            let frames = [
                "",
                "",
                " ROWS BETWEEN 1 PRECEDING AND CURRENT ROW",
                " ROWS BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING",
                " ROWS BETWEEN 2 PRECEDING AND 1 FOLLOWING",
                " RANGE BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING",
                " GROUPS BETWEEN 1 PRECEDING AND 1 FOLLOWING",
            ];
            let frame = if framed { *self.pick(&frames) } else { "" };
            if all_differ && self.chance(50) {
                window = (self.partition(input), self.total(input));
            }
            let (partition, order) = &window;
            items.push(format!("{call} OVER ({partition}ORDER BY {order}{frame}) AS w{i}"));
            columns.push((format!("w{i}"), of));
        }
        (format!("SELECT {} FROM {}", items.join(", "), input.name), columns)
    }

    fn grouping_sets(&mut self, input: &InputRelation) -> (String, TypedColumns) {
        let ((a, of_a), (b, of_b)) =
            (self.pick(&input.columns).clone(), self.pick(&input.columns).clone());
        if a == b {
            return self.ordered_aggregates(input);
        }
        let sets = match self.below(5) {
            0 => format!("ROLLUP ({a}, {b})"),
            1 => format!("CUBE ({a}, {b})"),
            2 => format!("GROUPING SETS (({a}), ({b}))"),
            3 => format!("GROUPING SETS (({a}, {b}), ({a}), ())"),
            _ => format!("{a}, ROLLUP ({b})"),
        };
        let number = self.integer(&input.columns, "");
        let call = *self.pick(&["sum", "max", "count"]);
        let filter = if self.chance(20) { " WHERE 1 = 0" } else { "" };
        let query = format!(
            "SELECT {a} AS c0, {b} AS c1, count(*) AS c2, {call}({number}) AS c3, grouping({a}, \
             {b}) AS c4 FROM {}{filter} GROUP BY {sets}",
            input.name
        );
        let numbers = (2..5).map(|i| (format!("c{i}"), ValueKind::Int));
        (
            query,
            [("c0".to_owned(), of_a), ("c1".to_owned(), of_b)].into_iter().chain(numbers).collect(),
        )
    }

    fn ordered_aggregates(&mut self, input: &InputRelation) -> (String, TypedColumns) {
        let (group, of_group) = self.pick(&input.columns).clone();
        let mut items = Vec::new();
        let mut columns = Vec::new();
        let grouped = self.chance(75);
        if grouped {
            items.push(format!("{group} AS g"));
            columns.push(("g".to_owned(), of_group));
        }
        for i in 0..1 + self.below(3) {
            let number = self.integer(&input.columns, "");
            let (any, of_any) = self.pick(&input.columns).clone();
            let order = self.total(input);
            // NUMERIC is written without the zeros that PostgreSQL pads it with.
            let shown = if matches!(of_any, ValueKind::Decimal | ValueKind::Float) {
                number.clone()
            } else {
                any.clone()
            };
            let distinct = if self.chance(30) { "DISTINCT " } else { "" };
            let (call, of) = match self.below(12) {
                0 => (
                    format!("string_agg(({shown})::text, ',' ORDER BY {order})"),
                    Some(ValueKind::Text),
                ),
                // PostgreSQL collects only arrays of one length.
                1 if of_any == ValueKind::Array => {
                    (format!("array_agg({number} ORDER BY {order})"), None)
                }
                1 => (format!("array_agg({any} ORDER BY {order})"), None),
                2 => (format!("array_agg(DISTINCT {number})"), None),
                3 => (
                    format!("percentile_cont(0.5) WITHIN GROUP (ORDER BY {number})"),
                    Some(ValueKind::Float),
                ),
                4 => (
                    format!("percentile_disc(0.3) WITHIN GROUP (ORDER BY {any} DESC)"),
                    Some(of_any),
                ),
                5 => (format!("mode() WITHIN GROUP (ORDER BY {any})"), Some(of_any)),
                6 => (format!("stddev({number})"), Some(ValueKind::Decimal)),
                7 => (format!("var_pop({number})"), Some(ValueKind::Decimal)),
                8 => (format!("bit_or({distinct}({number})::bigint)"), Some(ValueKind::Int)),
                9 => (format!("sum({distinct}{number})"), Some(ValueKind::Int)),
                10 => (format!("string_agg(DISTINCT ({shown})::text, '+')"), Some(ValueKind::Text)),
                _ => ("count(*)".into(), Some(ValueKind::Int)),
            };
            let filter = if self.chance(25) {
                format!(" FILTER (WHERE {})", self.predicate(&input.columns, "", 0))
            } else {
                String::new()
            };
            items.push(format!("{call}{filter} AS m{i}"));
            columns.extend(of.map(|of| (format!("m{i}"), of)));
        }
        if columns.is_empty() {
            items.push("count(*) AS n".into());
            columns.push(("n".into(), ValueKind::Int));
        }
        let by = if grouped { format!(" GROUP BY {group}") } else { String::new() };
        (format!("SELECT {} FROM {}{by}", items.join(", "), input.name), columns)
    }

    fn elements(&mut self, input: &InputRelation) -> (String, TypedColumns) {
        let (a, b) = (self.integer(&input.columns, "t."), self.integer(&input.columns, "t."));
        let (name, of) = self.pick(&input.columns).clone();
        let columns = vec![("c0".to_owned(), of), ("c1".to_owned(), ValueKind::Int)];
        // A sum may be NUMERIC.
        let end = if a.contains(char::is_alphabetic) { format!("({a})::int") } else { a.clone() };
        let list = if self.chance(50) {
            format!("unnest(ARRAY[{a}, {b}, NULL])")
        } else {
            format!("generate_series(1, {end})")
        };
        (format!("SELECT t.{name} AS c0, e AS c1 FROM {} t, {list} AS e", input.name), columns)
    }
}
