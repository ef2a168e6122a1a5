-- The database had orders (id, shop, price) with the rows (1, 'a', 1.50) and (2, 'b', NaN).
-- Before the pause, price was renamed to total, and (3, 'a', 4) was inserted.
CREATE SOURCE shop WITH (connector = 'postgres-cdc', hostname = '127.0.0.1', port = '4599', username = 'root', database.name = 'postgres');
CREATE TABLE orders (*) FROM shop TABLE 'orders';
CREATE TABLE events (*) WITH (events = 'true') FROM shop TABLE 'orders';
CREATE MATERIALIZED VIEW totals AS SELECT shop, sum(price) FROM orders GROUP BY shop;
WAIT;
ALTER SOURCE shop PAUSE;
