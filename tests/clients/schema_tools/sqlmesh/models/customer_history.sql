MODEL (name shop.customer_history, kind SCD_TYPE_2_BY_TIME (unique_key customer));

SELECT customer, updated_at FROM shop.customers
