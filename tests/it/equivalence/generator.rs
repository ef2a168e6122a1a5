//! Random tables, changes and queries of the supported grammar, all from one seed.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// A column's type, as far as expressions care.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Type {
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

impl Type {
    fn has_sum(self) -> bool {
        matches!(self, Type::Int | Type::Float | Type::Decimal)
    }
}

/// Names and types.
pub type Columns = Vec<(String, Type)>;

/// Something that a query can read.
#[derive(Clone, Debug)]
pub struct Relation {
    /// Its name.
    pub name: String,
    /// Its columns.
    pub columns: Columns,
}

/// A materialized view to be.
#[derive(Clone, Debug)]
pub struct View {
    /// Its name.
    pub name: String,
    /// Its query.
    pub query: String,
    columns: Vec<(String, Type)>,
}

/// A statement that changes rows.
pub struct Change {
    /// As the server takes it.
    pub sql: String,
    /// The same for PostgreSQL, where a row does not replace an older one with its key by itself.
    pub postgres: Vec<String>,
}

impl From<String> for Change {
    fn from(sql: String) -> Self {
        Change { postgres: vec![sql.clone()], sql }
    }
}

/// See the module's documentation.
pub struct Generator {
    rng: SmallRng,
    pub seed: u64,
    tables: Vec<Relation>,
    next_view: usize,
}

