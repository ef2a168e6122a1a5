CREATE TABLE t (id int PRIMARY KEY, a varchar, b json, c char(2)[], d time(6), e timestamp(6), f timestamptz(6), g interval(6));
INSERT INTO t VALUES (1, 'a', '[1]');
CREATE MATERIALIZED VIEW m AS SELECT a::varchar(3), b FROM t;
