-- Purchases come from Kafka; what a model wants to know of a customer is always there.
CREATE SOURCE purchases (customer BIGINT, amount NUMERIC(10, 2), category VARCHAR, at TIMESTAMPTZ)
WITH (connector = 'kafka', topic = 'purchases', properties.bootstrap.server = '{{kafka}}')
FORMAT PLAIN ENCODE JSON;

CREATE MATERIALIZED VIEW customer_features AS
SELECT
  customer,
  count(*) AS purchases,
  sum(amount) AS spent,
  avg(amount)::double precision AS average_amount,
  count(DISTINCT category) AS categories,
  max(at) AS last_purchase
FROM purchases
GROUP BY customer;

-- A purchase leaves these features an hour after its time, whether or not another one comes.
CREATE MATERIALIZED VIEW last_hour AS
SELECT customer, count(*) AS purchases, sum(amount) AS spent
FROM purchases
WHERE at > now() - INTERVAL '1 hour'
GROUP BY customer;
