//! Random tables, changes and queries of the supported grammar, all from one seed.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// A column's type, as far as expressions care.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueKind {
    Int,
    Text,
    Bool,
    /// Doubles whose sums are exact, NaN and infinities.
    Float,
    /// NUMERIC(12, 2).
    Decimal,
    Timestamp,
    Timestamptz,
    Date,
    /// With whole numbers only: `1` and `1.0` are groups of their own here.
    Json,
    Uuid,
    /// INT[].
    Array,
    /// Output only: equal intervals may look different.
    Interval,
}

impl ValueKind {
    fn has_sum(self) -> bool {
        matches!(self, ValueKind::Int | ValueKind::Float | ValueKind::Decimal)
    }
}

pub type TypedColumns = Vec<(String, ValueKind)>;

/// Something that a query can read.
#[derive(Clone, Debug)]
pub struct InputRelation {
    pub name: String,
    pub columns: TypedColumns,
}

#[derive(Clone, Debug)]
pub struct RandomView {
    pub name: String,
    pub query: String,
    columns: Vec<(String, ValueKind)>,
}

/// A statement that changes rows.
pub struct RandomDml {
    /// As the server takes it.
    pub sql: String,
    /// The same for PostgreSQL, where a row does not replace an older one with its key by itself.
    pub postgres: Vec<String>,
}

impl From<String> for RandomDml {
    fn from(sql: String) -> Self {
        RandomDml { postgres: vec![sql.clone()], sql }
    }
}

pub struct ViewGenerator {
    rng: SmallRng,
    pub seed: u64,
    tables: Vec<InputRelation>,
    next_view: usize,
}

impl ViewGenerator {
    /// The same seed gives the same statements.
    pub fn new(seed: u64) -> Self {
        let columns = |names: &[(&str, ValueKind)]| {
            names.iter().map(|(n, t)| ((*n).to_owned(), *t)).collect()
        };
        let tables = vec![
            InputRelation {
                name: format!("s{seed}_t1"),
                columns: columns(&[
                    ("id", ValueKind::Int),
                    ("a", ValueKind::Int),
                    ("b", ValueKind::Int),
                    ("s", ValueKind::Text),
                    ("x", ValueKind::Float),
                    ("at", ValueKind::Timestamp),
                ]),
            },
            InputRelation {
                name: format!("s{seed}_t2"),
                columns: columns(&[
                    ("id", ValueKind::Int),
                    ("k", ValueKind::Int),
                    ("f", ValueKind::Bool),
                    ("s", ValueKind::Text),
                    ("j", ValueKind::Json),
                    ("u", ValueKind::Uuid),
                ]),
            },
            InputRelation {
                name: format!("s{seed}_t3"),
                columns: columns(&[
                    ("k", ValueKind::Int),
                    ("v", ValueKind::Int),
                    ("f", ValueKind::Bool),
                    ("n", ValueKind::Decimal),
                    ("x", ValueKind::Float),
                    ("l", ValueKind::Array),
                    ("z", ValueKind::Timestamptz),
                ]),
            },
        ];
        ViewGenerator { rng: SmallRng::seed_from_u64(seed), seed, tables, next_view: 0 }
    }

