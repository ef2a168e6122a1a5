MODEL (
  name shop.orders,
  description 'One row per order',
  kind INCREMENTAL_BY_TIME_RANGE (time_column placed_at, forward_only true),
  audits (not_null(columns := (id)), unique_values(columns := (id)))
);

SELECT
  id::INT,
  customer::VARCHAR(40),
  price::DECIMAL(10, 2), -- Includes tax
  placed_at::TIMESTAMP(3),
  md5(customer)::UUID AS token,
  json_build_object('price', price, 'id', id)::JSON AS raw,
  jsonb_build_object('price', price)::JSONB AS details,
  ARRAY[customer]::TEXT[] AS tags
FROM shop.raw_orders
WHERE placed_at BETWEEN @start_ts AND @end_ts
