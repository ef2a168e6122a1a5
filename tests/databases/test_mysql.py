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
    ("DECIMAL(65,0)", "9" * 65, "9" * 65), ("DECIMAL(65,30)", "-1.5", "-1.5" + "0" * 29), ("FLOAT", "1.2345678", "1.2345678"), ("DOUBLE", "-1e-300", "-1e-300"),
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
    mysql.run(
        "SET sql_mode = ''",
        f"CREATE TABLE t (id INT PRIMARY KEY, {columns})",
        f"INSERT INTO t VALUES (1, {values})",
    )
    server.run(mysql.source())
    server.capture("t")
    mysql.run(f"INSERT INTO t VALUES (2, {values})", "INSERT INTO t (id) VALUES (3)")
    server.expect("SELECT count(*) FROM t", [("3",)])
    copied, logged, empty = (
        row[1:] for row in server.rows("SELECT * FROM t ORDER BY id")
    )
    assert [
        (value, one, other)
        for (_, value, shown), one, other in zip(VALUES, copied, logged, strict=True)
        if not shown == one == other
    ] == []
    assert (
        set(empty) == {None}
        and [kind for kind, _ in server.verified("t")] == ["unreadable"] * 2
    )
    mysql.run(
        "UPDATE t SET "
        + ", ".join(
            f"`C {at}` = NULL"
            for at, (_, _, shown) in enumerate(VALUES)
            if shown is None
        )
    )
    assert server.verified("t") == []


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
    mysql.run(
        f"CREATE TABLE t (k {kind}, n INT, PRIMARY KEY (k, n))",
        f"INSERT INTO t VALUES {rows}",
    )
    server.run(mysql.source())
    server.capture("t", options="WITH (snapshot.batch_size = 1)")
    assert server.verified("t") == [] and server.rows(
        "SELECT snapshot_rows FROM eddy_catalog.cdc_tables"
    ) == [("6",)]


@pytest.mark.parametrize(
    ("statements", "is_decoded"),
    [
        (
            [
                "SET binlog_transaction_compression = ON",
                "UPDATE t SET doc = JSON_ARRAY(REPEAT('x', 5000))",
            ],
            True,
        ),
        (
            ["XA START 'a'", "DELETE FROM t", "XA END 'a'", "XA COMMIT 'a' ONE PHASE"],
            True,
        ),
        (
            [
                "FLUSH BINARY LOGS",
                "CREATE TABLE u AS SELECT * FROM t",
                "CREATE INDEX i ON t (v)",
                "REPLACE INTO t VALUES (1, 5, '1')",
            ],
            True,
        ),
        (
            [
                "BEGIN",
                "SAVEPOINT s",
                "DELETE FROM t",
                "ROLLBACK TO s",
                "UPDATE t SET v = 2",
                "COMMIT",
            ],
            True,
        ),
        (["SET gtid_next = 'AUTOMATIC:tagged'", "UPDATE t SET v = 2"], True),
        (
            [
                "SET binlog_row_value_options = PARTIAL_JSON",
                "UPDATE t SET doc = JSON_SET(doc, '$.a', 2)",
            ],
            False,
        ),
        (["SET binlog_row_image = MINIMAL", "UPDATE t SET v = 2"], False),
        (["SET binlog_format = STATEMENT", "UPDATE t SET v = 2"], False),
        (
            [
                "CREATE TABLE n (v INT, doc JSON, id INT PRIMARY KEY)",
                "INSERT INTO n VALUES (1, '2', 3)",
                "RENAME TABLE t TO o, n TO t",
            ],
            False,
        ),
    ],
)
def test_what_a_connection_can_set_is_decoded_or_copied_again(
    mysql, server, statements, is_decoded
):
    mysql.run(
        "CREATE TABLE t (id INT PRIMARY KEY, v INT, doc JSON)",
        """INSERT INTO t VALUES (1, 1, JSON_OBJECT('a', 1, 'b', REPEAT('x', 100)))""",
    )
    server.run(mysql.source())
    server.capture("t")
    mysql.run(*statements, "INSERT INTO t (id) VALUES (9)")
    server.follows(mysql, "SELECT id, v, doc FROM t")
    server.restart()
    assert server.verified("t") == []
    assert server.rows("SELECT message IS NULL FROM eddy_catalog.cdc_tables") == [
        ("t" if is_decoded else "f",)
    ]


