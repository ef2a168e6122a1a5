//! Random report queries whose answers have exactly one right order.
//!
//! Every subquery has the integer columns `a` to `d`, with few distinct values and some NULLs, so
//! that any step can follow any other. Sort keys prefer the columns that an earlier step has fixed
//! or sorted: an optimizer is tempted to drop those.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const COLUMNS: [&str; 4] = ["a", "b", "c", "d"];
/// Rows of the table that fills several batches.
const LARGE_ROWS: usize = 20_000;
/// A subquery that may have more rows is cut by ORDER BY and LIMIT before it is joined or shown.
const MAX_JOINED_ROWS: usize = 1_000;

/// Creates and fills the tables, in both databases.
pub fn tables() -> String {
    let mut rng = SmallRng::seed_from_u64(0);
    let mut sql = "CREATE TABLE keyed (a INT PRIMARY KEY, b INT, c INT NOT NULL, d INT); CREATE INDEX ON keyed (c, b);
        CREATE TABLE pairs (a INT, b INT, c INT, d INT, PRIMARY KEY (a, b));
        CREATE TABLE heap (a INT, b INT, c BIGINT, d INT);
        CREATE TABLE large (a INT, b INT, c INT, d INT PRIMARY KEY);"
        .to_owned();
    let mut value = || {
        if rng.random_bool(0.15) { "NULL".to_owned() } else { rng.random_range(0..5).to_string() }
    };
    for row in 0..24 {
        if row < 12 {
            sql += &format!(
                "INSERT INTO keyed VALUES ({row}, {}, {}, {});",
                value(),
                row * 7 % 4,
                value()
            );
        }
        sql += &format!(
            "INSERT INTO pairs VALUES ({}, {}, {}, {});",
            row % 4,
            row / 4,
            value(),
            value()
        );
        sql += &format!(
            "INSERT INTO heap VALUES ({}, {}, {}, {});",
            value(),
            value(),
            value(),
            value()
        );
    }
    sql + &format!(
        "INSERT INTO large SELECT g % 5, nullif(g % 7, 6), g * 31 % 1009, g FROM \
         generate_series(1, {LARGE_ROWS}) g"
    )
}

/// A subquery.
struct Rows {
    sql: String,
    /// About how many rows it has at most.
    count: usize,
    /// Sort keys that its plan may take for constant or sorted, in order.
    tempting: Vec<Key>,
}

#[derive(Clone, Copy)]
struct Key {
    column: usize,
    direction: &'static str,
}

impl Key {
    fn name(self) -> &'static str {
        COLUMNS[self.column]
    }
}

fn listed(keys: &[Key]) -> String {
    keys.iter().map(|key| format!("{}{}", key.name(), key.direction)).collect::<Vec<_>>().join(", ")
}

/// The keys, followed by the other columns: only equal rows are then tied.
fn total(keys: &[Key]) -> Vec<Key> {
    let rest = (0..COLUMNS.len()).filter(|column| keys.iter().all(|key| key.column != *column));
    keys.iter().copied().chain(rest.map(|column| Key { column, direction: "" })).collect()
}

/// A select list that has `expr` in place of one column.
fn replacing(column: usize, expr: &str) -> String {
    let item = |(at, name): (usize, &&str)| {
        if at == column { format!("{expr} AS {name}") } else { (*name).to_owned() }
    };
    COLUMNS.iter().enumerate().map(item).collect::<Vec<_>>().join(", ")
}

/// The statements that run the query of a seed.
pub fn query(seed: u64) -> String {
    let mut rng = SmallRng::seed_from_u64(seed);
    let parameters = rng.random_bool(0.3).then(Vec::new);
    let mut generator = Generator { rng, parameters };
    let sql = generator.report();
    match generator.parameters.filter(|values| !values.is_empty()) {
        Some(values) => {
            let types = vec!["int"; values.len()].join(", ");
            format!(
                "DEALLOCATE ALL; PREPARE report ({types}) AS {sql}; EXECUTE report ({})",
                values.join(", ")
            )
        }
        None => sql,
    }
}

struct Generator {
    rng: SmallRng,
    /// The values of `$1`, `$2`, ..., if the query has parameters.
    parameters: Option<Vec<String>>,
}

impl Generator {
    fn below(&mut self, end: usize) -> usize {
        self.rng.random_range(0..end)
    }

