MODEL (name shop.customers, kind INCREMENTAL_BY_UNIQUE_KEY (unique_key customer));

SELECT customer, max(placed_at) AS updated_at FROM shop.raw_orders GROUP BY customer
