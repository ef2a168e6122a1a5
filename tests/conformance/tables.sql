CREATE TABLE dept (id int PRIMARY KEY, name text, city varchar(10), code char(4));
CREATE TABLE emp (id int PRIMARY KEY, name text, dept int, boss int, pay numeric(8,2), hired date, skills text[], active boolean DEFAULT true);
CREATE TABLE ev (id bigint PRIMARY KEY, emp int, kind text, n smallint, x float8, r real, ts timestamp, tz timestamptz, tod time, took interval, doc jsonb, nums int[], raw bytea, uid uuid);
CREATE TABLE bag (a int, b text);
CREATE TABLE vacant (a int, b text);
INSERT INTO dept VALUES (1, 'ops', 'Bern', 'O'), (2, 'dev', 'Riga', 'DV'), (3, 'law', NULL, 'LAWS'), (4, 'art', 'Bern', NULL);
INSERT INTO emp VALUES
  (1, 'ash', 1, NULL, 900.50, '2019-01-31', '{sql,rust}', true), (2, 'birch', 1, 1, 400.00, '2020-02-29', '{sql}', true),
  (3, 'cedar', 2, 1, 400.00, '2020-03-02', '{}', false), (4, 'Elm', 2, 3, 650.25, '2022-12-31', NULL, true),
  (5, 'fir', 2, 3, NULL, NULL, '{go,NULL,sql}', NULL), (6, 'oak', NULL, 4, 120.10, '2023-01-01', '{rust}', false);
INSERT INTO ev VALUES
  (1, 1, 'get', 1, 1.5, 0.5, '2024-03-30 23:00', '2024-03-30 23:30Z', '08:00', '36 hours', '{"a": 1, "l": [1, 2, 3], "o": {"k": "v"}}', '{3,1,2}', '\x01', '00000000-0000-0000-0000-000000000002'),
  (2, 1, 'put', 2, -2.25, 1.25, '2024-03-30 23:40', '2024-03-31 01:30Z', '08:20', '45 days', '{"a": 20, "l": []}', '{1}', '\x02ff', '00000000-0000-0000-0000-000000000001'),
  (3, 1, 'get', 2, NULL, NULL, '2024-03-31 00:30', '2024-10-27 00:30Z', '23:50', '1 mon', '{"a": null, "l": [{"p": 5}, {"p": 7}]}', '{}', NULL, NULL),
  (4, 2, 'get', 5, 100, 8, '2024-04-02 12:00', '2024-10-27 01:30Z', '00:05', '10 minutes', NULL, NULL, '', '00000000-0000-0000-0000-000000000001'),
  (5, 3, NULL, NULL, 0.125, -1, NULL, NULL, NULL, NULL, '{"l": [4], "s": "text"}', '{1,NULL}', '\x00', NULL),
  (6, 3, 'put', 3, 7, 2, '2024-04-02 12:00', '2024-12-31 23:59:59Z', '12:00', '-1 day', '{"a": 3.5, "l": [2, 2]}', '{1,2}', '\x01', 'ffffffff-0000-0000-0000-000000000000'),
  (7, NULL, 'del', 9, 7, 2, '2025-01-01 00:00', '2025-01-01 00:00Z', '12:00', '10 minutes', '{"l": [9]}', '{1,2}', '\x7f', NULL);
INSERT INTO bag VALUES (1, 'x'), (1, 'x'), (2, 'y'), (2, NULL), (NULL, 'z'), (NULL, NULL);
CREATE TYPE level AS ENUM ('low', 'mid', 'high');
CREATE TYPE site AS (city varchar(6), floor int, risk level);
CREATE TABLE box_log (id int PRIMARY KEY, risk level DEFAULT 'mid', seen level[], site site, ip inet, net cidr, at timestamp(0));
INSERT INTO box_log VALUES (1, 'high', '{high,low}', ROW('Bern', 2, 'high'), '10.1.2.3', '10.1.0.0/16', '2024-01-01 10:00:00.6'), (2, 'low', '{low}', '(Bern,2,low)', '10.1.2.3/8', '10/8', '2024-01-01 10:00:00.4'), (3, 'mid', '{}', ('A b', NULL, NULL), '2001:db8::1/64', '2001:db8::/32', NULL), (4, NULL, NULL, NULL, NULL, NULL, NULL), (5, 'low', '{mid,NULL}', '(,,)', '9.255.0.1', '192.168.1', '2024-02-01');
