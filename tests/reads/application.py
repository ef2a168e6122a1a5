"""The schema and the queries of a small application, for tests and benchmarks. In a
query, `:n` is a user's number and `:m` a minute.
"""

TABLES = """
CREATE TABLE plans (id int PRIMARY KEY, name text, price numeric(8, 2));
CREATE TABLE users (id text PRIMARY KEY, email text, plan int, team int);
CREATE TABLE events (user_id text, at timestamptz, kind text, amount int, PRIMARY KEY (user_id, at));
CREATE TABLE orders (id bigint PRIMARY KEY, user_id text, status text, placed date, total numeric(10, 2));
CREATE TABLE items (order_id bigint, line int, sku text, quantity int, PRIMARY KEY (order_id, line));
INSERT INTO plans SELECT n, 'plan ' || n, n * 4.5 FROM generate_series(0, 9) n;
INSERT INTO users SELECT 'u' || n, 'User' || n || '@example.com', nullif(n % 12, 3), n / 10 FROM generate_series(0, {users} - 1) n;
INSERT INTO events
    SELECT 'u' || n % {users}, timestamptz '2024-01-01 UTC' + n * interval '1 second', 'k' || n % 7, nullif(n % 1009, 5)
    FROM generate_series(0, {users} * 100 - 1) n;
INSERT INTO orders
    SELECT n, 'u' || n * 7 % {users}, CASE n % 13 WHEN 0 THEN 'open' ELSE 'done' END, date '2024-01-01' + n % 331, n % 977 * 1.25
    FROM generate_series(0, {users} * 10 - 1) n;
INSERT INTO items SELECT n / 4, n % 4, 's' || n % 101, n % 5 FROM generate_series(0, {users} * 40 - 1) n WHERE n % 23 > 4;
CREATE INDEX ON events (at);
CREATE INDEX ON users (team);
CREATE UNIQUE INDEX ON users (lower(email));
CREATE INDEX ON orders (user_id, placed);
CREATE INDEX open_orders ON orders (placed) WHERE status = 'open';
CREATE VIEW spending AS SELECT user_id, count(*) AS orders, sum(total) AS total FROM orders GROUP BY user_id;
CREATE MATERIALIZED VIEW by_kind AS SELECT user_id, kind, count(*) AS n FROM events GROUP BY user_id, kind
"""
USER = "'u' || :n"
MINUTE = "timestamptz '2024-01-01 UTC' + :m * interval '1 minute'"
QUERIES = {
    "one text key": f"SELECT email, plan FROM users WHERE id = {USER}",
    "latest 20 events": f"SELECT at, kind, amount FROM events WHERE user_id = {USER} ORDER BY at DESC LIMIT 20",
    "events, grouped": f"SELECT kind, sum(amount) FROM events WHERE user_id = {USER} GROUP BY kind ORDER BY kind",
    "five minutes, by minute": f"""SELECT date_trunc('minute', at), count(*), sum(amount) FROM events
        WHERE at >= {MINUTE} AND at < {MINUTE} + interval '5 minutes' GROUP BY 1 ORDER BY 1""",
    "correlated max": f"SELECT email, (SELECT max(at) FROM events WHERE user_id = u.id) FROM users u WHERE id = {USER}",
    "keyset page": "SELECT id, total FROM orders WHERE id > :n ORDER BY id LIMIT 20",
    "keyset page by two columns": "SELECT * FROM items WHERE (order_id, line) > (:n, 1) ORDER BY order_id, line LIMIT 20",
    "expression index": "SELECT id, team FROM users WHERE lower(email) = 'user' || :n || '@example.com'",
    "partial index": """SELECT id, total FROM orders WHERE status = 'open' AND placed >= date '2024-01-01' + :n % 300
        ORDER BY placed, id LIMIT 10""",
    "prefix of a materialized view": f"SELECT kind, n FROM by_kind WHERE user_id = {USER} ORDER BY kind",
    "grouped view": f"SELECT email, orders, total FROM users u LEFT JOIN spending s ON s.user_id = u.id WHERE u.id = {USER}",
    "join and aggregate": f"""SELECT o.id, count(sku), sum(quantity) FROM orders o LEFT JOIN items i ON i.order_id = o.id
        WHERE user_id = {USER} GROUP BY o.id ORDER BY o.id""",
    "LATERAL": """SELECT u.id, e.* FROM users u,
        LATERAL (SELECT at, kind FROM events WHERE user_id = u.id ORDER BY at DESC LIMIT 3) e WHERE team = :n / 10 ORDER BY 1, 2""",
    "EXISTS": """SELECT id FROM users u WHERE team = :n / 10
        AND EXISTS (SELECT 1 FROM orders WHERE user_id = u.id AND status = 'open') ORDER BY id""",
    "IN with a subquery": f"SELECT count(DISTINCT sku) FROM items WHERE order_id IN (SELECT id FROM orders WHERE user_id = {USER})",
    "window": f"SELECT id, sum(total) OVER (ORDER BY placed, id) FROM orders WHERE user_id = {USER} ORDER BY id",
    "DISTINCT ON": f"SELECT DISTINCT ON (kind) kind, at, amount FROM events WHERE user_id = {USER} ORDER BY kind, at DESC",
    "now()": f"SELECT count(*) FROM events WHERE user_id = {USER} AND at > now() - interval '50 years'",
    "nested JSON": """SELECT id, (SELECT jsonb_agg(jsonb_build_object('sku', sku, 'n', quantity) ORDER BY line) FROM items
        WHERE order_id = o.id) FROM orders o WHERE id = :n""",
    "small table": "SELECT name, price FROM plans WHERE price > :n % 30 ORDER BY price DESC",
}
