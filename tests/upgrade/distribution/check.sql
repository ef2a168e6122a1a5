DELETE FROM by_prefix WHERE b BETWEEN 3990 AND 4009;
SELECT * FROM v ORDER BY a;
ALTER TABLE by_key ALTER b TYPE bigint;
SELECT sum(b) FROM by_key WHERE a = 1;
SELECT name, distribution FROM eddy_catalog.state_tables WHERE name IN ('by_key', 'by_prefix') ORDER BY 1;
