INSERT INTO new.t VALUES (1, 9, NULL, NULL), (2, DEFAULT, '2:30', '{b}'), (3, 1, NULL, NULL);
INSERT INTO child VALUES (7);
SELECT *, pg_typeof(n) FROM new.t ORDER BY k;
SELECT * FROM v ORDER BY k;
