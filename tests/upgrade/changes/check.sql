SELECT sum(v) FROM plain;
SELECT sum(v) FROM m;
ALTER MATERIALIZED VIEW m SET backfill_rate_limit = DEFAULT;
WAIT;
SELECT v FROM versions WHERE k = 1 ORDER BY v;
VACUUM FULL;
SELECT sum(d) FROM t;
