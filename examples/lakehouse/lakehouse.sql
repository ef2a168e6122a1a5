-- From PostgreSQL to Iceberg. Run it with psql; README.md has the variables.

CREATE SCHEMA lakehouse;

CREATE SOURCE lakehouse.shop WITH (
    connector = 'postgres-cdc', hostname = :'host', port = :'port',
    username = :'user', password = :'password', database.name = 'shop'
);
CREATE TABLE lakehouse.orders (*) FROM lakehouse.shop TABLE 'public.orders';
CREATE TABLE lakehouse.order_lines (*) FROM lakehouse.shop TABLE 'public.order_lines';
WAIT;

-- A copy of a table, which follows its new columns.
CREATE SINK lakehouse.orders_to_lake FROM lakehouse.orders WITH (
    connector = 'iceberg', warehouse.path = :'warehouse', table.name = 'shop.orders', primary_key = 'id',
    create_table_if_not_exists = 'true', auto.schema.change = 'true', commit_checkpoint_interval = 2
);

-- A join and an aggregate, which the lake's readers need not compute.
CREATE SINK lakehouse.revenue_to_lake AS
SELECT o.status, sum(l.quantity * l.price)::numeric(14, 2) AS revenue
FROM lakehouse.orders o JOIN lakehouse.order_lines l ON l.order_id = o.id
GROUP BY o.status
WITH (
    connector = 'iceberg', warehouse.path = :'warehouse', table.name = 'shop.revenue', primary_key = 'status',
    create_table_if_not_exists = 'true', commit_checkpoint_interval = 2
);
