CREATE TABLE t (id int PRIMARY KEY, body text, d tsvector, q tsquery, doc jsonb, tags numeric[]);
INSERT INTO t VALUES (1, 'The fat cats', 'a:1A,3 b', '!a:*B <2> (b | c)', '{"a": [1.0, {"b": "c"}]}', '{1.50}'), (2, 'Generously added universes', 'c', 'c', '["a"]', '{2}');
CREATE INDEX ON t USING gin (to_tsvector('english', body), doc, tags);
CREATE MATERIALIZED VIEW v AS SELECT id, to_tsvector('english', body) AS words FROM t;
VACUUM FULL;