@pytest.mark.parametrize(
    "statements",
    [
        [
            "XA START 'b'",
            "DELETE FROM t",
            "XA END 'b'",
            "XA PREPARE 'b'",
            "XA ROLLBACK 'b'",
        ],
        ["DROP TABLE t"],
    ],
)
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
    for (thread,) in mysql.rows(
        "SELECT id FROM information_schema.processlist WHERE command LIKE 'Binlog%'"
    ):
        mysql.run(f"KILL {thread}")
    mysql.run(f"PURGE BINARY LOGS TO '{mysql.rows('SHOW BINARY LOGS')[-1][0]}'")
    server.restart()
    server.source_status("lost", "purged")
    server.run("ALTER SOURCE shop RESNAPSHOT", "WAIT")
    assert server.rows("SELECT * FROM t") == [("2",)]


def test_settings_and_privileges_are_checked_and_cascades_are_named(server):
    mysql = MySql()
    mysql.use("shop")
    mysql.run(
        "CREATE USER cdc IDENTIFIED BY 'pä ss'",
        "GRANT SELECT ON shop.* TO cdc",
        "CREATE TABLE p (id INT PRIMARY KEY)",
        "CREATE TABLE old (n INT) ENGINE MyISAM",
    )
    mysql.run(
        "CREATE TABLE c (id INT PRIMARY KEY, CONSTRAINT owner FOREIGN KEY (id) REFERENCES p (id) ON DELETE CASCADE)"
    )
    source = mysql.source(username="cdc", password="pä ss", ssl__mode="disabled")
    assert "REPLICATION CLIENT" in server.refusal(source)[1]
    mysql.run("GRANT REPLICATION CLIENT ON *.* TO cdc")
    assert "REPLICATION SLAVE" in server.refusal(source)[1]
    mysql.run("GRANT REPLICATION SLAVE ON *.* TO cdc")
    for name, wrong, right in [
        ("binlog_format", "MIXED", "ROW"),
        ("binlog_row_image", "MINIMAL", "FULL"),
        ("gtid_mode", "ON_PERMISSIVE", "ON"),
    ]:
        mysql.run(f"SET GLOBAL {name} = {wrong}")
        assert f"Set {name} = '{right}'" in server.refusal(source)[1]
        mysql.run(f"SET GLOBAL {name} = {right}")
    assert "Issuer" in server.refusal(mysql.source(ssl__mode="verify-full"))[1]
    assert (
        "not valid for name"
        in server.refusal(
            mysql.source(
                ssl__mode="verify-full", ssl__root__cert=mysql.folder / "data/ca.pem"
            )
        )[1]
    )
    server.run(source, mysql.source("encrypted", ssl__mode="required"))
    assert "InnoDB" in server.refusal("CREATE TABLE old (*) FROM shop TABLE 'old'")[1]
    assert '"owner"' in server.notices("CREATE TABLE c (*) FROM shop TABLE 'shop.c'")


@pytest.fixture(params=["mysql", pytest.param("mariadb", marks=pytest.mark.nightly)])
def family(request):
    return request.getfixturevalue(request.param)


def test_the_log_has_the_characters_of_the_snapshot(family, server):
    texts = {
        "sjis": "5C7E8160815F817C8191",
        "ujis": "A1C18FB0A18EB1",
        "latin1": "8081E9",
        "cp850": "82",
        "big5": "A145A440",
        "utf32": "0001F600",
    }
    columns = ", ".join(f"{name}_text VARCHAR(9) CHARSET {name}" for name in texts)
    values = ", ".join(f"_{name} X'{text}'" for name, text in texts.items())
    family.run(
        f"CREATE TABLE t (id INT PRIMARY KEY, e ENUM('😀', 'b😁', 'a?'), s SET('x', '😀'), {columns})",
        f"INSERT INTO t VALUES (1, 2, 3, {values})",
    )
    server.run(family.source())
    server.capture("t")
    family.run(f"INSERT INTO t VALUES (2, 2, 3, {values}), (3, 3, 2, {values})")
    server.follows(family, "SELECT * FROM t")


