INSERT INTO parents VALUES (1, 'kept', 1), (3, 'c', 3)
INSERT INTO children VALUES (3, 'x', 0), (3, 'z', 7) ON CONFLICT DO NOTHING
DELETE FROM parents WHERE mail = 'b'
SELECT * FROM parents ORDER BY 1
SELECT * FROM children ORDER BY 1
SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint ORDER BY 1
SELECT datname FROM pg_database UNION ALL SELECT matviewname FROM pg_matviews ORDER BY 1
