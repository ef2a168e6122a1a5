CREATE TABLE by_prefix (a int, b int, PRIMARY KEY (a, b));
CREATE TABLE by_key (a int, b int, PRIMARY KEY (a, b)) DISTRIBUTED BY (a, b);
INSERT INTO by_prefix SELECT n / 4000, n FROM generate_series(1, 8000) n;
INSERT INTO by_key SELECT 1, n FROM generate_series(1, 10) n;
CREATE MATERIALIZED VIEW v AS SELECT a, count(*) FROM by_prefix GROUP BY a;
VACUUM FULL;
