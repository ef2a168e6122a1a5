REVOKE CREATE ON DATABASE dev FROM ann
SELECT datname, has_database_privilege('ann', oid, 'CREATE') FROM pg_database ORDER BY 1
SELECT has_database_privilege('ann', 'app', 'TEMPORARY')
INSERT INTO stamped (n) VALUES (2)
SELECT sum(n) FROM stamped
SET ROLE ann
SELECT id FROM first_staff WHERE salary::int > 0
RESET ROLE
