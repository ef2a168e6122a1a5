CREATE TABLE items (id int PRIMARY KEY, body text, v vector(2));
INSERT INTO items SELECT n, 'text ' || n % 3, ARRAY[n, n % 7] FROM generate_series(1, 200) n;
CREATE INDEX ON items USING hnsw (v vector_l2_ops);
CREATE MATERIALIZED VIEW centres AS SELECT body, avg(v) FROM items GROUP BY body;
CREATE MATERIALIZED VIEW versions AS SELECT * FROM history(centres);
-- The endpoint gave [length of the text, 1], and is gone since.
CREATE MATERIALIZED VIEW embedded AS SELECT id, openai_embedding('{"api_base": "http://127.0.0.1:11471", "model": "lengths"}', body) AS v FROM items;
DELETE FROM items WHERE id = 50;
SELECT pg_sleep(1);
FLUSH;
