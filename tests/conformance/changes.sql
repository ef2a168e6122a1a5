INSERT INTO dept VALUES (5, 'lab', 'Riga', 'L');
INSERT INTO emp VALUES (7, 'pine', 3, 2, 777.77, '2020-03-05', '{c,sql}', true), (8, 'yew', 1, 7, 50.00, '2024-02-29', '{go}', false);
INSERT INTO ev VALUES (8, 2, 'put', 4, 3.5, 4, '2024-03-30 23:20', '2024-06-01 00:00Z', '08:10', '2 hours', '{"a": 2, "l": [8, 1]}', '{9,8}', '\x10', NULL);
INSERT INTO bag VALUES (2, 'y'), (3, 'x');

UPDATE dept SET city = 'Graz' WHERE id IN (1, 3);
UPDATE emp SET dept = 4, pay = pay + 11, skills = '{ada,sql}' WHERE id IN (2, 4);
UPDATE ev SET n = n + 1, emp = 4, x = x * 2, ts = ts + interval '25 minutes', took = took * 2, nums = '{2,2,5}' WHERE id IN (2, 6);

DELETE FROM dept WHERE id = 2;
DELETE FROM emp WHERE id IN (3, 8);
DELETE FROM ev WHERE id IN (1, 7);
DELETE FROM bag WHERE a = 1 OR b IS NULL;

INSERT INTO box_log VALUES (6, 'mid', '{mid,high}', '(Riga,1,mid)', '192.168.1.9/24', '192.168.0.0/16', '2024-03-01 00:00:00.5');
UPDATE box_log SET risk = 'high', site.floor = 7, ip = ip + 1 WHERE id = 2;
DELETE FROM box_log WHERE id = 1;
