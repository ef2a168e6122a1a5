//! Reads the table of a PostgreSQL or MySQL sink back.
//!
//! The target converts the sink's values to its columns' types, and prints both sides as text.

use super::options::TargetOptions;
use super::statements::SinkSqlBuilder;
use super::{TargetConnection, rejects_row};
use crate::connectors::database::{TextRows, field};
use crate::sink_target::{TargetEntry, TargetParams, TargetReader, keyless, texts_of};
use arrow::array::RecordBatch;
use async_trait::async_trait;
use eddyline_protocol::ConnectorSpec;
use eddyline_types::{Error, Result, SqlState};
use futures::future::BoxFuture;

const PAGE_ROWS: usize = 2000;
/// The rows of one conversion, and the size at which it has no more.
const CONVERTED_ROWS: usize = 500;
const CONVERTED_BYTES: usize = 256 << 10;

/// The SQL around a constant that converts it to a column's type, and around a value of that type
/// that prints it.
struct Conversion {
    convert: [String; 2],
    print: [&'static str; 2],
    /// MySQL sorts it by a number, and not by its text.
    is_numbered: bool,
}

fn around([before, after]: &[impl AsRef<str>; 2], inner: &str) -> String {
    format!("{}{inner}{}", before.as_ref(), after.as_ref())
}

const CHARACTERS: [&str; 2] = ["CONVERT(", " USING utf8mb4)"];

/// `row` has the name, `data_type`, `column_type` and `datetime_precision`.
fn mysql_conversion(row: &[Option<String>], is_mariadb: bool) -> Conversion {
    let (kind, precision) = (field(row, 1), field(row, 3));
    let cast = |to: &str| ["CAST(".to_owned(), format!(" AS {to})")];
    let digits =
        field(row, 2).split(' ').next().and_then(|of| of.strip_prefix(kind)).unwrap_or_default();
    let (convert, print) = match kind {
        "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "year" | "bit" => {
            (cast("DECIMAL(65)"), ["CAST(CAST(", " AS DECIMAL(65)) AS CHAR)"])
        }
        "decimal" | "float" | "double" if !digits.is_empty() => {
            let exact = cast(&format!("DECIMAL{digits}"));
            match kind {
                "float" => (
                    ["CAST(".to_owned() + &exact[0], exact[1].clone() + " AS FLOAT)"],
                    ["CAST(", " + 0e0 AS CHAR)"],
                ),
                "double" => (exact, ["CAST(", " + 0e0 AS CHAR)"]),
                _ => (exact, ["CAST(", " + 0 AS CHAR)"]),
            }
        }
        "float" | "double" => (cast(kind), ["CAST(", " + 0e0 AS CHAR)"]),
        "date" => (cast("DATE"), CHARACTERS),
        "datetime" | "timestamp" => (cast(&format!("DATETIME({precision})")), CHARACTERS),
        "time" => (cast(&format!("TIME({precision})")), CHARACTERS),
        "json" if !is_mariadb => (cast("JSON"), CHARACTERS),
        "uuid" | "inet4" | "inet6" => (cast(kind), CHARACTERS),
        "char" => (["RTRIM(".into(), ")".into()], CHARACTERS),
        "binary" => (cast(&format!("BINARY{digits}")), ["CONCAT('\\x', LOWER(HEX(", ")))"]),
        "varbinary" | "tinyblob" | "blob" | "mediumblob" | "longblob" => {
            (cast("BINARY"), ["CONCAT('\\x', LOWER(HEX(", ")))"])
        }
        _ => (Default::default(), CHARACTERS),
    };
    Conversion { convert, print, is_numbered: matches!(kind, "enum" | "set") }
}

/// `row` has the column's name and type, and whether a cast to that may cut a value. Equal numbers and intervals are one key, however they print.
fn postgres_conversion(row: &[Option<String>], is_key: bool) -> Conversion {
    let name = field(row, 1);
    let print = match name {
        "numeric" if is_key => ["trim_scale(", ")::text"],
        "interval" if is_key => ["justify_interval(", ")::text"],
        _ => ["(", ")::text"],
    };
    let convert = match field(row, 2) {
        // This fails for a long value, as an assignment does.
        "t" => [
            "(SELECT v FROM json_to_record(json_build_object('v', ".into(),
            format!(")) r(v {name}))"),
        ],
        _ => ["CAST(".into(), format!(" AS {name})")],
    };
    Conversion { convert, print, is_numbered: false }
}

pub(crate) struct DatabaseTarget {
    sql: SinkSqlBuilder,
    key: Vec<usize>,
    conversions: Vec<Conversion>,
    converter: TargetConnection,
    scanner: Option<TargetConnection>,
    /// In MySQL, the constants of the last key that was read.
    after: Option<String>,
}

