-- Release cabf067 kept one set of database privileges and default privileges, and ignored the options of views.
CREATE USER ann;
CREATE DATABASE app;
GRANT CREATE ON DATABASE app TO ann;
GRANT CREATE ON DATABASE dev TO ann;
REVOKE TEMPORARY ON DATABASE app FROM PUBLIC;
CREATE TABLE staff (id int PRIMARY KEY, salary text);
INSERT INTO staff VALUES (1, '10'), (2, 'hidden');
CREATE VIEW first_staff WITH (security_barrier = true) AS SELECT * FROM staff WHERE id::text = '1';
GRANT SELECT ON first_staff TO ann;
CREATE SUBSCRIPTION changes FROM staff WITH (retention = '100 years');
DECLARE reader SUBSCRIPTION CURSOR FOR changes SINCE last;
INSERT INTO staff VALUES (3, '30'), (4, '40');
FETCH 1 FROM reader WITH (timeout = '5s');
CLOSE reader;
CREATE TABLE stamped (n int, at timestamptz AS proctime(), WATERMARK FOR at AS at) APPEND ONLY;
INSERT INTO stamped (n) VALUES (1);
\connect app
ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO ann;
