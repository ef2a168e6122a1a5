CREATE TYPE level AS ENUM ('low', 'high');
CREATE TYPE site AS (city VARCHAR(6), risk level);
CREATE TABLE log (ip INET PRIMARY KEY, net CIDR, risk level, site site, tags MAP(TEXT, INT), at TIMESTAMPTZ(0));
ALTER TYPE level ADD VALUE 'mid' BEFORE 'high';
SET timezone = 'Asia/Tokyo';
CREATE MATERIALIZED VIEW daily AS SELECT at::date AS day, max(risk) AS risk, sum(tags['n']) AS n FROM log GROUP BY 1;
INSERT INTO log VALUES ('10.0.0.1', '10/8', 'low', '(Bern,mid)', MAP {'n': 1, 'a': 2}, '2024-01-02 05:00'), ('::1', NULL, 'mid', NULL, NULL, '2024-01-02 12:00');
FLUSH;