def test_statement_format_stops_nothing_and_loses_nothing(family, server, tmp_path):
    family.run(
        "SET GLOBAL local_infile = ON",
        *(
            f"CREATE TABLE {name} (id INT PRIMARY KEY)"
            for name in ("t", "other", "triggering")
        ),
    )
    family.run(
        "CREATE TRIGGER copies AFTER INSERT ON triggering FOR EACH ROW INSERT INTO t VALUES (-NEW.id)"
    )
    server.run(family.source())
    server.capture("t")
    (tmp_path / "rows").write_text("7\n8\n")
    cursor = family.connect(local_infile=True).cursor()
    cursor.execute("SET binlog_format = STATEMENT")
    for number, table in enumerate(["other", "t", "triggering"]):
        cursor.execute(f"LOAD DATA LOCAL INFILE '{tmp_path}/rows' INTO TABLE {table}")
        family.run(f"INSERT INTO t VALUES ({number})")
        server.follows(family, "SELECT * FROM t")
        server.expect(
            "SELECT message IS NULL FROM eddy_catalog.cdc_tables",
            [("t" if table == "other" else "f",)],
        )


def test_a_replica_that_does_not_log_is_not_called_streaming(mysql, server):
    replica = MySql(log_replica_updates="OFF", server_id=2)
    replica.use("shop")
    replica.run("CREATE TABLE t (id INT PRIMARY KEY)")
    server.run(replica.source())
    server.capture("t")
    replica.run(
        f"CHANGE REPLICATION SOURCE TO source_host = '127.0.0.1', source_port = {mysql.port}, source_user = 'root'"
    )
    server.status("t", "stale", "log_replica_updates")
    assert "log_replica_updates" in server.refusal(replica.source("other"))[1]


@pytest.mark.nightly
@pytest.mark.parametrize("is_compressed", [False, True])
def test_the_types_and_events_of_mariadb(mariadb, server, is_compressed):
    own = {
        "123e4567-e89b-12d3-a456-426655440000": "UUID",
        "018f0000-0000-7000-8000-000000000100": "UUID",
        "2001:db8::": "INET6",
        "10.1.0.0": "INET4",
    }
    own |= {'{"b": 1,"a": 2}': "JSON"}
    types = [row for row in VALUES if row[0] != "JSON" and row[2] is not None] + [
        (name, f"'{text}'", text) for text, name in own.items()
    ]
    columns = ", ".join(f"c{at} {name}" for at, (name, _, _) in enumerate(types))
    values = ", ".join(value for _, value, _ in types)
    mariadb.run(
        f"SET GLOBAL log_bin_compress = {is_compressed}, GLOBAL log_bin_compress_min_len = 10"
    )
    mariadb.run(
        f"CREATE TABLE t (id INT PRIMARY KEY, hashed TEXT UNIQUE, {columns})",
        f"INSERT INTO t VALUES (1, 'a', {values})",
    )
    server.run(mariadb.source())
    server.capture("t")
    mariadb.run(
        f"INSERT INTO t VALUES (2, 'b', {values}), (3, 'c', {values})",
        "SET gtid_domain_id = 5",
        "UPDATE t SET id = 4 WHERE id = 2",
    )
    server.restart()
    mariadb.run(
        "FLUSH BINARY LOGS",
        "ALTER TABLE t COMMENT 'a comment'",
        "DELETE FROM t WHERE id = 3",
    )
    server.follows(mariadb, "SELECT id FROM t")
    assert [row[2:] for row in server.rows("SELECT * FROM t")] == [
        tuple(shown for _, _, shown in types)
    ] * 2
    assert server.verified("t") == [] and server.rows(
        "SELECT message FROM eddy_catalog.cdc_tables"
    ) == [(None,)]