impl DatabaseTarget {
    pub async fn open(params: TargetParams) -> Result<Self> {
        let options = TargetOptions::parse(&params.spec)?;
        if options.key.is_empty() {
            return Err(keyless());
        }
        let converter = TargetConnection::connect(&options).await?;
        let is_mariadb = converter.is_mariadb();
        let sql = SinkSqlBuilder {
            options,
            columns: params.spec.columns,
            is_mariadb,
            rules: Default::default(),
        };
        let mut target = DatabaseTarget {
            sql,
            key: params.key,
            conversions: Vec::new(),
            converter,
            scanner: None,
            after: None,
        };
        target.read_types().await.map(|()| target)
    }

    async fn read_types(&mut self) -> Result<()> {
        let sql = &self.sql;
        let described = self.converter.query(&match sql.is_postgres() {
            true => format!(
                "SELECT attname, format_type(atttypid, atttypmod), (atttypmod >= 0 OR t.typtype = 'd' OR e.typtype = 'd') AND coalesce(e.typcategory, t.typcategory) IN ('S', 'V')
                 FROM pg_attribute JOIN pg_type t ON t.oid = atttypid LEFT JOIN pg_type e ON e.oid = t.typelem WHERE attrelid = {}::regclass AND attnum > 0",
                sql.options.dialect.literal(&sql.target())
            ),
            false => format!(
                "SELECT column_name, data_type, column_type, datetime_precision FROM information_schema.columns WHERE {}",
                sql.is_table(&sql.options.table)
            ),
        }).await?;
        for (at, column) in sql.columns.iter().enumerate() {
            let is_named = |row: &&Vec<Option<String>>| {
                field(row, 0) == column.name
                    || !sql.is_postgres()
                        && field(row, 0).to_lowercase() == column.name.to_lowercase()
            };
            let row = described.iter().find(is_named).ok_or_else(|| {
                let message =
                    format!("table {} has no column \"{}\"", sql.options.table, column.name);
                Error::user(SqlState::UNDEFINED_COLUMN, message)
            })?;
            self.conversions.push(match sql.is_postgres() {
                true => postgres_conversion(row, self.key.contains(&at)),
                false => mysql_conversion(row, sql.is_mariadb),
            });
        }
        Ok(())
    }

    /// Settings that hold in both connections, and that a pooler does not pass on.
    fn settings(&self) -> &'static str {
        match self.sql.is_postgres() {
            true => {
                "SET LOCAL extra_float_digits = 3; SET LOCAL bytea_output = hex; SET LOCAL IntervalStyle = postgres; "
            }
            false => "",
        }
    }

    fn conversion_query(&self, rows: &[Vec<String>], only_keys: bool) -> String {
        let converted = |at: usize, value: &str| {
            let Conversion { convert, print, .. } = &self.conversions[at];
            // A domain may refuse NULL.
            let is_wanted = !only_keys || self.key.contains(&at);
            if is_wanted { around(print, &around(convert, value)) } else { "NULL".to_owned() }
        };
        let all = 0..self.conversions.len();
        let numbered = rows.iter().enumerate();
        if self.sql.is_postgres() {
            let values =
                Vec::from_iter(numbered.map(|(row, of)| format!("({row}, {})", of.join(", "))));
            let columns =
                SinkSqlBuilder::list(all, |at| converted(at, &format!("column{}", at + 2)));
            return format!(
                "{}SELECT {columns} FROM (VALUES {}) v ORDER BY column1",
                self.settings(),
                values.join(",")
            );
        }
        let select = |(row, values): (usize, &Vec<String>)| {
            let value = |at: usize| {
                if values[at] == "NULL" { "NULL".into() } else { converted(at, &values[at]) }
            };
            format!("SELECT {}, {row}", SinkSqlBuilder::list(all.clone(), value))
        };
        format!(
            "{} ORDER BY {}",
            Vec::from_iter(numbered.map(select)).join(" UNION ALL "),
            all.end + 1
        )
    }

    /// Finds the rows that the target cannot hold by bisection.
    fn convert<'a>(
        &'a mut self,
        rows: &'a [Vec<String>],
        only_keys: bool,
    ) -> BoxFuture<'a, Result<Vec<Option<TargetEntry>>>> {
        Box::pin(async move {
            match self.converter.query(&self.conversion_query(rows, only_keys)).await {
                Ok(converted) => Ok(converted.iter().map(|row| Some(self.entry(row))).collect()),
                Err(error) if !rejects_row(&error) => Err(error),
                Err(_) if rows.len() == 1 => Ok(vec![None]),
                Err(_) => {
                    let (first, second) = rows.split_at(rows.len() / 2);
                    let first = self.convert(first, only_keys).await?;
                    Ok([first, self.convert(second, only_keys).await?].concat())
                }
            }
        })
    }

    fn entry(&self, row: &[Option<String>]) -> TargetEntry {
        TargetEntry::of_texts(&row[..self.conversions.len()], &self.key)
    }

    async fn start(&self) -> Result<TargetConnection> {
        let mut scanner = TargetConnection::connect(&self.sql.options).await?;
        let start = match self.sql.is_postgres() {
            true => format!(
                "BEGIN READ ONLY; {}SET LOCAL row_security = off; DECLARE eddyline_rows CURSOR FOR {}",
                self.settings(),
                self.select()
            ),
            false => "START TRANSACTION READ ONLY".to_owned(),
        };
        scanner.query(&start).await.map(|_| scanner)
    }

    fn select(&self) -> String {
        let printed = |at: usize| around(&self.conversions[at].print, &self.sql.name(at));
        let columns = SinkSqlBuilder::list(0..self.conversions.len(), printed);
        let numbers = self.numbered_keys().map(|at| format!(", {} + 0", self.sql.name(at)));
        format!("SELECT {columns}{} FROM {}", String::from_iter(numbers), self.sql.target())
    }

    /// Their numbers follow the columns of a page.
    fn numbered_keys(&self) -> impl Iterator<Item = usize> {
        self.sql.options.key.iter().copied().filter(|at| self.conversions[*at].is_numbered)
    }

    /// MySQL has cursors only in routines, so its pages go by key.
    fn page_query(&self) -> String {
        if self.sql.is_postgres() {
            return format!("FETCH {PAGE_ROWS} FROM eddyline_rows");
        }
        let key = self.sql.key(|at| self.sql.name(at));
        let after = self.after.as_ref().map(|after| format!(" WHERE {after}")).unwrap_or_default();
        format!("{}{after} ORDER BY {key} LIMIT {PAGE_ROWS}", self.select())
    }

    /// The condition for the keys after that of a row, in a form that uses an index.
    fn after(&self, rows: &TextRows) -> Option<String> {
        let last = rows.last()?;
        self.sql.options.key.iter().rev().fold(None, |later: Option<String>, at| {
            let number = self.numbered_keys().position(|own| own == *at);
            let text = last[number.map_or(*at, |of| self.conversions.len() + of)].as_deref();
            let (name, Conversion { convert, print, .. }) =
                (self.sql.name(*at), &self.conversions[*at]);
            let value = text.map(|text| match print[0].starts_with("CONCAT") {
                _ if number.is_some() => text.to_owned(),
                true => format!("X'{}'", &text[2..]),
                false => around(convert, &self.sql.options.dialect.literal(text)),
            });
            let (above, same) = value
                .map_or((format!("{name} IS NOT NULL"), format!("{name} IS NULL")), |value| {
                    (format!("{name} > {value}"), format!("{name} = {value}"))
                });
            Some(later.map_or(above.clone(), |later| format!("({above} OR {same} AND {later})")))
        })
    }
}

