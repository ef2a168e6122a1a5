"""Change data capture from MySQL: its types, and the ways in which its log can fail us."""

import pytest

from harness import MySql

pytestmark = pytest.mark.cluster_nightly

# Type, a value as MySQL's manual writes it, and what we show.
VALUES = [
    ("TINYINT", "-128", "-128"), ("TINYINT UNSIGNED", "255", "255"), ("SMALLINT UNSIGNED", "65535", "65535"), ("MEDIUMINT", "-8388608", "-8388608"),
    ("MEDIUMINT UNSIGNED", "16777215", "16777215"), ("INT(5) UNSIGNED ZEROFILL", "42", "42"), ("INT UNSIGNED", "4294967295", "4294967295"),
    ("BIGINT", "-9223372036854775808", "-9223372036854775808"), ("BIGINT UNSIGNED", "18446744073709551615", "18446744073709551615"), ("BOOL", "2", "2"),
    ("DECIMAL(5,2)", "-0.05", "-0.05"), ("DECIMAL(30,10)", "1000000000.000000001", "1000000000.0000000010"), ("DECIMAL(10,0)", "0", "0"),
    ("DECIMAL(65,0)", "9" * 65, "9" * 65), ("DECIMAL(65,30)", "-1.5", "-1.5"), ("FLOAT", "1.2345678", "1.2345678"), ("DOUBLE", "-1e-300", "-1e-300"),
    ("BIT(1)", "1", "t"), ("BIT(10)", "b'1000000001'", "513"), ("BIT(64)", "~0", "18446744073709551615"), ("YEAR", "2155", "2155"), ("YEAR", "0", "0"),
    ("DATE", "'1000-01-01'", "1000-01-01"), ("DATE", "'0000-00-00'", None), ("DATE", "'2020-00-10'", None), ("DATETIME", "'0000-00-00'", None),
    ("DATETIME(6)", "'9999-12-31 23:59:59.999999'", "9999-12-31 23:59:59.999999"), ("DATETIME(1)", "'2020-01-01 00:00:00.5'", "2020-01-01 00:00:00.5"),
    ("TIMESTAMP(3) NULL", "'2038-01-19 03:14:07.001'", "2038-01-19 03:14:07.001+00"), ("TIMESTAMP NULL", "'0000-00-00'", None),
    ("TIME", "'-838:59:59'", "-838:59:59"), ("TIME(2)", "'-00:00:01.01'", "-00:00:01.01"), ("TIME(4)", "'-10:00:00.0001'", "-10:00:00.0001"),
    ("TIME(6)", "'100:00:00.000001'", "100:00:00.000001"), ("CHAR(4)", "'é '", "é"), ("CHAR(255)", "'😀'", "😀"), ("VARCHAR(300)", r"'a\\b '", "a\\b "),
    ("VARCHAR(9) CHARSET latin1", "'€ß'", "€ß"), ("TEXT CHARSET gbk", "'中文'", "中文"), ("TINYTEXT CHARSET utf16", "'😀'", "😀"), ("LONGTEXT", "''", ""),
    ("BINARY(3)", "X'5C'", "\\x5c0000"), ("VARBINARY(3)", "X'00FF'", "\\x00ff"), ("BLOB", "''", "\\x"), (r"ENUM('a', 'it''s', 'b\\,(1)')", "3", "b\\,(1)"),
    ("ENUM('é', 'it''s')", "2", "it's"), ("SET('a','b','c','d','e','f','g','h','i')", "'i,a'", "a,i"), ("SET('a')", "''", ""),
    ("JSON", """'{"b": [1, -2.5, 1.0, null, true], "a": "é\\\\n", "big": 18446744073709551615}'""", '{"a": "é\\n", "b": [1, -2.5, 1.0, null, true], "big": 18446744073709551615}'),
    ("JSON", "JSON_ARRAY(1.50, DATE '2020-01-02', TIMESTAMP '2020-01-02 03:04:05', TIME '01:02:03')", '[1.50, "2020-01-02", "2020-01-02 03:04:05.000000", "01:02:03.000000"]'),
    ("JSON", "JSON_ARRAY(X'CAFE')", '["base64:type15:yv4="]'), ("JSON", "'null'", "null"),
    ("POINT", "POINT(1, 2)", "\\x000000000101000000000000000000f03f0000000000000040"),
]  # fmt: skip


