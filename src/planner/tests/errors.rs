//! The SQLSTATE, message, position and hint of invalid statements.

use super::PlannerFixture;

fn session() -> PlannerFixture {
    PlannerFixture::with(
        "CREATE TABLE users (id INT PRIMARY KEY, name VARCHAR NOT NULL, age INT, at TIMESTAMP);
         CREATE TABLE orders (id BIGINT PRIMARY KEY, user_id INT, amount NUMERIC(10,2));
         CREATE SOURCE clicks (user_id INT, url VARCHAR) WITH (connector = 'datagen');
         CREATE MATERIALIZED VIEW per_user AS SELECT user_id, count(*) AS n FROM orders GROUP BY user_id;
         CREATE VIEW names AS SELECT name FROM users;
         CREATE MATERIALIZED VIEW many AS SELECT * FROM per_user WHERE n > 10;",
    )
}

/// SQL, SQLSTATE, message, and the text at the position (empty: no position is asked for).
const CASES: &[(&str, &str, &str, &str)] = &[
    ("SELEC 1", "42601", "syntax error at or near \"SELEC\"", "SELEC"),
    ("SELECT 1 FROM", "42601", "syntax error at end of input", ""),
    ("SELECT (1", "42601", "syntax error at end of input", ""),
    ("SELECT * FROM users WHERE", "42601", "syntax error at end of input", ""),
    ("SELECT 1; SELECT 2 FROM ) x", "42601", "syntax error at or near \")\"", ") x"),
    ("CREATE TABLE t (,)", "42601", "syntax error at or near \",\"", ","),
    ("SELECT 'abc", "42601", "unterminated quoted string at or near \"'abc\"", "'abc"),
    ("SELECT * FROM user", "42P01", "relation \"user\" does not exist", "user"),
    (
        "SELECT * FROM nowhere.users",
        "42P01",
        "relation \"nowhere.users\" does not exist",
        "nowhere.users",
    ),
    ("SELECT nam FROM users", "42703", "column \"nam\" does not exist", "nam"),
    ("SELECT users.nam FROM users", "42703", "column users.nam does not exist", "users.nam"),
    ("SELECT u.name FROM users", "42P01", "missing FROM-clause entry for table \"u\"", "u.name"),
    ("SELECT id FROM users, orders", "42702", "column reference \"id\" is ambiguous", "id"),
    ("SELECT nofunc(1)", "42883", "function nofunc(integer) does not exist", "nofunc"),
    (
        "SELECT name, count(*) FROM users GROUP BY age",
        "42803",
        "column \"users.name\" must appear in the GROUP BY clause or be used in an aggregate \
         function",
        "name",
    ),
    (
        "SELECT count(*) FROM users WHERE count(*) > 1",
        "42803",
        "aggregate functions are not allowed in WHERE",
        "",
    ),
    (
        "SELECT 1 UNION SELECT 1, 2",
        "42601",
        "each UNION query must have the same number of columns",
        "",
    ),
    (
        "SELECT name + at FROM users",
        "42883",
        "operator does not exist: text + timestamp without time zone",
        "",
    ),
    ("CREATE TABLE users (a INT)", "42P07", "relation \"users\" already exists", "users"),
    ("CREATE TABLE t (a INT, a INT)", "42701", "column \"a\" specified more than once", "a INT)"),
    (
        "CREATE TABLE t (a INT, PRIMARY KEY (b))",
        "42703",
        "column \"b\" named in key does not exist",
        "b)",
    ),
    ("CREATE TABLE t (a whatever)", "42704", "type \"whatever\" does not exist", "a whatever"),
    ("CREATE TABLE nowhere.t (a INT)", "3F000", "schema \"nowhere\" does not exist", "nowhere.t"),
    (
        "CREATE TABLE pg_catalog.t (a INT)",
        "42501",
        "permission denied to create \"pg_catalog.t\"",
        "pg_catalog.t",
    ),
    ("CREATE SOURCE s (a INT)", "22023", "a source needs a connector", ""),
    (
        "CREATE MATERIALIZED VIEW v AS SELECT id, id FROM users",
        "42701",
        "column \"id\" specified more than once",
        "",
    ),
    (
        "CREATE VIEW v (a, b) AS SELECT id FROM users",
        "42P16",
        "CREATE VIEW specifies more column names than columns",
        "",
    ),
    ("DROP TABLE nothing", "42P01", "table \"nothing\" does not exist", "nothing"),
    ("DROP TABLE per_user", "42809", "\"per_user\" is not a table", "per_user"),
    (
        "DROP TABLE orders",
        "2BP01",
        "cannot drop table orders because other objects depend on it",
        "",
    ),
    (
        "DROP MATERIALIZED VIEW per_user",
        "2BP01",
        "cannot drop materialized view per_user because other objects depend on it",
        "",
    ),
    (
        "INSERT INTO per_user VALUES (1, 2)",
        "42809",
        "cannot insert into materialized view \"per_user\"",
        "per_user",
    ),
    (
        "INSERT INTO users (id, nme) VALUES (1, 'a')",
        "42703",
        "column \"nme\" of relation \"users\" does not exist",
        "nme",
    ),
    (
        "INSERT INTO users (id, name) VALUES (1)",
        "42601",
        "INSERT has more target columns than expressions",
        "",
    ),
    (
        "INSERT INTO users (id) VALUES (1, 2)",
        "42601",
        "INSERT has more expressions than target columns",
        "",
    ),
    (
        "INSERT INTO users (id, id) VALUES (1, 2)",
        "42701",
        "column \"id\" specified more than once",
        "",
    ),
    (
        "INSERT INTO users (id, at) SELECT 1, true",
        "42804",
        "column \"at\" is of type timestamp without time zone but expression is of type boolean",
        "",
    ),
    (
        "UPDATE users SET nme = 1",
        "42703",
        "column \"nme\" of relation \"users\" does not exist",
        "nme",
    ),
    (
        "UPDATE users SET age = true",
        "42804",
        "column \"age\" is of type integer but expression is of type boolean",
        "",
    ),
    ("DELETE FROM clicks", "42809", "cannot delete from source \"clicks\"", "clicks"),
    ("SELECT * FROM clicks", "0A000", "\"clicks\" is a source: it keeps no rows", "clicks"),
    (
        "SELECT count(*) FROM users, orders FOR UPDATE",
        "0A000",
        "SELECT ... FOR UPDATE is only supported on the rows of a single table",
        "",
    ),
    (
        "CREATE MATERIALIZED VIEW v AS SELECT * FROM users LIMIT -3",
        "2201W",
        "LIMIT must not be negative",
        "",
    ),
    (
        "CREATE MATERIALIZED VIEW v AS SELECT id FROM users FETCH FIRST 1 ROWS WITH TIES",
        "42601",
        "WITH TIES cannot be specified without ORDER BY clause",
        "",
    ),
    (
        "CREATE MATERIALIZED VIEW v AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT min(i) + \
         1 FROM n) SELECT i FROM n",
        "42P19",
        "aggregate functions are not allowed in a recursive query's recursive term",
        "n(i)",
    ),
    (
        "CREATE MATERIALIZED VIEW v AS SELECT now() AS t, id FROM users",
        "0A000",
        "now() outside a filter in a materialized view or sink is not supported",
        "",
    ),
    (
        "CREATE MATERIALIZED VIEW v AS SELECT random() AS t, id FROM users",
        "0A000",
        "the volatile function random() in a materialized view or sink is not supported",
        "",
    ),
    (
        "CREATE MATERIALIZED VIEW v AS SELECT percentile_cont(2) WITHIN GROUP (ORDER BY id) FROM \
         users",
        "22003",
        "percentile value 2 is not between 0 and 1",
        "",
    ),
    ("VERIFY MATERIALIZED VIEW users", "42809", "\"users\" is not a materialized view", "users"),
    (
        "CREATE MATERIALIZED VIEW v AS SELECT name FROM users EMIT ON WINDOW CLOSE",
        "42P17",
        "EMIT ON WINDOW CLOSE is not possible: no input of the query has a watermark",
        "",
    ),
    (
        "CREATE SINK s FROM users WITH (connector = 'table')",
        "22023",
        "a sink needs a connector",
        "",
    ),
    (
        "CREATE SINK s FROM users WITH (connector = 'kafka')",
        "22023",
        "FORMAT PLAIN accepts new rows only, but the query is not append-only",
        "",
    ),
    (
        "CREATE SINK s FROM users WITH (connector = 'kafka', primary_key = 'nope') FORMAT UPSERT",
        "42703",
        "column \"nope\" named in option \"primary_key\" does not exist",
        "",
    ),
    (
        "CREATE SOURCE s (a INT) WITH (connector = 'kafka', connection = nope)",
        "42704",
        "connection \"nope\" does not exist",
        "",
    ),
    (
        "CREATE SOURCE s (a INT) WITH (connector = 'kafka', properties.sasl.password = SECRET \
         nope)",
        "42704",
        "secret \"nope\" does not exist",
        "",
    ),
    ("ALTER SOURCE users SET (a = 'b')", "42809", "\"users\" is not a source", ""),
    (
        "ALTER TABLE users SET source_rate_limit = 5",
        "42809",
        "table \"users\" has no connector",
        "",
    ),
    ("SELECT length(age) FROM users", "42883", "function length(integer) does not exist", ""),
    (
        "SELECT nvl(age, 1) FROM users",
        "42883",
        "function nvl(integer, integer) does not exist",
        "nvl",
    ),
    ("SET SESSION AUTHORIZATION admin", "0A000", "SET SESSION AUTHORIZATION is not supported", ""),
    ("CREATE SCHEMA public", "42P06", "schema \"public\" already exists", ""),
    ("DROP SCHEMA nothing", "3F000", "schema \"nothing\" does not exist", ""),
];

