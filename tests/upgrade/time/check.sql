INSERT INTO taps VALUES (1, 100, '2020-01-01 00:01:04'), (1, 4, '2020-01-01 00:01:20'), (1, 8, '2020-01-01 00:05')
SELECT kind, row FROM eddy_catalog.errors
SELECT * FROM minutes ORDER BY 1
SELECT * FROM sessions ORDER BY 1
SELECT * FROM dear ORDER BY 1
SELECT * FROM coming
SELECT * FROM named
DELETE FROM fares WHERE k <> 2
SELECT * FROM priced ORDER BY 1
SELECT (SELECT count(*) FROM named), (SELECT count(*) FROM coming), (SELECT count(*) FROM dear)
