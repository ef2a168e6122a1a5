//! The queries with which psql and drivers learn about the server.

use super::*;

#[tokio::test]
async fn psql_and_drivers_are_answered() {
    let (mut s, _) = session().await;
    ok(&mut s, "CREATE TABLE t (id BIGINT PRIMARY KEY, v VARCHAR)").await;
    assert!(rows(&mut s, "SELECT version()").await.starts_with("PostgreSQL 15"));
    assert_eq!(
        rows(&mut s, "SELECT current_schema(), current_user, current_database()").await,
        "public|root|dev"
    );
    assert_eq!(
        rows(&mut s, "SELECT relname, relkind FROM pg_catalog.pg_class WHERE relname = 't'").await,
        "t|r"
    );
    assert_eq!(
        rows(
            &mut s,
            "SELECT column_name FROM information_schema.columns WHERE table_name = 't' ORDER BY \
             ordinal_position"
        )
        .await,
        "id\nv"
    );
    assert_eq!(rows(&mut s, "SELECT name, kind FROM eddy_catalog.jobs").await, "t|table");
    let statement = s
        .parse("SELECT oid::bigint FROM pg_class WHERE relname = $1")
        .expect("a statement")
        .remove(0);
    let prepared = s.prepare(&statement, &[]).await.expect("bound");
    let parameters: Vec<ArrayRef> = vec![Arc::new(StringArray::from(vec!["t"]))];
    assert_eq!(
        shown(s.execute(&prepared, &parameters).await.expect("rows")).await.expect("rows"),
        "16385"
    );
}

/// The introspection queries of psql, drivers and tools.
#[tokio::test]
async fn psql_finds_relations_columns_and_indexes() {
    let (mut s, _) = session().await;
    ok(
        &mut s,
        "CREATE TABLE t (k BIGINT, s VARCHAR DEFAULT 'x', v INT, PRIMARY KEY (k, s)); CREATE \
         MATERIALIZED VIEW m AS SELECT k FROM t",
    )
    .await;
    let list = "SELECT n.nspname as \"Schema\", c.relname as \"Name\",
          CASE c.relkind WHEN 'r' THEN 'table' WHEN 'm' THEN 'materialized view' END as \"Type\",
          pg_catalog.pg_get_userbyid(c.relowner) as \"Owner\"
        FROM pg_catalog.pg_class c LEFT JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
             LEFT JOIN pg_catalog.pg_am am ON am.oid = c.relam
        WHERE c.relkind IN ('r','p','m','') AND n.nspname <> 'pg_catalog' AND n.nspname !~ '^pg_toast'
          AND n.nspname <> 'information_schema' AND pg_catalog.pg_table_is_visible(c.oid) ORDER BY 1,2";
    assert_eq!(rows(&mut s, list).await, "public|m|materialized view|root\npublic|t|table|root");
    let find = "SELECT c.oid, n.nspname, c.relname FROM pg_catalog.pg_class c LEFT JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
        WHERE c.relname OPERATOR(pg_catalog.~) '^(t)$' COLLATE pg_catalog.default AND pg_catalog.pg_table_is_visible(c.oid) ORDER BY 2, 3";
    assert_eq!(rows(&mut s, find).await, "16385|public|t");
    let describe = "SELECT a.attname, pg_catalog.format_type(a.atttypid, a.atttypmod),
          (SELECT pg_catalog.pg_get_expr(d.adbin, d.adrelid, true) FROM pg_catalog.pg_attrdef d
           WHERE d.adrelid = a.attrelid AND d.adnum = a.attnum AND a.atthasdef), a.attnotnull
        FROM pg_catalog.pg_attribute a WHERE a.attrelid = '16385' AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum";
    assert_eq!(
        rows(&mut s, describe).await,
        "k|bigint|NULL|true\ns|character varying|'x'::character varying|true\nv|integer|NULL|false"
    );
    let indexes = "SELECT c2.relname, i.indisprimary, pg_catalog.pg_get_indexdef(i.indexrelid, 0, true),
          pg_catalog.pg_get_constraintdef(con.oid, true), contype
        FROM pg_catalog.pg_class c, pg_catalog.pg_class c2, pg_catalog.pg_index i
          LEFT JOIN pg_catalog.pg_constraint con ON (conrelid = i.indrelid AND conindid = i.indexrelid AND contype IN ('p','u','x'))
        WHERE c.oid = '16385' AND c.oid = i.indrelid AND i.indexrelid = c2.oid ORDER BY i.indisprimary DESC, c2.relname";
    let shown = rows(&mut s, indexes).await;
    assert!(
        shown.contains("USING btree (k, s)") && shown.contains("PRIMARY KEY (k, s)"),
        "{shown}"
    );
}

#[tokio::test]
async fn clients_learn_about_server_and_session() {
    let (mut s, _) = session().await;
    ok(&mut s, "CREATE TABLE t (k BIGINT PRIMARY KEY, s VARCHAR)").await;
    assert_eq!(
        rows(
            &mut s,
            "SELECT current_database(), current_schema(), current_user, \
             current_setting('search_path')"
        )
        .await
        .matches('|')
        .count(),
        3
    );
    assert_eq!(rows(&mut s, "SELECT datname FROM pg_catalog.pg_database").await, "dev");
    assert!(
        rows(
            &mut s,
            "SELECT 'public.t'::regclass::oid, count(*), count(*) FROM pg_catalog.pg_type"
        )
        .await
        .starts_with("16385|")
    );
    let columns = "SELECT table_name, column_name, data_type FROM information_schema.columns \
                   WHERE table_name = 't' AND column_name = 's'";
    assert_eq!(rows(&mut s, columns).await, "t|s|character varying");
    let statement = s
        .parse("SELECT oid, oid, relname AS \"Name\" FROM pg_class")
        .expect("a statement")
        .remove(0);
    let prepared = s.prepare(&statement, &[]).await.expect("bound");
    let names: Vec<_> = prepared
        .result
        .as_ref()
        .expect("columns")
        .fields()
        .iter()
        .map(|f| f.name().clone())
        .collect();
    assert_eq!(names, ["oid", "oid", "Name"], "as the client wrote them");
}

#[tokio::test]
async fn every_system_table_can_be_read() {
    let (mut s, _) = session().await;
    ok(&mut s, "CREATE TABLE t (k BIGINT PRIMARY KEY, s VARCHAR)").await;
    for schema in eddyline_system::SystemSchemas::NAMES {
        for name in s.frontend().system_schemas().table_names(schema) {
            rows(&mut s, &format!("SELECT * FROM {schema}.{name}")).await;
        }
    }
}
