MODEL (
  name shop.raw_orders,
  kind SEED (path '../seeds/orders.csv'),
  columns (id INT, customer VARCHAR(40), price DECIMAL(10, 2), placed_at TIMESTAMP(3))
);
