CREATE SCHEMA old;
CREATE DOMAIN old.size AS int DEFAULT 3 NOT NULL CHECK (VALUE > 0);
CREATE TABLE old.t (k int PRIMARY KEY, n old.size, took interval hour, codes char(2)[]) APPEND ONLY;
CREATE TABLE child (k int REFERENCES old.t);
CREATE MATERIALIZED VIEW v AS SELECT k, (n - 2)::old.size AS n, codes::text FROM old.t;
INSERT INTO old.t VALUES (1, 5, '1:30', '{a}');
ALTER TABLE child DISABLE TRIGGER ALL;
ALTER SCHEMA old RENAME TO new;
FLUSH;
