SELECT d, q, d @@ q FROM t ORDER BY id;
SELECT id FROM t WHERE to_tsvector('english', body) @@ 'cat';
SELECT id FROM t WHERE doc @> '{"a": [1, {"b": "c"}]}' AND tags @> '{1.5}';
SELECT id FROM t WHERE doc ? 'a' ORDER BY id;
SELECT id, words FROM v ORDER BY id;
UPDATE t SET body = 'cats' WHERE id = 2;
SELECT count(*) FROM t WHERE to_tsvector('english', body) @@ 'cat';
SELECT count(*) FROM t WHERE to_tsvector('english', body) @@ 'ad | univers | generous';
SELECT id, words FROM v ORDER BY id;