    fn chance(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())].clone()
    }

    fn number(&mut self, end: usize) -> String {
        let value = self.below(end).to_string();
        let Some(parameters) = &mut self.parameters else { return value };
        parameters.push(value);
        format!("${}", parameters.len())
    }

    fn key(&mut self) -> Key {
        Key {
            column: self.below(4),
            direction: self.pick(&["", "", "", " DESC", " NULLS FIRST", " DESC NULLS LAST"]),
        }
    }

    /// One to three keys of different columns.
    fn keys(&mut self, input: &Rows) -> Vec<Key> {
        let mut candidates = if self.chance(75) { input.tempting.clone() } else { Vec::new() };
        if let Some(first) = candidates.first_mut()
            && self.chance(25)
        {
            first.direction = self.key().direction;
        }
        candidates.extend([self.key(), self.key()]);
        let mut keys: Vec<Key> = Vec::new();
        for key in candidates {
            if keys.iter().all(|earlier| earlier.column != key.column) {
                keys.push(key);
            }
        }
        keys.truncate(1 + self.below(3));
        keys
    }

    /// An integer computed from a column. Most are monotonic, or nearly so.
    fn computed(&mut self, column: &str) -> String {
        let other = self.pick(&COLUMNS);
        match self.below(9) {
            0 => format!("-{column}"),
            1 => format!("{column} + {other}"),
            2 => format!("{column} - {other}"),
            3 => format!("abs({column} - 2)"),
            4 => format!("coalesce({column}, {})", self.number(5)),
            5 => format!("{column}::bigint"),
            6 => format!("CASE WHEN {column} IS NULL THEN 0 ELSE 1 END"),
            7 => format!("nullif({column}, 2)"),
            _ => format!("{column} / 2"),
        }
    }

    fn leaf(&mut self) -> Rows {
        let table = |name: &str, count| Rows {
            sql: format!("SELECT a, b, c, d FROM {name}"),
            count,
            tempting: Vec::new(),
        };
        match self.below(40) {
            0 => table("large", LARGE_ROWS),
            1..=4 => {
                let count = self.pick(&[9, 9, 9, 9, 9, 9, 9, LARGE_ROWS]);
                let (bounds, direction) = self.pick(&[
                    (format!("0::bigint, {count}"), ""),
                    (format!("{count}::bigint, 0, -1"), " DESC NULLS LAST"),
                ]);
                let sql = format!(
                    "SELECT g AS a, g % 3 AS b, nullif(g % 5, 1) AS c, g / 4 AS d FROM \
                     generate_series({bounds}) g"
                );
                Rows { sql, count, tempting: vec![Key { column: 0, direction }] }
            }
            5..=14 => table("keyed", 12),
            15..=26 => table("pairs", 24),
            _ => table("heap", 24),
        }
    }

    fn rows(&mut self, depth: usize) -> Rows {
        let Some(depth) = depth.checked_sub(1) else { return self.leaf() };
        let input = self.rows(depth);
        let input = if self.chance(35) { self.filter(input) } else { input };
        match self.below(20) {
            0..=5 => self.join(input, depth),
            6..=8 => self.groups(input),
            9..=11 => self.set_operation(input, depth),
            12 | 13 => self.first_rows(input),
            14..=16 => self.window(input),
            17 => self.distinct_on(input),
            18 => self.projection(input),
            _ => self.elements(input),
        }
    }

    fn equality(&mut self, prefix: &str, key: Key) -> String {
        let column = format!("{prefix}{}", key.name());
        match self.below(10) {
            0 => format!("{column} = {prefix}{}", self.pick(&COLUMNS)),
            1 => format!("{column} IS NOT DISTINCT FROM {}", self.number(5)),
            2 => format!("{column} BETWEEN 2 AND 2"),
            _ => format!("{column} = {}", self.number(5)),
        }
    }

    fn filter(&mut self, input: Rows) -> Rows {
        let key = self.key();
        let sql = format!("SELECT * FROM ({}) s WHERE {}", input.sql, self.equality("", key));
        Rows { sql, count: input.count, tempting: [vec![key], input.tempting].concat() }
    }

    fn projection(&mut self, input: Rows) -> Rows {
        let key = self.keys(&input)[0];
        let expr = if self.chance(30) { self.number(5) } else { self.computed(key.name()) };
        let sql = format!("SELECT {} FROM ({}) s", replacing(key.column, &expr), input.sql);
        Rows { sql, count: input.count, tempting: [vec![key], input.tempting].concat() }
    }

    fn first_rows(&mut self, input: Rows) -> Rows {
        let keys = total(&self.keys(&input));
        let offset = if self.chance(25) {
            format!(" OFFSET {}", self.below(input.count / 2 + 1))
        } else {
            String::new()
        };
        let sql = format!(
            "SELECT * FROM ({}) s ORDER BY {} LIMIT 3 + {}{offset}",
            input.sql,
            listed(&keys),
            self.number(20)
        );
        Rows { sql, count: 22, tempting: keys }
    }

    fn small(&mut self, input: Rows, most: usize) -> Rows {
        if input.count > most { self.first_rows(input) } else { input }
    }

    /// The output has two columns of each side.
    fn join(&mut self, left: Rows, depth: usize) -> Rows {
        let right_depth = self.below(depth.min(1) + 1);
        let mut right = self.rows(right_depth);
        right = match self.below(4) {
            0 => self.filter(right),
            1 => self.projection(right),
            _ => right,
        };
        let sorted = self.chance(25);
        let left = self.small(left, if sorted { 0 } else { MAX_JOINED_ROWS });
        let right = self.small(right, if sorted { 0 } else { 50 });
        let kind = self.pick(&["JOIN", "LEFT JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"]);
        let own = total(&self.keys(&left));
        let mut other = total(&self.keys(&right));
        let comparison = if kind != "FULL JOIN" && self.chance(15) { "<" } else { "=" };
        let mut on =
            format!("l.{} {comparison} r.{}", self.pick(&own).name(), self.pick(&other).name());
        if self.chance(40) {
            other.rotate_left(self.below(4));
            on += &format!(" AND {}", self.equality("r.", other[0]));
        }
        let shown = [("l", own[0]), ("l", own[1]), ("r", other[0]), ("r", other[1])];
        let items: Vec<String> = shown
            .iter()
            .zip(COLUMNS)
            .map(|((side, key), name)| format!("{side}.{} AS {name}", key.name()))
            .collect();
        let tempting = self
            .pick(&[[2, 0, 1], [0, 2, 3], [2, 3, 0], [0, 1, 2]])
            .map(|column| Key { column, ..shown[column].1 });
        let sql = format!(
            "SELECT {} FROM ({}) l {kind} ({}) r ON {on}",
            items.join(", "),
            left.sql,
            right.sql
        );
        Rows { sql, count: left.count * right.count.div_ceil(3), tempting: tempting.into() }
    }

    fn groups(&mut self, input: Rows) -> Rows {
        let keys = total(&self.keys(&input));
        let [x, y, z] = [0, 1, 2].map(|at| keys[at].name());
        let sets = self.pick(&[
            format!("CUBE ({x}, {y})"),
            format!("ROLLUP ({x}, {y})"),
            format!("GROUPING SETS (({y}), ({x}, {y}))"),
            format!("GROUPING SETS (({x}), ({y}))"),
            format!("{x}, ROLLUP ({y})"),
            format!("{x}, {y}"),
        ]);
        let call = self.pick(&[
            format!("min({z})"),
            format!("count(DISTINCT {z})"),
            format!("(array_agg({z} ORDER BY {x}, {y}, {z} DESC))[1]"),
            format!("(array_agg({z} ORDER BY {z}))[2]"),
        ]);
        let sql = format!(
            "SELECT {x} AS a, {y} AS b, count(*) AS c, {call} AS d FROM ({}) s GROUP BY {sets}",
            input.sql
        );
        Rows {
            sql,
            count: 3 * input.count,
            tempting: [0, 1].map(|column| Key { column, ..keys[column] }).into(),
        }
    }

    fn set_operation(&mut self, left: Rows, depth: usize) -> Rows {
        let other = self.rows(depth.min(1));
        let key = self.keys(&left)[0];
        let right = match self.below(4) {
            0 => other.sql,
            1 => {
                format!("SELECT {} FROM ({}) s", replacing(key.column, &self.number(5)), other.sql)
            }
            2 => format!(
                "SELECT * FROM ({}) s ORDER BY {} LIMIT 9",
                other.sql,
                listed(&total(&left.tempting))
            ),
            _ => format!("SELECT * FROM ({}) s WHERE {}", other.sql, self.equality("", key)),
        };
        let operation =
            self.pick(&["UNION ALL", "UNION ALL", "UNION ALL", "UNION", "EXCEPT", "EXCEPT ALL"]);
        Rows {
            sql: format!("({}) {operation} ({right})", left.sql),
            count: left.count + other.count,
            tempting: left.tempting,
        }
    }

    fn window(&mut self, input: Rows) -> Rows {
        let keys = self.keys(&input);
        let (partition, order) = keys.split_at(self.below(keys.len() + 1).min(2));
        let names: Vec<&str> = partition.iter().map(|key| key.name()).collect();
        let partition = if names.is_empty() {
            String::new()
        } else {
            format!("PARTITION BY {} ", names.join(", "))
        };
        let peers =
            if order.is_empty() { String::new() } else { format!("ORDER BY {}", listed(order)) };
        let rows = format!("ORDER BY {}", listed(&total(order)));
        let value = self.pick(&COLUMNS);
        let call = self.pick(&[
            format!("rank() OVER ({partition}{peers})"),
            format!("dense_rank() OVER ({partition}{peers})"),
            format!("count({value}) OVER ({partition}{peers})"),
            format!("max({value}) OVER ({partition}{peers})"),
            format!("min({value}) OVER ({partition}{peers})"),
            format!("row_number() OVER ({partition}{rows})"),
            format!("lag({value}) OVER ({partition}{rows})"),
            format!("sum({value} % 7 - 2) OVER ({partition}{rows} ROWS 2 PRECEDING)::bigint"),
            format!(
                "count(*) OVER ({partition}{rows} ROWS BETWEEN CURRENT ROW AND UNBOUNDED \
                 FOLLOWING)"
            ),
        ]);
        let result = Key { column: total(&keys)[3].column, ..self.key() };
        let tempting = self.pick(&[keys.clone(), vec![result], [&keys[..1], &[result]].concat()]);
        Rows {
            sql: format!("SELECT {} FROM ({}) s", replacing(result.column, &call), input.sql),
            count: input.count,
            tempting,
        }
    }

    fn distinct_on(&mut self, input: Rows) -> Rows {
        let keys = total(&self.keys(&input));
        let on: Vec<&str> = keys[..1 + self.below(2)].iter().map(|key| key.name()).collect();
        let sql = format!(
            "SELECT DISTINCT ON ({}) * FROM ({}) s ORDER BY {}",
            on.join(", "),
            input.sql,
            listed(&keys)
        );
        Rows { sql, count: input.count, tempting: keys }
    }

    fn elements(&mut self, input: Rows) -> Rows {
        let column = self.below(4);
        let call = self.pick(&["unnest(ARRAY[b, a])", "generate_series(2, c % 3, -1)"]);
        Rows {
            sql: format!("SELECT {} FROM ({}) s", replacing(column, call), input.sql),
            count: 3 * input.count,
            tempting: input.tempting,
        }
    }

    /// Rows that are tied look alike: either the keys have every column, or only the keys are
    /// shown.
    fn report(&mut self) -> String {
        let depth = self.pick(&[0, 1, 1, 1, 1, 2, 2, 2, 3, 3]);
        let input = self.rows(depth);
        let input = if self.chance(25) { self.filter(input) } else { input };
        let keys = self.keys(&input);
        let mut order: Vec<(String, &str)> = Vec::new();
        for key in &keys {
            let name = key.name();
            let expr = match self.below(12) {
                0 => format!("{name} IS NULL"),
                1 => format!("{name} > {}", self.pick(&COLUMNS)),
                2 => format!("({name} > 1 OR {} > 2)", self.pick(&COLUMNS)),
                3 => self.computed(name),
                _ => name.to_owned(),
            };
            order.push((expr, key.direction));
        }
        let shown = if self.chance(50) {
            order
                .iter()
                .enumerate()
                .map(|(at, (expr, _))| format!("{expr} AS k{at}"))
                .collect::<Vec<_>>()
                .join(", ")
        } else {
            order.extend(COLUMNS.map(|name| (name.to_owned(), "")));
            self.pick(&["*", "d, b", "a + c, b"]).to_owned()
        };
        let order: Vec<String> =
            order.iter().map(|(expr, direction)| format!("{expr}{direction}")).collect();
        let limit = match self.below(if input.count > MAX_JOINED_ROWS { 2 } else { 4 }) {
            0 => format!(" LIMIT 1 + {}", self.number(12)),
            1 => {
                format!(" LIMIT {} OFFSET {}", 1 + self.below(30), self.below(input.count / 3 + 1))
            }
            _ => String::new(),
        };
        format!("SELECT {shown} FROM ({}) s ORDER BY {}{limit}", input.sql, order.join(", "))
    }
}