def test_an_xa_transaction_that_was_prepared_before_the_snapshot_arrives(
    family, server
):
    family.run(
        "CREATE TABLE t (id INT PRIMARY KEY)",
        "XA START 'c'",
        "INSERT INTO t VALUES (1)",
        "XA END 'c'",
        "XA PREPARE 'c'",
    )
    server.run(family.source())
    server.capture("t")
    family.run(
        "XA COMMIT 'c'",
        r"""ALTER TABLE t ADD x VARCHAR(5) COMMENT "a\"b" DEFAULT 'q'""",
    )
    server.follows(family, "SELECT * FROM t")


def test_events_stop_where_their_columns_are_unknown(family, server):
    family.run("CREATE TABLE t (id INT PRIMARY KEY, a TEXT, b TEXT)")
    server.run(
        family.source(),
        "CREATE TABLE events (*) WITH (events = 'true') FROM shop TABLE 't'",
        "WAIT",
        "FLUSH",
    )
    server.kill()
    family.run(
        "ALTER TABLE t DEFAULT CHARSET utf8mb4",
        "INSERT INTO t VALUES (1, 'a', 'b')",
        "ALTER TABLE t DROP a, ADD c TEXT",
    )
    server.restart()
    server.status("events", "stale", "events are missing")
    server.run("ALTER TABLE events RESNAPSHOT", "WAIT")
    family.run("INSERT INTO t VALUES (2, 'b', 'c')")
    server.expect("SELECT after FROM events", [('{"b": "b", "c": "c", "id": 2}',)])


def test_settings_of_the_server_and_of_its_clients_hide_no_change(server):
    mysql = MySql()
    mysql.use("shop")
    mysql.run(
        "CREATE TABLE t (id INT PRIMARY KEY)",
        "INSERT INTO t VALUES " + ", ".join(f"({n})" for n in range(200)),
        "CREATE TABLE `café` (id INT PRIMARY KEY)",
        "INSERT INTO `café` VALUES (1)",
        "CREATE TABLE docs (k TEXT CHARACTER SET latin1, PRIMARY KEY (k(3000)))",
        "INSERT INTO docs SELECT concat(repeat('x', 2000), 999 - id) FROM t",
        "SET GLOBAL sql_select_limit = 3",
    )
    server.run(
        mysql.source(),
        "CREATE TABLE t (*) FROM shop TABLE 't'",
        "CREATE TABLE cafe (*) FROM shop TABLE 'café'",
        "CREATE TABLE docs (*) WITH (snapshot.batch_size = 20) FROM shop TABLE 'docs'",
        "WAIT",
    )
    counts = "SELECT (SELECT count(*) FROM t), (SELECT count(*) FROM cafe), count(*) FROM docs"
    server.expect(counts, [("200", "1", "200")])
    mysql.run("--\tit's\nTRUNCATE t")
    server.expect(counts, [("0", "1", "200")])


def test_events_go_on_after_an_online_schema_change(family, server):
    family.run("CREATE TABLE t (id INT PRIMARY KEY)", "CREATE TABLE busy (id INT)")
    server.run(
        family.source(),
        "CREATE TABLE events (*) WITH (events = 'true') FROM shop TABLE 't'",
        "WAIT",
        "FLUSH",
    )
    server.kill()
    family.run(
        "INSERT INTO t VALUES (1)",
        "CREATE TABLE _t_new LIKE t",
        "ALTER TABLE _t_new ADD note TEXT",
        "INSERT INTO _t_new (id) SELECT id FROM t",
        "RENAME TABLE t TO _t_old, _t_new TO t",
        "DROP TABLE _t_old",
        "INSERT INTO t VALUES (2, 'a')",
        "FLUSH BINARY LOGS",
        *["INSERT INTO busy VALUES (1)"] * 500,
    )
    server.restart()
    server.expect(
        "SELECT after FROM events ORDER BY after ->> 'id'",
        [('{"id": 1}',), ('{"id": 2, "note": "a"}',)],
    )
    server.status("events", "streaming")
