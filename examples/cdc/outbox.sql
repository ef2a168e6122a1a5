-- The shop's outbox into Kafka. Run it after shop.sql.

CREATE TABLE outbox_events (*) WITH (events = 'true', retention_seconds = 604800) FROM shop TABLE 'public.outbox';

CREATE SINK outbox AS
SELECT after ->> 'order_id' AS order_id, event_id, commit_time, after -> 'message' AS message
FROM outbox_events
WHERE operation = 'insert'
WITH (
    connector = 'kafka', properties.bootstrap.server = :'brokers', topic = 'orders', topic.create = 'true', primary_key = 'order_id'
) FORMAT PLAIN ENCODE JSON;
