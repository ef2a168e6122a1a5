MODEL (name shop.revenue, kind FULL);

SELECT customer, sum(price) AS total, count(*) AS orders FROM shop.orders GROUP BY customer
