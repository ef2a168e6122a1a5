SELECT format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid IN ('t'::regclass, 'm'::regclass) ORDER BY attrelid, attnum
SELECT * FROM m
