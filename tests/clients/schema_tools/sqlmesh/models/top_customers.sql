MODEL (name shop.top_customers, kind VIEW);

SELECT customer, total FROM shop.revenue WHERE total > 10
