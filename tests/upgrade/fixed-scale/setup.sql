CREATE TABLE t (k numeric PRIMARY KEY, n numeric, d numeric(9,2), b bigint, j json, i interval, at timestamp DEFAULT '2024-01-01', CHECK (n * 2 < 100));
CREATE INDEX ON t (n);
CREATE FUNCTION field(j json, n numeric) RETURNS numeric LANGUAGE SQL AS $$ SELECT (j ->> 'a')::numeric * n $$;
CREATE VIEW plain AS SELECT k, n * d AS product, j -> 'a' AS a FROM t;
CREATE MATERIALIZED VIEW computed AS SELECT k, n * d AS product, n / 3 AS third, d / 7 AS seventh, sqrt(n), round(n, 1), extract(epoch FROM at), json_build_object('n', n, 'j', j) FROM t;
CREATE MATERIALIZED VIEW totals AS SELECT i, sum(n) AS n, sum(d) AS d, sum(b) AS b, avg(n) AS mean_n, avg(d) AS mean_d, avg(b) AS mean_b, max(n), stddev(d), json_agg(j ORDER BY k) FROM t GROUP BY i;
CREATE MATERIALIZED VIEW pairs AS SELECT a.k, b.k AS other, sum(a.n) OVER (ORDER BY a.k, b.k) FROM t a JOIN t b ON a.n = b.d;
INSERT INTO t VALUES (1.0, 1.50, 1.5, 1, '{"b": 0,  "a": 1}', '1 day'), (2.5, 2, 1.5, 2, '{"a": 2}', '1 day'), (3, 7, 2, 4, '[]', '1 day');
FLUSH;