    /// True in `percent` of the cases.
    pub fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_range(0..100) < percent
    }

    pub fn below(&mut self, n: usize) -> usize {
        self.rng.random_range(0..n)
    }

    pub fn pick<'a, T>(&mut self, all: &'a [T]) -> &'a T {
        &all[self.rng.random_range(0..all.len())]
    }

    /// Two tables with a primary key (one of two columns), one without.
    pub fn tables(&self) -> Vec<String> {
        let s = self.seed;
        vec![
            format!(
                "CREATE TABLE s{s}_t1 (id INT PRIMARY KEY, a INT, b BIGINT, s VARCHAR, x DOUBLE \
                 PRECISION, at TIMESTAMP)"
            ),
            format!(
                "CREATE TABLE s{s}_t2 (id INT, k INT, f BOOLEAN, s VARCHAR, j JSONB, u UUID, \
                 PRIMARY KEY (id, k))"
            ),
            format!(
                "CREATE TABLE s{s}_t3 (k INT, v BIGINT, f BOOLEAN, n NUMERIC(12, 2), x DOUBLE \
                 PRECISION, l INT[], z TIMESTAMPTZ)"
            ),
            format!("CREATE TYPE s{s}_size AS ENUM ('s', 'm', 'l')"),
        ]
    }

    pub fn drops(&self) -> Vec<String> {
        self.tables
            .iter()
            .map(|t| format!("DROP TABLE {}", t.name))
            .chain([format!("DROP TYPE s{}_size", self.seed)])
            .collect()
    }

    fn literal(&mut self, of: ValueKind, key: bool) -> String {
        if !key && self.chance(15) {
            return "NULL".into();
        }
        match of {
            ValueKind::Int => self.rng.random_range(if key { 0..12 } else { -3..8 }).to_string(),
            ValueKind::Text => format!("'{}'", self.pick(&["x", "y", "", "Zebra", "x'' y"])),
            ValueKind::Bool => (*self.pick(&["true", "false"])).into(),
            ValueKind::Float => {
                (*self.pick(&["0", "1.5", "-2.25", "1e3", "'NaN'", "'Infinity'", "0.125", "7"]))
                    .into()
            }
            ValueKind::Decimal => (*self.pick(&["0", "1.10", "-2.05", "100", "99999.99"])).into(),
            ValueKind::Timestamp => (*self.pick(&[
                "'2024-02-29 10:00'",
                "'2024-02-29 10:00:00.5'",
                "'1999-12-31'",
                "'2024-03-01 00:00'",
            ]))
            .into(),
            ValueKind::Timestamptz => (*self.pick(&[
                "'2024-03-31 00:30+00'",
                "'2024-10-27 12:00+02'",
                "'1999-12-31 23:59:59.5+00'",
            ]))
            .into(),
            ValueKind::Json => (*self.pick(&[
                "'{\"a\": 1, \"b\": [1, 2]}'",
                "'[1, \"x\", null]'",
                "'{\"a\": \"x\"}'",
                "'\"s\"'",
                "'7'",
                "'{}'",
                "'null'",
            ]))
            .into(),
            ValueKind::Uuid => (*self.pick(&[
                "'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'",
                "'00000000-0000-0000-0000-000000000001'",
            ]))
            .into(),
            ValueKind::Array => {
                (*self.pick(&["'{1,2}'", "'{}'", "'{3,NULL}'", "'{2}'", "'{-1,2,2}'"])).into()
            }
            ValueKind::Date => "'2024-02-29'".into(),
            ValueKind::Interval => "'1 day'".into(),
        }
    }

    /// A few INSERTs, UPDATEs and DELETEs: one by one, in a block that commits or not, or as one
    /// text.
    pub fn changes(&mut self) -> Vec<RandomDml> {
        let all: Vec<RandomDml> = (0..1 + self.below(4)).map(|_| self.change()).collect();
        let (begin, end) = match self.below(10) {
            0..=2 => ("BEGIN; ", "; COMMIT"),
            3 => ("BEGIN; ", "; ROLLBACK"),
            4 => ("", ""),
            _ => return all,
        };
        let text = |each: Vec<String>| format!("{begin}{}{end}", each.join("; "));
        let postgres = text(all.iter().flat_map(|c| c.postgres.clone()).collect());
        vec![RandomDml {
            sql: text(all.into_iter().map(|c| c.sql).collect()),
            postgres: vec![postgres],
        }]
    }

    fn change(&mut self) -> RandomDml {
        let index = self.below(3);
        let table = self.tables[index].clone();
        let keys = [1, 2, 0][index];
        match self.below(10) {
            0..=5 => {
                let count = 1 + self.below(6);
                let row = |g: &mut Self| {
                    let cells: Vec<String> = table
                        .columns
                        .iter()
                        .enumerate()
                        .map(|(i, (_, t))| g.literal(*t, i < keys))
                        .collect();
                    format!("({})", cells.join(", "))
                };
                let all: Vec<String> = (0..count).map(|_| row(self)).collect();
                let names: Vec<&str> = table.columns.iter().map(|(n, _)| n.as_str()).collect();
                let (key, rest) = names.split_at(keys);
                let set: Vec<String> = rest.iter().map(|c| format!("{c} = excluded.{c}")).collect();
                let conflict = match keys {
                    0 => String::new(),
                    _ => format!(
                        " ON CONFLICT ({}) DO UPDATE SET {}",
                        key.join(", "),
                        set.join(", ")
                    ),
                };
                let one =
                    |row: &String| format!("INSERT INTO {} VALUES {row}{conflict}", table.name);
                RandomDml {
                    postgres: all.iter().map(one).collect(),
                    sql: format!("INSERT INTO {} VALUES {}", table.name, all.join(", ")),
                }
            }
            6..=7 => {
                let (column, of) =
                    table.columns[keys + self.below(table.columns.len() - keys)].clone();
                let value = match of {
                    ValueKind::Int if self.chance(50) => format!("{column} + 1"),
                    other => self.literal(other, false),
                };
                format!(
                    "UPDATE {} SET {column} = {value} WHERE {}",
                    table.name,
                    self.predicate(&table.columns, "", 1)
                )
                .into()
            }
            _ => format!(
                "DELETE FROM {} WHERE {}",
                table.name,
                self.predicate(&table.columns, "", 1)
            )
            .into(),
        }
    }

    pub fn column(
        &mut self,
        columns: &[(String, ValueKind)],
        of: ValueKind,
        prefix: &str,
    ) -> Option<String> {
        let fitting: Vec<&String> =
            columns.iter().filter(|(_, t)| *t == of).map(|(n, _)| n).collect();
        if fitting.is_empty() { None } else { Some(format!("{prefix}{}", self.pick(&fitting))) }
    }

    /// A column with digits after the point.
    fn fraction(&mut self, columns: &[(String, ValueKind)], prefix: &str) -> Option<String> {
        let of = *self.pick(&[ValueKind::Float, ValueKind::Decimal]);
        self.column(columns, of, prefix)
    }

    pub fn integer(&mut self, columns: &[(String, ValueKind)], prefix: &str) -> String {
        let Some(column) = self.column(columns, ValueKind::Int, prefix) else {
            return self.rng.random_range(0..5).to_string();
        };
        match self.below(6) {
            0 => format!("{column} + {}", self.below(4)),
            1 => format!("{column} * 2 - 1"),
            2 => format!("coalesce({column}, {})", self.below(4)),
            3 => format!("CASE WHEN {column} > 2 THEN 1 ELSE 0 END"),
            _ => column,
        }
    }

    pub fn predicate(
        &mut self,
        columns: &[(String, ValueKind)],
        prefix: &str,
        depth: usize,
    ) -> String {
        if depth > 0 && self.chance(25) {
            let (left, right) = (
                self.predicate(columns, prefix, depth - 1),
                self.predicate(columns, prefix, depth - 1),
            );
            return format!("({left} {} {right})", self.pick(&["AND", "OR"]));
        }
        match self.below(7) {
            0 => match self.column(columns, ValueKind::Text, prefix) {
                Some(c) => (*self.pick(&[
                    &format!("{c} = 'x'"),
                    &format!("{c} LIKE '%e%'"),
                    &format!("{c} IS NOT NULL"),
                ]))
                .clone(),
                None => "1 = 1".into(),
            },
            1 => match self.column(columns, ValueKind::Bool, prefix) {
                Some(c) => {
                    (*self.pick(&[&c, &format!("NOT {c}"), &format!("{c} IS NULL")])).clone()
                }
                None => "1 = 1".into(),
            },
            2 => match self.column(columns, ValueKind::Int, prefix) {
                Some(c) => format!("{c} IS NULL"),
                None => "1 = 1".into(),
            },
            3 => match self.fraction(columns, prefix) {
                Some(c) => format!(
                    "{c} {} {}",
                    self.pick(&["<", ">", "=", "<>"]),
                    self.pick(&["0", "1.5", "1.1"])
                ),
                None => "1 = 1".into(),
            },
            4 => match self.column(columns, ValueKind::Timestamp, prefix) {
                Some(c) => format!(
                    "{c} {} {}",
                    self.pick(&["<", ">="]),
                    self.pick(&["'2024-02-29 10:00'", "TIMESTAMP '2024-03-01'"])
                ),
                None => "1 = 1".into(),
            },
            _ => format!(
                "{} {} {}",
                self.integer(columns, prefix),
                self.pick(&["<", ">", "=", "<>", ">="]),
                self.rng.random_range(-2..7)
            ),
        }
    }

    /// A view over tables and earlier views.
    pub fn view(&mut self, earlier: &[RandomView]) -> RandomView {
        let mut inputs = self.tables.clone();
        inputs.extend(
            earlier
                .iter()
                .map(|v| InputRelation { name: v.name.clone(), columns: v.columns.clone() }),
        );
        // Cross joins and correlated subqueries read only tables: stacked on views, their size
        // would explode.
        let tables = self.tables.clone();
        let (query, columns) = match self.below(19) {
            15.. => self.typed(&tables),
            14.. => self.recursive(&inputs),
            10.. => self.ordered(&inputs),
            0 => self.filter_project(&inputs),
            1 | 2 => self.aggregate(&inputs),
            3..=5 => self.join(&inputs),
            6 => self.union(&inputs),
            7 | 8 => self.subquery(&tables),
            _ => self.distinct(&inputs),
        };
        let query = if self.chance(25) { self.with_equality(query, &columns) } else { query };
        self.next_view += 1;
        RandomView { name: format!("s{}_v{}", self.seed, self.next_view), query, columns }
    }

    /// An equality filter above a whole query, such as an outer join, grouping sets or a union.
    fn with_equality(&mut self, query: String, columns: &[(String, ValueKind)]) -> String {
        let Some(column) = self.column(columns, ValueKind::Int, "") else { return query };
        format!("SELECT * FROM ({query}) q WHERE {column} = {}", self.below(4))
    }

    /// The select list and the ORDER BY of a query over a view. Only the keys are shown, so tied
    /// rows look alike.
    pub fn sort_keys(&mut self, view: &RandomView) -> Option<(String, String)> {
        let mut names: Vec<&str> = view
            .columns
            .iter()
            .filter(|(_, of)| matches!(of, ValueKind::Int | ValueKind::Bool))
            .map(|(name, _)| name.as_str())
            .collect();
        if names.is_empty() {
            return None;
        }
        let first = self.below(names.len());
        names.rotate_left(first);
        names.truncate(1 + self.below(3));
        let keys: Vec<String> = names
            .iter()
            .map(|name| format!("{name}{}", self.pick(&["", " DESC", " NULLS FIRST"])))
            .collect();
        Some((names.join(", "), keys.join(", ")))
    }

    fn where_clause(&mut self, columns: &[(String, ValueKind)], prefix: &str) -> String {
        if self.chance(60) {
            format!(" WHERE {}", self.predicate(columns, prefix, 2))
        } else {
            String::new()
        }
    }

    fn filter_project(&mut self, inputs: &[InputRelation]) -> (String, TypedColumns) {
        let input = self.pick(inputs).clone();
        let mut items = Vec::new();
        let mut columns = Vec::new();
        for i in 0..1 + self.below(3) {
            let (name, of) = self.pick(&input.columns).clone();
            let (item, of) = match of {
                _ if self.chance(50) => self.computed(&name, of),
                ValueKind::Int => (self.integer(&input.columns, ""), of),
                _ => (name, of),
            };
            items.push(format!("{item} AS c{i}"));
            if of != ValueKind::Interval {
                columns.push((format!("c{i}"), of));
            }
        }
        if columns.is_empty() {
            return self.filter_project(inputs);
        }
        let filter = self.where_clause(&input.columns, "");
        (format!("SELECT {} FROM {}{filter}", items.join(", "), input.name), columns)
    }

    fn calls(
        &mut self,
        columns: &[(String, ValueKind)],
        prefix: &str,
    ) -> (Vec<String>, TypedColumns) {
        let mut items = Vec::new();
        let mut out = Vec::new();
        for i in 0..1 + self.below(4) {
            let number = self.integer(columns, prefix);
            let text = self.column(columns, ValueKind::Text, prefix);
            let flag = self.column(columns, ValueKind::Bool, prefix);
            let (call, of) = match self.below(14) {
                0 => ("count(*)".to_owned(), ValueKind::Int),
                1 => (format!("count({number})"), ValueKind::Int),
                2 => (format!("sum({number})"), ValueKind::Int),
                3 => (format!("min({number})"), ValueKind::Int),
                4 => (format!("max({number})"), ValueKind::Int),
                5 => (format!("count(DISTINCT {number})"), ValueKind::Int),
                6 => (format!("sum(DISTINCT {number})"), ValueKind::Int),
                7 => (
                    text.map_or("count(*)".into(), |t| format!("count(DISTINCT {t})")),
                    ValueKind::Int,
                ),
                8 => match flag {
                    Some(f) => (
                        (*self.pick(&[&format!("bool_and({f})"), &format!("bool_or({f})")]))
                            .clone(),
                        ValueKind::Bool,
                    ),
                    None => ("count(*)".into(), ValueKind::Int),
                },
                9 => match text {
                    Some(t) => (
                        (*self.pick(&[&format!("min({t})"), &format!("max({t})")])).clone(),
                        ValueKind::Text,
                    ),
                    None => (format!("max({number})"), ValueKind::Int),
                },
                10 => (format!("avg({number})"), ValueKind::Float),
                _ => self.measure(columns, prefix),
            };
            let filter = if self.chance(25) {
                format!(" FILTER (WHERE {})", self.predicate(columns, prefix, 0))
            } else {
                String::new()
            };
            items.push(format!("{call}{filter} AS m{i}"));
            out.push((format!("m{i}"), of));
        }
        (items, out)
    }

    /// A call over a column of the types that are not integers.
    fn measure(&mut self, columns: &[(String, ValueKind)], prefix: &str) -> (String, ValueKind) {
        let of = *self.pick(&[ValueKind::Float, ValueKind::Decimal, ValueKind::Timestamp]);
        let Some(column) = self.column(columns, of, prefix) else {
            return ("count(*)".into(), ValueKind::Int);
        };
        let (column, of) = match self.computed(&column, of) {
            (form, of @ (ValueKind::Float | ValueKind::Decimal | ValueKind::Timestamp))
                if self.chance(40) =>
            {
                (form, of)
            }
            _ => (column, of),
        };
        match self.below(6) {
            5 if of == ValueKind::Decimal => (format!("avg({column})"), of),
            0 if of.has_sum() => (format!("sum({column})"), of),
            1 if of == ValueKind::Float => (format!("avg({column})"), of),
            2 => (format!("min({column})"), of),
            3 => (format!("count(DISTINCT {column})"), ValueKind::Int),
            _ => (format!("max({column})"), of),
        }
    }

    fn aggregate(&mut self, inputs: &[InputRelation]) -> (String, TypedColumns) {
        let input = self.pick(inputs).clone();
        let (mut items, mut columns) = self.calls(&input.columns, "");
        let filter = self.where_clause(&input.columns, "");
        if self.chance(20) {
            return (format!("SELECT {} FROM {}{filter}", items.join(", "), input.name), columns);
        }
        let (name, of) = self.pick(&input.columns).clone();
        let (key, of) = match self.computed(&name, of) {
            (_, ValueKind::Interval) => (name, of),
            (form, of) if self.chance(30) => (form, of),
            _ => (name, of),
        };
        items.insert(0, format!("{key} AS g"));
        columns.insert(0, ("g".into(), of));
        let having = if self.chance(25) { " HAVING count(*) > 1" } else { "" };
        (
            format!(
                "SELECT {} FROM {}{filter} GROUP BY {key}{having}",
                items.join(", "),
                input.name
            ),
            columns,
        )
    }

    fn join(&mut self, inputs: &[InputRelation]) -> (String, TypedColumns) {
        let (left, right) = (self.pick(inputs).clone(), self.pick(inputs).clone());
        let keys = (
            self.column(&left.columns, ValueKind::Int, "l."),
            self.column(&right.columns, ValueKind::Int, "r."),
        );
        let (Some(l), Some(r)) = keys else { return self.filter_project(inputs) };
        let kind = *self.pick(&["JOIN", "JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"]);
        let both_tables =
            [&left, &right].iter().all(|r| self.tables.iter().any(|t| t.name == r.name));
        // PostgreSQL has no full join without an equality.
        let theta = both_tables && kind != "FULL JOIN" && self.chance(25);
        let mut condition =
            format!("{l} {} {r}", if theta { self.pick(&["<", ">=", "<>"]) } else { "=" });
        if self.chance(30)
            && let (Some(a), Some(b)) = (
                self.column(&left.columns, ValueKind::Int, "l."),
                self.column(&right.columns, ValueKind::Int, "r."),
            )
        {
            condition.push_str(&format!(" AND {a} {} {b}", self.pick(&["<", "<=", "<>", "="])));
        }
        // The merged column of USING, by its bare name.
        let shared: Vec<&String> =
            left.columns.iter().filter(|c| right.columns.contains(c)).map(|(n, _)| n).collect();
        if !shared.is_empty() && self.chance(25) {
            let name = (*self.pick(&shared)).clone();
            let of =
                left.columns.iter().find(|(n, _)| *n == name).map_or(ValueKind::Int, |(_, t)| *t);
            let from = format!("FROM {} l {kind} {} r USING ({name})", left.name, right.name);
            let columns = vec![("c0".to_owned(), of), ("c1".to_owned(), ValueKind::Int)];
            return if self.chance(50) {
                (format!("SELECT {name} AS c0, count(*) AS c1 {from} GROUP BY {name}"), columns)
            } else {
                (format!("SELECT {name} AS c0, 1 AS c1 {from} WHERE {name} IS NOT NULL"), columns)
            };
        }
        let from = format!("FROM {} l {kind} {} r ON {condition}", left.name, right.name);
        let filter =
            if self.chance(30) { self.where_clause(&left.columns, "l.") } else { String::new() };
        let both: Vec<(String, ValueKind)> = left
            .columns
            .iter()
            .map(|(n, t)| (format!("l.{n}"), *t))
            .chain(right.columns.iter().map(|(n, t)| (format!("r.{n}"), *t)))
            .collect();
        if self.chance(35) {
            let (mut items, mut columns) = self.calls(&both, "");
            let (key, of) = self.pick(&both).clone();
            items.insert(0, format!("{key} AS g"));
            columns.insert(0, ("g".into(), of));
            return (format!("SELECT {} {from}{filter} GROUP BY {key}", items.join(", ")), columns);
        }
        let mut items = Vec::new();
        let mut columns = Vec::new();
        for i in 0..1 + self.below(4) {
            let (name, of) = self.pick(&both).clone();
            items.push(format!("{name} AS c{i}"));
            columns.push((format!("c{i}"), of));
        }
        (format!("SELECT {} {from}{filter}", items.join(", ")), columns)
    }

    fn union(&mut self, inputs: &[InputRelation]) -> (String, TypedColumns) {
        let mut branches = Vec::new();
        for _ in 0..2 + self.below(2) {
            let input = self.pick(inputs).clone();
            let number = self.integer(&input.columns, "");
            let filter = self.where_clause(&input.columns, "");
            branches.push(format!("SELECT {number} AS c0 FROM {}{filter}", input.name));
        }
        let all = *self.pick(&[
            " UNION ALL ",
            " UNION ALL ",
            " UNION ",
            " EXCEPT ",
            " INTERSECT ",
            " EXCEPT ALL ",
            " INTERSECT ALL ",
        ]);
        (branches.join(all), vec![("c0".into(), ValueKind::Int)])
    }

    fn distinct(&mut self, inputs: &[InputRelation]) -> (String, TypedColumns) {
        let (query, columns) = self.filter_project(inputs);
        if query.contains("timestamp '2024-01-01'") {
            return (query, columns);
        }
        (query.replacen("SELECT", "SELECT DISTINCT", 1), columns)
    }
}