#[async_trait]
impl TargetReader for DatabaseTarget {
    async fn expected(
        &mut self,
        rows: &RecordBatch,
        only_keys: bool,
    ) -> Result<Vec<Option<TargetEntry>>> {
        let (mut entries, mut part, mut bytes) = (Vec::new(), Vec::new(), 0);
        for row in 0..rows.num_rows() {
            let constants =
                texts_of(rows, row).into_iter().zip(rows.columns()).map(|(text, column)| {
                    text.map_or("NULL".to_owned(), |text| {
                        self.sql.constant(column.data_type(), &text)
                    })
                });
            let constants = Vec::from_iter(constants);
            bytes += constants.iter().map(String::len).sum::<usize>();
            part.push(constants);
            if part.len() == CONVERTED_ROWS || bytes > CONVERTED_BYTES || row + 1 == rows.num_rows()
            {
                entries.extend(self.convert(&std::mem::take(&mut part), only_keys).await?);
                bytes = 0;
            }
        }
        Ok(entries)
    }

    /// The other sink may write into a partition of the table, or into its parent.
    async fn is_written_by(
        &mut self,
        _: eddyline_types::ObjectId,
        other: &ConnectorSpec,
    ) -> Result<bool> {
        let other = TargetOptions::parse(other).ok().filter(|_| self.sql.is_postgres());
        let Some(other) = other else { return Ok(false) };
        let dialect = self.sql.options.dialect;
        let [own, other] = [&self.sql.options.table, &other.table]
            .map(|table| format!("to_regclass({})", dialect.literal(&dialect.table(table))));
        let query = format!(
            "SELECT 1 FROM pg_partition_tree({own}) WHERE relid = {other} UNION ALL SELECT 1 FROM pg_partition_ancestors({own}) WHERE relid = {other}"
        );
        match self.converter.query(&query).await {
            Err(error) if error.sqlstate() == SqlState::INSUFFICIENT_PRIVILEGE => Ok(false),
            rows => Ok(!rows?.is_empty()),
        }
    }

    async fn next(&mut self) -> Result<Option<Vec<TargetEntry>>> {
        let scanner = match self.scanner.take() {
            Some(scanner) => scanner,
            None => self.start().await?,
        };
        let query = self.page_query();
        let rows = self.scanner.insert(scanner).query(&query).await?;
        if rows.is_empty() {
            self.scanner = None;
            return Ok(None);
        }
        self.after = self.after(&rows).filter(|_| !self.sql.is_postgres());
        Ok(Some(rows.iter().map(|row| self.entry(row)).collect()))
    }
}