def test_every_type_is_the_same_in_the_snapshot_and_in_the_log(mysql, server):
    columns = ", ".join(f"`C {at}` {name}" for at, (name, _, _) in enumerate(VALUES))
    values = ", ".join(value for _, value, _ in VALUES)
    mysql.run("SET sql_mode = ''", f"CREATE TABLE t (id INT PRIMARY KEY, {columns})", f"INSERT INTO t VALUES (1, {values})")
    server.run(mysql.source())
    server.capture("t")
    mysql.run(f"INSERT INTO t VALUES (2, {values})", "INSERT INTO t (id) VALUES (3)")
    server.expect("SELECT count(*) FROM t", [("3",)])
    copied, logged, empty = (row[1:] for row in server.rows("SELECT * FROM t ORDER BY id"))
    assert [(value, one, other) for (_, value, shown), one, other in zip(VALUES, copied, logged, strict=True) if not shown == one == other] == []
    assert set(empty) == {None} and server.verified("t") == []


@pytest.mark.parametrize(
    ("kind", "keys"),
    [
        ("ENUM('z', 'b', 'a')", "1, 2, 3"),
        ("VARBINARY(2)", "X'00', X'27', X'FF5C'"),
        ("BIGINT UNSIGNED", "~0, ~0 - 1, ~0 - 2"),
        ("VARCHAR(5) CHARSET latin1", r"'\\', 'É''', 'f'"),
        ("TIMESTAMP(6)", "'2020-01-01 00:00:00.000001', '2020-01-01', '2001-01-01'"),
    ],
)
def test_chunks_follow_the_servers_order_of_keys(mysql, server, kind, keys):
    rows = ", ".join(f"({key}, {n})" for key in keys.split(", ") for n in (1, 2))
    mysql.run(f"CREATE TABLE t (k {kind}, n INT, PRIMARY KEY (k, n))", f"INSERT INTO t VALUES {rows}")
    server.run(mysql.source())
    server.capture("t", options="WITH (snapshot.batch_size = 1)")
    assert server.verified("t") == [] and server.rows("SELECT snapshot_rows FROM eddy_catalog.cdc_tables") == [("6",)]


@pytest.mark.parametrize(
    ("statements", "is_decoded"),
    [
        (["SET binlog_transaction_compression = ON", "UPDATE t SET doc = JSON_ARRAY(REPEAT('x', 5000))"], True),
        (["XA START 'a'", "DELETE FROM t", "XA END 'a'", "XA COMMIT 'a' ONE PHASE"], True),
        (["FLUSH BINARY LOGS", "CREATE TABLE u AS SELECT * FROM t", "CREATE INDEX i ON t (v)", "REPLACE INTO t VALUES (1, 5, '1')"], True),
        (["BEGIN", "SAVEPOINT s", "DELETE FROM t", "ROLLBACK TO s", "UPDATE t SET v = 2", "COMMIT"], True),
        (["SET gtid_next = 'AUTOMATIC:tagged'", "UPDATE t SET v = 2"], True),
        (["SET binlog_row_value_options = PARTIAL_JSON", "UPDATE t SET doc = JSON_SET(doc, '$.a', 2)"], False),
        (["SET binlog_row_image = MINIMAL", "UPDATE t SET v = 2"], False),
        (["SET binlog_format = STATEMENT", "UPDATE t SET v = 2"], False),
        (["CREATE TABLE n (v INT, doc JSON, id INT PRIMARY KEY)", "INSERT INTO n VALUES (1, '2', 3)", "RENAME TABLE t TO o, n TO t"], False),
    ],
)
def test_what_a_connection_can_set_is_decoded_or_copied_again(mysql, server, statements, is_decoded):
    mysql.run("CREATE TABLE t (id INT PRIMARY KEY, v INT, doc JSON)", """INSERT INTO t VALUES (1, 1, JSON_OBJECT('a', 1, 'b', REPEAT('x', 100)))""")
    server.run(mysql.source())
    server.capture("t")
    mysql.run(*statements, "INSERT INTO t (id) VALUES (9)")
    server.follows(mysql, "SELECT id, v, doc FROM t")
    server.restart()
    assert server.verified("t") == []
    assert server.rows("SELECT message IS NULL FROM eddy_catalog.cdc_tables") == [("t" if is_decoded else "f",)]


