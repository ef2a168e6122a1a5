UPDATE customers SET name = 'c' WHERE id = 2
INSERT INTO customers VALUES (0, 'a')
DELETE FROM orders WHERE id > 168 OR id < 9
FLUSH
SELECT * FROM joined ORDER BY 1
SELECT * FROM spread ORDER BY 1
SELECT * FROM windows ORDER BY 1
