CREATE TABLE t (k numeric PRIMARY KEY, wide decimal(65,30), d numeric(5,1), j json, at timetz, r numrange, i interval UNIQUE);
CREATE TABLE flat (k jsonb PRIMARY KEY, short numeric, long numeric);
CREATE MATERIALIZED VIEW totals AS SELECT sum(k) AS k, sum(d) AS d, avg(wide * 2), max(at) FROM t;
INSERT INTO t VALUES (1.50, 1, 1, '{"b": 0,  "b": 1}', '10:00+02', '[1.0,)', '24:00'), (-1e-20, 2, 'NaN', '1', '09:00-01:30', 'empty', '1 mon'), ('inf', 3, 2, NULL, NULL, NULL, NULL);
INSERT INTO flat VALUES ('[1.0]', 19.90, -12345678901234567890123456789012345678901234567890.10);
FLUSH;
VACUUM FULL;
