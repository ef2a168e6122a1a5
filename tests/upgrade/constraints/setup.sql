-- The server was killed in the last transaction.
CREATE TABLE parents (id int, mail text UNIQUE, n int CHECK (n > 0), CONSTRAINT named PRIMARY KEY (id)) ON CONFLICT DO NOTHING;
CREATE TABLE children (parent int REFERENCES parents ON DELETE CASCADE DEFERRABLE, name text);
CREATE UNIQUE INDEX one_name ON children (lower(name) DESC) WHERE parent > 0;
INSERT INTO parents VALUES (1, 'a', 1), (2, 'b', 2);
BEGIN; ALTER TABLE children ADD age int; INSERT INTO children VALUES (1, 'X', 5), (2, 'Y', 6); COMMIT;
CREATE DATABASE other;
BEGIN; ALTER TABLE parents ADD lost int; CREATE MATERIALIZED VIEW unnamed AS SELECT lost FROM parents;
