-- The database had orders (id, shop, total) with the rows (1, 'a', 1.50) and (2, 'b', 2), and got (3, 'a', 4) before the pause.
CREATE SOURCE shop WITH (connector = 'postgres-cdc', hostname = '127.0.0.1', port = '4599', username = 'root', database.name = 'postgres');
CREATE TABLE orders (*) FROM shop TABLE 'public.orders';
CREATE MATERIALIZED VIEW totals AS SELECT shop, sum(total) FROM orders GROUP BY shop;
WAIT;
ALTER SOURCE shop PAUSE;
