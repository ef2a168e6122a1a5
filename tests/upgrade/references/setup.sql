CREATE SCHEMA app;
CREATE SEQUENCE s;
CREATE FUNCTION f(x int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT x + 1';
CREATE DOMAIN code AS text DEFAULT 'D-' || nextval('s') CHECK (f(length(VALUE)) > 1);
CREATE TABLE app.t (id serial PRIMARY KEY, a text DEFAULT 'A-' || nextval('s'), b int GENERATED ALWAYS AS (f(d::int)) STORED, c code, d numeric, CHECK (f(id) > 0));
CREATE UNIQUE INDEX doubled ON app.t ((d * 2.5));
CREATE MATERIALIZED VIEW totals AS SELECT count(*), sum(d * 1.5) FROM app.t;
INSERT INTO app.t (d) VALUES (1.0);