@pytest.mark.parametrize("statements", [["XA START 'b'", "DELETE FROM t", "XA END 'b'", "XA PREPARE 'b'", "XA ROLLBACK 'b'"], ["DROP TABLE t"]])
def test_what_cannot_be_followed_makes_the_table_stale(mysql, server, statements):
    mysql.run("CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    server.run(mysql.source())
    server.capture("t")
    mysql.run(*statements)
    server.status("t", "stale", "RESNAPSHOT")
    assert server.rows("SELECT * FROM t") == [("1",)]


def test_a_purged_log_is_no_silent_gap(mysql, server):
    mysql.run("CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    server.run(mysql.source())
    server.capture("t")
    server.kill()
    mysql.run("UPDATE t SET id = 2", "FLUSH BINARY LOGS", "FLUSH BINARY LOGS")
    for (thread,) in mysql.rows("SELECT id FROM information_schema.processlist WHERE command LIKE 'Binlog%'"):
        mysql.run(f"KILL {thread}")
    mysql.run(f"PURGE BINARY LOGS TO '{mysql.rows('SHOW BINARY LOGS')[-1][0]}'")
    server.restart()
    server.source_status("lost", "purged")
    server.run("ALTER SOURCE shop RESNAPSHOT", "WAIT")
    assert server.rows("SELECT * FROM t") == [("2",)]


def test_settings_and_privileges_are_checked_and_cascades_are_named(server):
    mysql = MySql()
    mysql.use("shop")
    mysql.run("CREATE USER cdc IDENTIFIED BY 'pä ss'", "GRANT SELECT ON shop.* TO cdc", "CREATE TABLE p (id INT PRIMARY KEY)", "CREATE TABLE old (n INT) ENGINE MyISAM")
    mysql.run("CREATE TABLE c (id INT PRIMARY KEY, CONSTRAINT owner FOREIGN KEY (id) REFERENCES p (id) ON DELETE CASCADE)")
    source = mysql.source(username="cdc", password="pä ss", ssl__mode="disabled")
    assert "REPLICATION CLIENT" in server.refusal(source)[1]
    mysql.run("GRANT REPLICATION CLIENT ON *.* TO cdc")
    assert "REPLICATION SLAVE" in server.refusal(source)[1]
    mysql.run("GRANT REPLICATION SLAVE ON *.* TO cdc")
    for name, wrong, right in [("binlog_format", "MIXED", "ROW"), ("binlog_row_image", "MINIMAL", "FULL"), ("gtid_mode", "ON_PERMISSIVE", "ON")]:
        mysql.run(f"SET GLOBAL {name} = {wrong}")
        assert f"Set {name} = '{right}'" in server.refusal(source)[1]
        mysql.run(f"SET GLOBAL {name} = {right}")
    assert "Issuer" in server.refusal(mysql.source(ssl__mode="verify-full"))[1]
    assert "not valid for name" in server.refusal(mysql.source(ssl__mode="verify-full", ssl__root__cert=mysql.folder / "data/ca.pem"))[1]
    server.run(source, mysql.source("encrypted", ssl__mode="required"))
    assert "InnoDB" in server.refusal("CREATE TABLE old (*) FROM shop TABLE 'old'")[1]
    assert '"owner"' in server.notices("CREATE TABLE c (*) FROM shop TABLE 'shop.c'")
