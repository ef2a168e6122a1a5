DELETE FROM items WHERE id = 51
INSERT INTO items VALUES (0, 'text 1', '[50.5,1]')
SELECT id FROM items ORDER BY v <-> '[50,1]' LIMIT 4
SELECT * FROM centres ORDER BY 1
SELECT body, count(*), count(valid_from), count(valid_to) FROM versions GROUP BY 1 ORDER BY 1
SELECT v, count(*) FROM embedded GROUP BY 1
