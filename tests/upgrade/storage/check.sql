SELECT count(*), sum(v) FROM t;
INSERT INTO t VALUES (0, 0, '');
VACUUM FULL;
SELECT count(*) FROM t WHERE padding = md5(k::text) || md5(k || 'x');
SELECT sum(count) FROM totals;
