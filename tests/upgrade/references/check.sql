CREATE SEQUENCE app.s START 700
ALTER SEQUENCE s RENAME TO counter
CREATE SEQUENCE s START 500
INSERT INTO app.t (d) VALUES (2.0)
INSERT INTO app.t (a, c, d) VALUES ('x', 'y', 2.0) ON CONFLICT ((d * 2.5)) DO NOTHING
DROP SEQUENCE s, app.s
SELECT * FROM app.t ORDER BY id
SELECT * FROM totals
SELECT count(*) FROM pg_depend WHERE classid = 'pg_type'::regclass AND refclassid = 'pg_class'::regclass AND refobjid = 'counter'::regclass