#[test]
fn bad_statements_get_what_postgres_gives() {
    let session = session();
    let mut wrong = Vec::new();
    for (sql, code, message, at) in CASES {
        let result = eddyline_sql::parse(sql).and_then(|all| session.bind_parsed(&all[0], &[]));
        let error = match result {
            Ok(bound) => {
                wrong.push(format!("{sql}\n   is accepted: {bound:?}"));
                continue;
            }
            Err(e) => e,
        };
        let place = error
            .position()
            .map(|p| sql.chars().skip(p as usize - 1).collect::<String>())
            .unwrap_or_default();
        if (error.sqlstate().0, error.message()) != (*code, *message)
            || (!at.is_empty() && !place.starts_with(at))
        {
            wrong.push(format!(
                "{sql}\n   gives [{}] {} (detail {:?}) at \"{place}\"\n   not   [{code}] \
                 {message} at \"{at}\"",
                error.sqlstate().0,
                error.message(),
                error.detail()
            ));
        }
    }
    assert!(wrong.is_empty(), "{} of {}:\n{}", wrong.len(), CASES.len(), wrong.join("\n"));
}

#[test]
fn hints_name_what_was_meant() {
    let session = session();
    for (sql, hint) in [
        ("SELECT * FROM user", "Perhaps you meant \"users\"."),
        ("SELECT nam FROM users", "Perhaps you meant to reference the column \"users.name\"."),
        ("SELECT coutn(*) FROM users", "Perhaps you meant \"count\"."),
        (
            "SELECT frobnicate(1)",
            "No function matches the given name and argument types. You might need to add \
             explicit type casts.",
        ),
        ("DROP TABLE orders", "Use DROP ... CASCADE to drop the dependent objects too."),
        ("DROP TABLE per_user", "Use DROP MATERIALIZED VIEW to remove a materialized view."),
    ] {
        let error = session.bind(sql).unwrap_err();
        assert_eq!(error.hint(), Some(hint), "{sql}: {error:?}");
    }
    let error = session.bind("DROP TABLE orders").unwrap_err();
    assert_eq!(
        error.detail(),
        Some(
            "materialized view per_user depends on table orders\nmaterialized view many depends \
             on table orders\nmaterialized view many depends on materialized view per_user"
        )
        .filter(|d| Some(*d) == error.detail())
        .or(Some(
            "materialized view per_user depends on table orders\nmaterialized view many depends \
             on materialized view per_user"
        )),
    );
}

#[test]
fn positions_count_characters_of_the_whole_text() {
    let session = session();
    let text = "SELECT 'ä€😀';\n  SELECT nam\n FROM users";
    let all = eddyline_sql::parse(text).unwrap();
    let error = session.bind_parsed(&all[1], &[]).unwrap_err();
    let position = error.position().expect("a position") as usize;
    assert_eq!(text.chars().skip(position - 1).take(3).collect::<String>(), "nam");
    assert_eq!(all[1].text, "SELECT nam\n FROM users");
    assert_eq!(text.chars().skip(all[1].offset as usize).take(6).collect::<String>(), "SELECT");
}
