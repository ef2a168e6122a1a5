-- The variables: `model` is the options of a chat endpoint with a budget of two requests in 80 years, and `now` the time in milliseconds.
CREATE TABLE t (id int PRIMARY KEY, k int, body text, h halfvec(2), v vector(2));
INSERT INTO t VALUES (1, 1, 'a', '[0.1,2]', '[1,0]'), (2, 1, 'b', '[3,4]', '[0,1]');
CREATE INDEX ON t USING hnsw (h halfvec_l2_ops);
CREATE INDEX ON t USING hnsw ((v::halfvec(2)) halfvec_cosine_ops);
CREATE MATERIALIZED VIEW mean AS SELECT avg(h) FROM t;
CREATE MATERIALIZED VIEW answered AS SELECT id, openai_chat(:'model', body) AS answer FROM t;

CREATE FUNCTION chance(x int) RETURNS float8 LANGUAGE javascript AS 'return Math.random()';
CREATE MATERIALIZED VIEW chances AS SELECT chance(k), count(*) FROM t GROUP BY 1;
CREATE AGGREGATE total(x int) RETURNS bigint LANGUAGE javascript AS $$
  export function create_state() { return { sum: 0n, seen: new Set() } }
  export function accumulate(s, x) { return { sum: s.sum + BigInt(x), seen: s.seen.add(x) } }
  export function retract(s, x) { return { sum: s.sum - BigInt(x), seen: s.seen } }
  export function finish(s) { return s.sum * 10n + BigInt(s.seen.size) }
$$;
CREATE MATERIALIZED VIEW totals AS SELECT k, total(id) FROM t GROUP BY k;
SET check_function_bodies = off;
CREATE FUNCTION snake(x int) RETURNS TABLE (a int, b text) STABLE LANGUAGE python AS 'def snake(x): yield x, "b"' WITH (timeout = '3s');
CREATE FUNCTION remote(int) RETURNS int IMMUTABLE AS other USING LINK 'http://functions.invalid:8815';

-- It loops for two minutes from now, so the directory has a backlog.
SELECT format('while (Math.abs(Date.now() - %s) < 120000); return x + 1', :now) AS body \gset
CREATE FUNCTION stalled(x int) RETURNS int LANGUAGE javascript AS :'body' WITH (timeout = '1 hour');
CREATE TABLE u (x int PRIMARY KEY);
CREATE MATERIALIZED VIEW late AS SELECT x, stalled(x) FROM u;
INSERT INTO u VALUES (1), (2);
DELETE FROM u WHERE x = 1;
