-- Release cabf067 ran this, and was stopped three seconds later. The idle inputs of `daily` and `exact` then had microseconds as their watermarks.
CREATE TABLE a (n INT, ts TIMESTAMP, WATERMARK FOR ts AS ts - INTERVAL '1 hour') APPEND ONLY WITH (watermark.idle_timeout = '1 second');
CREATE TABLE b (n INT, ts TIMESTAMP, WATERMARK FOR ts AS ts - INTERVAL '1 hour') APPEND ONLY WITH (watermark.idle_timeout = '1 second');
CREATE TABLE days (d DATE, WATERMARK FOR d AS d) APPEND ONLY WITH (watermark.idle_timeout = '1 second');
CREATE TABLE seconds (s BIGINT, WATERMARK FOR s AS s) APPEND ONLY WITH (watermark.idle_timeout = '1 second');
CREATE TABLE stamped (n INT, at TIMESTAMPTZ AS proctime(), WATERMARK FOR at AS at) APPEND ONLY;
CREATE MATERIALIZED VIEW near AS SELECT a.ts FROM a JOIN b ON a.n = b.n AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '1 minute';
CREATE MATERIALIZED VIEW daily AS SELECT a.ts FROM a JOIN days ON a.ts::date = days.d;
CREATE MATERIALIZED VIEW exact AS SELECT a.ts FROM a JOIN seconds ON a.ts = to_timestamp(s)::timestamp;
INSERT INTO a VALUES (0, '1970-01-11');
