CREATE TABLE t (k int PRIMARY KEY, v int, padding text);
INSERT INTO t SELECT k, k % 10, md5(k::text) || md5(k || 'x') FROM generate_series(1, 400) k;
CREATE MATERIALIZED VIEW totals AS SELECT v, count(*) FROM t GROUP BY v;
VACUUM FULL;
DELETE FROM t WHERE v = 0;