impl Generator {
    /// The same seed gives the same statements.
    pub fn new(seed: u64) -> Self {
        let columns = |names: &[(&str, Type)]| names.iter().map(|(n, t)| ((*n).to_owned(), *t)).collect();
        let tables = vec![
            Relation {
                name: format!("s{seed}_t1"),
                columns: columns(&[
                    ("id", Type::Int),
                    ("a", Type::Int),
                    ("b", Type::Int),
                    ("s", Type::Text),
                    ("x", Type::Float),
                    ("at", Type::Timestamp),
                ]),
            },
            Relation {
                name: format!("s{seed}_t2"),
                columns: columns(&[
                    ("id", Type::Int),
                    ("k", Type::Int),
                    ("f", Type::Bool),
                    ("s", Type::Text),
                    ("j", Type::Json),
                    ("u", Type::Uuid),
                ]),
            },
            Relation {
                name: format!("s{seed}_t3"),
                columns: columns(&[
                    ("k", Type::Int),
                    ("v", Type::Int),
                    ("f", Type::Bool),
                    ("n", Type::Decimal),
                    ("x", Type::Float),
                    ("l", Type::Array),
                    ("z", Type::Timestamptz),
                ]),
            },
        ];
        Generator { rng: SmallRng::seed_from_u64(seed), seed, tables, next_view: 0 }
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
            format!("CREATE TABLE s{s}_t1 (id INT PRIMARY KEY, a INT, b BIGINT, s VARCHAR, x DOUBLE PRECISION, at TIMESTAMP)"),
            format!("CREATE TABLE s{s}_t2 (id INT, k INT, f BOOLEAN, s VARCHAR, j JSONB, u UUID, PRIMARY KEY (id, k))"),
            format!("CREATE TABLE s{s}_t3 (k INT, v BIGINT, f BOOLEAN, n NUMERIC(12, 2), x DOUBLE PRECISION, l INT[], z TIMESTAMPTZ)"),
            format!("CREATE TYPE s{s}_size AS ENUM ('s', 'm', 'l')"),
        ]
    }

    /// Drops the tables.
    pub fn drops(&self) -> Vec<String> {
        self.tables.iter().map(|t| format!("DROP TABLE {}", t.name)).chain([format!("DROP TYPE s{}_size", self.seed)]).collect()
    }

    fn literal(&mut self, of: Type, key: bool) -> String {
        if !key && self.chance(15) {
            return "NULL".into();
        }
        match of {
            Type::Int => self.rng.random_range(if key { 0..12 } else { -3..8 }).to_string(),
            Type::Text => format!("'{}'", self.pick(&["x", "y", "", "Zebra", "x'' y"])),
            Type::Bool => (*self.pick(&["true", "false"])).into(),
            Type::Float => (*self.pick(&["0", "1.5", "-2.25", "1e3", "'NaN'", "'Infinity'", "0.125", "7"])).into(),
            Type::Decimal => (*self.pick(&["0", "1.10", "-2.05", "100", "99999.99"])).into(),
            Type::Timestamp => {
                (*self.pick(&["'2024-02-29 10:00'", "'2024-02-29 10:00:00.5'", "'1999-12-31'", "'2024-03-01 00:00'"])).into()
            }
            Type::Timestamptz => (*self.pick(&["'2024-03-31 00:30+00'", "'2024-10-27 12:00+02'", "'1999-12-31 23:59:59.5+00'"])).into(),
            Type::Json => {
                (*self.pick(&["'{\"a\": 1, \"b\": [1, 2]}'", "'[1, \"x\", null]'", "'{\"a\": \"x\"}'", "'\"s\"'", "'7'", "'{}'", "'null'"]))
                    .into()
            }
            Type::Uuid => (*self.pick(&["'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'", "'00000000-0000-0000-0000-000000000001'"])).into(),
            Type::Array => (*self.pick(&["'{1,2}'", "'{}'", "'{3,NULL}'", "'{2}'", "'{-1,2,2}'"])).into(),
            Type::Date => "'2024-02-29'".into(),
            Type::Interval => "'1 day'".into(),
        }
    }

    /// A few INSERTs, UPDATEs and DELETEs: one by one, in a block that commits or not, or as one text.
    pub fn changes(&mut self) -> Vec<Change> {
        let all: Vec<Change> = (0..1 + self.below(4)).map(|_| self.change()).collect();
        let (begin, end) = match self.below(10) {
            0..=2 => ("BEGIN; ", "; COMMIT"),
            3 => ("BEGIN; ", "; ROLLBACK"),
            4 => ("", ""),
            _ => return all,
        };
        let text = |each: Vec<String>| format!("{begin}{}{end}", each.join("; "));
        let postgres = text(all.iter().flat_map(|c| c.postgres.clone()).collect());
        vec![Change { sql: text(all.into_iter().map(|c| c.sql).collect()), postgres: vec![postgres] }]
    }

    fn change(&mut self) -> Change {
        let index = self.below(3);
        let table = self.tables[index].clone();
        let keys = [1, 2, 0][index];
        match self.below(10) {
            0..=5 => {
                let count = 1 + self.below(6);
                let row = |g: &mut Self| {
                    let cells: Vec<String> = table.columns.iter().enumerate().map(|(i, (_, t))| g.literal(*t, i < keys)).collect();
                    format!("({})", cells.join(", "))
                };
                let all: Vec<String> = (0..count).map(|_| row(self)).collect();
                let names: Vec<&str> = table.columns.iter().map(|(n, _)| n.as_str()).collect();
                let (key, rest) = names.split_at(keys);
                let set: Vec<String> = rest.iter().map(|c| format!("{c} = excluded.{c}")).collect();
                let conflict = match keys {
                    0 => String::new(),
                    _ => format!(" ON CONFLICT ({}) DO UPDATE SET {}", key.join(", "), set.join(", ")),
                };
                let one = |row: &String| format!("INSERT INTO {} VALUES {row}{conflict}", table.name);
                Change { postgres: all.iter().map(one).collect(), sql: format!("INSERT INTO {} VALUES {}", table.name, all.join(", ")) }
            }
            6..=7 => {
                let (column, of) = table.columns[keys + self.below(table.columns.len() - keys)].clone();
                let value = match of {
                    Type::Int if self.chance(50) => format!("{column} + 1"),
                    other => self.literal(other, false),
                };
                format!("UPDATE {} SET {column} = {value} WHERE {}", table.name, self.predicate(&table.columns, "", 1)).into()
            }
            _ => format!("DELETE FROM {} WHERE {}", table.name, self.predicate(&table.columns, "", 1)).into(),
        }
    }

    pub fn column(&mut self, columns: &[(String, Type)], of: Type, prefix: &str) -> Option<String> {
        let fitting: Vec<&String> = columns.iter().filter(|(_, t)| *t == of).map(|(n, _)| n).collect();
        if fitting.is_empty() { None } else { Some(format!("{prefix}{}", self.pick(&fitting))) }
    }

    /// A column with digits after the point.
    fn fraction(&mut self, columns: &[(String, Type)], prefix: &str) -> Option<String> {
        let of = *self.pick(&[Type::Float, Type::Decimal]);
        self.column(columns, of, prefix)
    }

    pub fn integer(&mut self, columns: &[(String, Type)], prefix: &str) -> String {
        let Some(column) = self.column(columns, Type::Int, prefix) else { return self.rng.random_range(0..5).to_string() };
        match self.below(6) {
            0 => format!("{column} + {}", self.below(4)),
            1 => format!("{column} * 2 - 1"),
            2 => format!("coalesce({column}, {})", self.below(4)),
            3 => format!("CASE WHEN {column} > 2 THEN 1 ELSE 0 END"),
            _ => column,
        }
    }

    /// An expression of one column, and its type.
    fn computed(&mut self, c: &str, of: Type) -> (String, Type) {
        use Type as T;
        let forms: &[(&str, Type)] = match of {
            T::Int => &[
                ("@ / 3", T::Int),
                ("@ % 4 - 1", T::Int),
                ("@ / 4.0", T::Decimal),
                ("@ * 1.25", T::Decimal),
                ("@::text || 'x'", T::Text),
                ("abs(@)", T::Int),
                ("-@", T::Int),
                ("@::double precision / 8", T::Float),
                ("nullif(@, 1)", T::Int),
                ("greatest(@, 2, NULL)", T::Int),
                ("@ BETWEEN 1 AND 4", T::Bool),
                ("@ IN (1, 2, NULL)", T::Bool),
                ("@ IS DISTINCT FROM 3", T::Bool),
                ("date '2024-01-30' + (@ % 100)::int", T::Date),
                ("CASE @ WHEN 1 THEN 'one' WHEN 2 THEN 'two' END", T::Text),
                ("CASE WHEN @ <> 0 THEN 12 / @ ELSE 0.5 END", T::Decimal),
                ("sign(@::numeric)", T::Decimal),
                ("mod(@, 5)", T::Int),
                ("@::bigint & 6", T::Int),
                ("@::bigint | 1", T::Int),
                ("@::bigint # 3", T::Int),
                ("~(@::bigint)", T::Int),
                ("least(@, 3)", T::Int),
                ("div(@::numeric, 3)", T::Decimal),
                ("round(sqrt(abs(@))::numeric, 6)", T::Decimal),
                ("round(ln(abs(@) + 1)::numeric, 6)", T::Decimal),
                ("round(power(@ % 10, 2)::numeric, 3)", T::Decimal),
                ("round(sin(@)::numeric, 6)", T::Decimal),
                ("round(degrees(atan2(@ % 5, 2))::numeric, 5)", T::Decimal),
                ("width_bucket((@ % 20)::double precision, 0, 10, 5)", T::Int),
                ("to_char(@ % 1000, 'FM0999')", T::Text),
                ("lpad((@ % 100)::text, 4, '0')", T::Text),
                ("repeat('ab', (@ % 4)::int)", T::Text),
                ("to_hex(abs(@ % 1000)::int)", T::Text),
                ("chr(70 + (@ % 20)::int)", T::Text),
                ("make_date(2024, 1 + abs(@ % 12)::int, 3)", T::Date),
                ("timestamp '2024-01-31' + (@ % 40) * interval '1 day'", T::Timestamp),
                ("to_timestamp((@ % 1000) * 3600)", T::Timestamptz),
                ("to_jsonb(@)", T::Json),
                ("jsonb_build_object('n', @, 'm', NULL)", T::Json),
                ("array[(@ % 50)::int, 1]", T::Array),
                ("num_nulls(@, 1)", T::Int),
            ],
            T::Text => &[
                ("upper(@)", T::Text),
                ("length(@)", T::Int),
                ("left(@, 1)", T::Text),
                ("replace(@, 'x', 'yy')", T::Text),
                ("@ || '-' || @", T::Text),
                ("substring(@ FROM 2)", T::Text),
                ("coalesce(@, '?')", T::Text),
                ("@ < 'x'", T::Bool),
                ("@ IN ('x', 'y')", T::Bool),
                ("strpos(@, 'x')", T::Int),
                ("@ ~ '^[xy]'", T::Bool),
                ("nullif(@, '')", T::Text),
                ("md5(@)", T::Text),
                ("reverse(@)", T::Text),
                ("initcap(@)", T::Text),
                ("lower(@)", T::Text),
                ("lpad(@, 5, '*')", T::Text),
                ("rpad(@, 3, 'ab')", T::Text),
                ("btrim(@, 'xy')", T::Text),
                ("ltrim(@, 'x')", T::Text),
                ("rtrim(@, 'y ')", T::Text),
                ("right(@, 2)", T::Text),
                ("right(@, -1)", T::Text),
                ("split_part(@, ' ', 1)", T::Text),
                ("translate(@, 'xye', 'ab')", T::Text),
                ("ascii(@)", T::Int),
                ("octet_length(@)", T::Int),
                ("bit_length(@)", T::Int),
                ("starts_with(@, 'x')", T::Bool),
                ("regexp_replace(@, '[aeiou]', '#', 'g')", T::Text),
                ("regexp_count(@, '[a-z]')", T::Int),
                ("(regexp_match(@, '([a-z])'))[1]", T::Text),
                ("overlay(@ PLACING 'Q' FROM 1 FOR 1)", T::Text),
                ("concat(@, '!', NULL, 1)", T::Text),
                ("concat_ws('-', @, NULL, 'z')", T::Text),
                ("encode(sha256(convert_to(@, 'UTF8')), 'hex')", T::Text),
                ("@ ILIKE 'z%'", T::Bool),
                ("@ SIMILAR TO '(x|y)%'", T::Bool),
                ("position('x' IN @)", T::Int),
                ("quote_literal(@)", T::Text),
                ("format('%s:%5s', @, 1)", T::Text),
                ("cardinality(string_to_array(@, ' '))", T::Int),
                ("to_jsonb(@)", T::Json),
                ("md5(@)::uuid", T::Uuid),
            ],
            T::Bool => &[
                ("NOT @", T::Bool),
                ("@::text", T::Text),
                ("@::int + 1", T::Int),
                ("CASE WHEN @ THEN 1 END", T::Int),
                ("@ AND NULL", T::Bool),
                ("@ OR NULL", T::Bool),
                ("@ IS NOT TRUE", T::Bool),
                ("to_jsonb(@)", T::Json),
            ],
            T::Float => &[
                ("@ * 2", T::Float),
                ("@ + 1", T::Float),
                ("abs(@)", T::Float),
                ("floor(@)", T::Float),
                ("round(@)", T::Float),
                ("@ > 1", T::Bool),
                ("-@", T::Float),
                ("@::text", T::Text),
                ("@ - 0.25", T::Float),
            ],
            T::Decimal => &[
                ("@ * 2", T::Decimal),
                ("@ + 1.1", T::Decimal),
                ("round(@, 1)", T::Decimal),
                ("round(@)", T::Decimal),
                ("trunc(@)", T::Decimal),
                ("floor(@)", T::Decimal),
                ("ceil(@)", T::Decimal),
                ("round(@)::int", T::Int),
                ("@::int", T::Int),
                ("@ / 3", T::Decimal),
                ("-@", T::Decimal),
                ("@::double precision", T::Float),
                ("@::numeric(14, 1)", T::Decimal),
                ("@ % 3", T::Decimal),
                ("abs(@)", T::Decimal),
                ("sign(@)", T::Decimal),
                ("mod(@, 7)", T::Decimal),
                ("greatest(@, 1.5)", T::Decimal),
                ("to_char(@ % 1000000, 'FM9999990.00')", T::Text),
                ("div(@, 3)", T::Decimal),
                ("@ IN (0, 1.1, 100)", T::Bool),
            ],
            T::Timestamp => &[
                ("@ + interval '1 month 1 day'", T::Timestamp),
                ("@ - interval '36 hours'", T::Timestamp),
                ("@::date", T::Date),
                ("date_trunc('month', @)", T::Timestamp),
                ("extract(day FROM @)::int", T::Int),
                ("extract(second FROM @)", T::Decimal),
                ("extract(epoch FROM @)", T::Decimal),
                ("to_char(@, 'YYYY-MM-DD HH24:MI')", T::Text),
                ("@ - timestamp '2024-01-01'", T::Interval),
                ("@::text", T::Text),
                ("@ > date '2024-02-29'", T::Bool),
                ("date_part('hour', @)", T::Float),
                ("date_bin('15 minutes', @, timestamp '2001-01-01')", T::Timestamp),
                ("age(@, timestamp '2000-01-30')", T::Interval),
                ("justify_hours(@ - timestamp '2024-01-01 07:00')", T::Interval),
                ("to_char(@, 'FMDay DDth Mon IYYY-IW')", T::Text),
                ("@ AT TIME ZONE 'Europe/Berlin'", T::Timestamptz),
                ("date_trunc('week', @)", T::Timestamp),
                ("isfinite(@)", T::Bool),
                ("@::time::text", T::Text),
            ],
            T::Timestamptz => &[
                ("@ AT TIME ZONE 'America/New_York'", T::Timestamp),
                ("date_trunc('day', @, 'Asia/Tokyo')", T::Timestamptz),
                ("date_trunc('hour', @)", T::Timestamptz),
                ("extract(epoch FROM @)", T::Decimal),
                ("to_char(@, 'YYYY-MM-DD HH12:MI AM')", T::Text),
                ("@ + interval '1 day'", T::Timestamptz),
                ("@::date", T::Date),
                ("@ < timestamptz '2024-06-01 00:00+02'", T::Bool),
                ("to_jsonb(@)", T::Json),
            ],
            T::Json => &[
                ("@ -> 'a'", T::Json),
                ("@ ->> 'a'", T::Text),
                ("@ -> 0", T::Json),
                ("@ ->> 1", T::Text),
                ("@ #> '{b}'", T::Json),
                ("@ #>> '{b,0}'", T::Text),
                ("jsonb_typeof(@)", T::Text),
                ("@ @> '{\"a\": 1}'", T::Bool),
                ("@ <@ '[1, 2, \"x\", null]'", T::Bool),
                ("@ ? 'a'", T::Bool),
                ("@ || '{\"z\": 0}'", T::Json),
                ("@::text", T::Text),
                ("jsonb_pretty(@)", T::Text),
                ("jsonb_strip_nulls(@)", T::Json),
                ("jsonb_build_array(@, 1)", T::Json),
                ("@ = '7'", T::Bool),
                ("@ < '[]'", T::Bool),
            ],
            T::Uuid => &[
                ("@::text", T::Text),
                ("@ = 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'", T::Bool),
                ("@ > '00000000-0000-0000-0000-000000000001'", T::Bool),
            ],
            T::Array => &[
                ("cardinality(@)", T::Int),
                ("array_length(@, 1)", T::Int),
                ("@[1]", T::Int),
                ("@[2:]", T::Array),
                ("@ || 9", T::Array),
                ("array_append(@, NULL)", T::Array),
                ("array_prepend(0, @)", T::Array),
                ("array_cat(@, '{5}')", T::Array),
                ("array_position(@, 2)", T::Int),
                ("array_remove(@, 2)", T::Array),
                ("array_replace(@, 2, 7)", T::Array),
                ("array_to_string(@, ',', '?')", T::Text),
                ("2 = ANY (@)", T::Bool),
                ("1 < ALL (@)", T::Bool),
                ("@ @> array[1]", T::Bool),
                ("@ && array[2, 3]", T::Bool),
                ("@ < '{2}'", T::Bool),
                ("@::text", T::Text),
                ("to_jsonb(@)", T::Json),
            ],
            T::Date => &[
                ("@ + 1", T::Date),
                ("@ - 40", T::Date),
                ("@ + interval '1 month'", T::Timestamp),
                ("@ - date '2024-01-01'", T::Int),
                ("extract(dow FROM @)::int", T::Int),
                ("extract(week FROM @)::int", T::Int),
                ("to_char(@, 'ID IW CC Q')", T::Text),
                ("date_part('doy', @)", T::Float),
                ("@::text", T::Text),
                ("@::timestamp", T::Timestamp),
            ],
            T::Interval => &[("@", T::Interval)],
        };
        let (form, of) = *self.pick(forms);
        // `@>` and `<@` are operators.
        let form = form.replace("@>", "\u{1}").replace("<@", "\u{2}").replace('@', c);
        (form.replace('\u{1}', "@>").replace('\u{2}', "<@"), of)
    }

    pub fn predicate(&mut self, columns: &[(String, Type)], prefix: &str, depth: usize) -> String {
        if depth > 0 && self.chance(25) {
            let (left, right) = (self.predicate(columns, prefix, depth - 1), self.predicate(columns, prefix, depth - 1));
            return format!("({left} {} {right})", self.pick(&["AND", "OR"]));
        }
        match self.below(7) {
            0 => match self.column(columns, Type::Text, prefix) {
                Some(c) => (*self.pick(&[&format!("{c} = 'x'"), &format!("{c} LIKE '%e%'"), &format!("{c} IS NOT NULL")])).clone(),
                None => "1 = 1".into(),
            },
            1 => match self.column(columns, Type::Bool, prefix) {
                Some(c) => (*self.pick(&[&c, &format!("NOT {c}"), &format!("{c} IS NULL")])).clone(),
                None => "1 = 1".into(),
            },
            2 => match self.column(columns, Type::Int, prefix) {
                Some(c) => format!("{c} IS NULL"),
                None => "1 = 1".into(),
            },
            3 => match self.fraction(columns, prefix) {
                Some(c) => format!("{c} {} {}", self.pick(&["<", ">", "=", "<>"]), self.pick(&["0", "1.5", "1.1"])),
                None => "1 = 1".into(),
            },
            4 => match self.column(columns, Type::Timestamp, prefix) {
                Some(c) => format!("{c} {} {}", self.pick(&["<", ">="]), self.pick(&["'2024-02-29 10:00'", "TIMESTAMP '2024-03-01'"])),
                None => "1 = 1".into(),
            },
            _ => format!("{} {} {}", self.integer(columns, prefix), self.pick(&["<", ">", "=", "<>", ">="]), self.rng.random_range(-2..7)),
        }
    }

    /// A view over tables and earlier views.
    pub fn view(&mut self, earlier: &[View]) -> View {
        let mut inputs = self.tables.clone();
        inputs.extend(earlier.iter().map(|v| Relation { name: v.name.clone(), columns: v.columns.clone() }));
        // Pairs of all rows, and subqueries per row, over tables only: views over them would grow and grow.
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
        View { name: format!("s{}_v{}", self.seed, self.next_view), query, columns }
    }

    /// An equality filter above a whole query, such as an outer join, grouping sets or a union.
    fn with_equality(&mut self, query: String, columns: &[(String, Type)]) -> String {
        let Some(column) = self.column(columns, Type::Int, "") else { return query };
        format!("SELECT * FROM ({query}) q WHERE {column} = {}", self.below(4))
    }

    /// The select list and the ORDER BY of a query over a view. Only the keys are shown, so tied rows look alike.
    pub fn sort_keys(&mut self, view: &View) -> Option<(String, String)> {
        let mut names: Vec<&str> =
            view.columns.iter().filter(|(_, of)| matches!(of, Type::Int | Type::Bool)).map(|(name, _)| name.as_str()).collect();
        if names.is_empty() {
            return None;
        }
        let first = self.below(names.len());
        names.rotate_left(first);
        names.truncate(1 + self.below(3));
        let keys: Vec<String> = names.iter().map(|name| format!("{name}{}", self.pick(&["", " DESC", " NULLS FIRST"]))).collect();
        Some((names.join(", "), keys.join(", ")))
    }

    fn where_clause(&mut self, columns: &[(String, Type)], prefix: &str) -> String {
        if self.chance(60) { format!(" WHERE {}", self.predicate(columns, prefix, 2)) } else { String::new() }
    }

    fn filter_project(&mut self, inputs: &[Relation]) -> (String, Columns) {
        let input = self.pick(inputs).clone();
        let mut items = Vec::new();
        let mut columns = Vec::new();
        for i in 0..1 + self.below(3) {
            let (name, of) = self.pick(&input.columns).clone();
            let (item, of) = match of {
                _ if self.chance(50) => self.computed(&name, of),
                Type::Int => (self.integer(&input.columns, ""), of),
                _ => (name, of),
            };
            items.push(format!("{item} AS c{i}"));
            if of != Type::Interval {
                columns.push((format!("c{i}"), of));
            }
        }
        if columns.is_empty() {
            return self.filter_project(inputs);
        }
        let filter = self.where_clause(&input.columns, "");
        (format!("SELECT {} FROM {}{filter}", items.join(", "), input.name), columns)
    }

    fn calls(&mut self, columns: &[(String, Type)], prefix: &str) -> (Vec<String>, Columns) {
        let mut items = Vec::new();
        let mut out = Vec::new();
        for i in 0..1 + self.below(4) {
            let number = self.integer(columns, prefix);
            let text = self.column(columns, Type::Text, prefix);
            let flag = self.column(columns, Type::Bool, prefix);
            let (call, of) = match self.below(14) {
                0 => ("count(*)".to_owned(), Type::Int),
                1 => (format!("count({number})"), Type::Int),
                2 => (format!("sum({number})"), Type::Int),
                3 => (format!("min({number})"), Type::Int),
                4 => (format!("max({number})"), Type::Int),
                5 => (format!("count(DISTINCT {number})"), Type::Int),
                6 => (format!("sum(DISTINCT {number})"), Type::Int),
                7 => (text.map_or("count(*)".into(), |t| format!("count(DISTINCT {t})")), Type::Int),
                8 => match flag {
                    Some(f) => ((*self.pick(&[&format!("bool_and({f})"), &format!("bool_or({f})")])).clone(), Type::Bool),
                    None => ("count(*)".into(), Type::Int),
                },
                9 => match text {
                    Some(t) => ((*self.pick(&[&format!("min({t})"), &format!("max({t})")])).clone(), Type::Text),
                    None => (format!("max({number})"), Type::Int),
                },
                10 => (format!("avg({number})"), Type::Float),
                _ => self.measure(columns, prefix),
            };
            let filter = if self.chance(25) { format!(" FILTER (WHERE {})", self.predicate(columns, prefix, 0)) } else { String::new() };
            items.push(format!("{call}{filter} AS m{i}"));
            out.push((format!("m{i}"), of));
        }
        (items, out)
    }

    /// A call over a column of the types that are not integers.
    fn measure(&mut self, columns: &[(String, Type)], prefix: &str) -> (String, Type) {
        let of = *self.pick(&[Type::Float, Type::Decimal, Type::Timestamp]);
        let Some(column) = self.column(columns, of, prefix) else { return ("count(*)".into(), Type::Int) };
        let (column, of) = match self.computed(&column, of) {
            (form, of @ (Type::Float | Type::Decimal | Type::Timestamp)) if self.chance(40) => (form, of),
            _ => (column, of),
        };
        match self.below(6) {
            5 if of == Type::Decimal => (format!("avg({column})"), of),
            0 if of.has_sum() => (format!("sum({column})"), of),
            1 if of == Type::Float => (format!("avg({column})"), of),
            2 => (format!("min({column})"), of),
            3 => (format!("count(DISTINCT {column})"), Type::Int),
            _ => (format!("max({column})"), of),
        }
    }

    fn aggregate(&mut self, inputs: &[Relation]) -> (String, Columns) {
        let input = self.pick(inputs).clone();
        let (mut items, mut columns) = self.calls(&input.columns, "");
        let filter = self.where_clause(&input.columns, "");
        if self.chance(20) {
            return (format!("SELECT {} FROM {}{filter}", items.join(", "), input.name), columns);
        }
        let (name, of) = self.pick(&input.columns).clone();
        let (key, of) = match self.computed(&name, of) {
            (_, Type::Interval) => (name, of),
            (form, of) if self.chance(30) => (form, of),
            _ => (name, of),
        };
        items.insert(0, format!("{key} AS g"));
        columns.insert(0, ("g".into(), of));
        let having = if self.chance(25) { " HAVING count(*) > 1" } else { "" };
        (format!("SELECT {} FROM {}{filter} GROUP BY {key}{having}", items.join(", "), input.name), columns)
    }

    fn join(&mut self, inputs: &[Relation]) -> (String, Columns) {
        let (left, right) = (self.pick(inputs).clone(), self.pick(inputs).clone());
        let keys = (self.column(&left.columns, Type::Int, "l."), self.column(&right.columns, Type::Int, "r."));
        let (Some(l), Some(r)) = keys else { return self.filter_project(inputs) };
        let kind = *self.pick(&["JOIN", "JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"]);
        let both_tables = [&left, &right].iter().all(|r| self.tables.iter().any(|t| t.name == r.name));
        // PostgreSQL has no full join without an equality.
        let theta = both_tables && kind != "FULL JOIN" && self.chance(25);
        let mut condition = format!("{l} {} {r}", if theta { self.pick(&["<", ">=", "<>"]) } else { "=" });
        if self.chance(30)
            && let (Some(a), Some(b)) = (self.column(&left.columns, Type::Int, "l."), self.column(&right.columns, Type::Int, "r."))
        {
            condition.push_str(&format!(" AND {a} {} {b}", self.pick(&["<", "<=", "<>", "="])));
        }
        // The merged column of USING, by its bare name.
        let shared: Vec<&String> = left.columns.iter().filter(|c| right.columns.contains(c)).map(|(n, _)| n).collect();
        if !shared.is_empty() && self.chance(25) {
            let name = (*self.pick(&shared)).clone();
            let of = left.columns.iter().find(|(n, _)| *n == name).map_or(Type::Int, |(_, t)| *t);
            let from = format!("FROM {} l {kind} {} r USING ({name})", left.name, right.name);
            let columns = vec![("c0".to_owned(), of), ("c1".to_owned(), Type::Int)];
            return if self.chance(50) {
                (format!("SELECT {name} AS c0, count(*) AS c1 {from} GROUP BY {name}"), columns)
            } else {
                (format!("SELECT {name} AS c0, 1 AS c1 {from} WHERE {name} IS NOT NULL"), columns)
            };
        }
        let from = format!("FROM {} l {kind} {} r ON {condition}", left.name, right.name);
        let filter = if self.chance(30) { self.where_clause(&left.columns, "l.") } else { String::new() };
        let both: Vec<(String, Type)> = left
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

    fn union(&mut self, inputs: &[Relation]) -> (String, Columns) {
        let mut branches = Vec::new();
        for _ in 0..2 + self.below(2) {
            let input = self.pick(inputs).clone();
            let number = self.integer(&input.columns, "");
            let filter = self.where_clause(&input.columns, "");
            branches.push(format!("SELECT {number} AS c0 FROM {}{filter}", input.name));
        }
        let all = *self.pick(&[" UNION ALL ", " UNION ALL ", " UNION ", " EXCEPT ", " INTERSECT ", " EXCEPT ALL ", " INTERSECT ALL "]);
        (branches.join(all), vec![("c0".into(), Type::Int)])
    }

    fn distinct(&mut self, inputs: &[Relation]) -> (String, Columns) {
        let (query, columns) = self.filter_project(inputs);
        if query.contains("timestamp '2024-01-01'") {
            return (query, columns);
        }
        (query.replacen("SELECT", "SELECT DISTINCT", 1), columns)
    }
}
