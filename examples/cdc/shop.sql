-- A shop database in, totals out to another PostgreSQL. Run it with psql; README.md has the variables.

CREATE SOURCE shop WITH (
    connector = 'postgres-cdc', hostname = :'shop_host', port = :'shop_port',
    username = :'user', password = :'password', database.name = 'shop'
);

CREATE TABLE customers (*) FROM shop TABLE 'public.customers';
CREATE TABLE orders (*) FROM shop TABLE 'public.orders';
CREATE TABLE order_lines (*) FROM shop TABLE 'public.order_lines';
WAIT;

-- An order and its lines are one transaction in the shop, so they enter the totals together.
CREATE MATERIALIZED VIEW totals AS
SELECT c.country, count(DISTINCT o.id) AS orders, sum(l.quantity * l.price) AS revenue
FROM customers c
JOIN orders o ON o.customer_id = c.id
JOIN order_lines l ON l.order_id = o.id
WHERE o.status <> 'cancelled'
GROUP BY c.country;

CREATE SINK reporting FROM totals WITH (
    connector = 'postgres', host = :'reporting_host', port = :'reporting_port',
    user = :'user', password = :'password', database = 'reporting',
    table = 'totals', type = 'upsert', primary_key = 'country', create_table_if_not_exists = 'true'
);
