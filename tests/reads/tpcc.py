"""The read-only transactions of TPC-C, with the tables that they read. In a query, `:n`
picks a customer and `:m` a district.

There are three warehouses, which have their full size at 10,000 users. The data is
regular, so that arithmetic gives what a client would carry between statements: customer
c placed order 3001 - c, and three consecutive customers share a last name.
"""

TABLES = """
CREATE TABLE district (d_w_id int, d_id int, d_name varchar(10), d_tax numeric(4, 4), d_ytd numeric(12, 2), d_next_o_id int,
    PRIMARY KEY (d_w_id, d_id));
CREATE TABLE customer (c_w_id int, c_d_id int, c_id int, c_first varchar(16), c_middle char(2), c_last varchar(16),
    c_balance numeric(12, 2), c_data varchar(500), PRIMARY KEY (c_w_id, c_d_id, c_id));
CREATE TABLE orders (o_w_id int, o_d_id int, o_id int, o_c_id int, o_entry_d timestamp, o_carrier_id int, o_ol_cnt int,
    PRIMARY KEY (o_w_id, o_d_id, o_id));
CREATE TABLE order_line (ol_w_id int, ol_d_id int, ol_o_id int, ol_number int, ol_i_id int, ol_supply_w_id int, ol_delivery_d timestamp,
    ol_quantity int, ol_amount numeric(6, 2), ol_dist_info char(24), PRIMARY KEY (ol_w_id, ol_d_id, ol_o_id, ol_number));
CREATE TABLE stock (s_w_id int, s_i_id int, s_quantity int, s_data varchar(50), PRIMARY KEY (s_w_id, s_i_id));
INSERT INTO district SELECT n / 10 + 1, n % 10 + 1, 'area ' || n, n * 0.005, 30000, 3001 FROM generate_series(0, 29) n;
INSERT INTO customer
    SELECT d / 10 + 1, d % 10 + 1, c, 'first' || 9999 - c, 'OE', 'NAME' || (c - 1) / 3, (c + d) % 977 * 1.25 - 10,
        repeat(md5(d || '.' || c), 12)
    FROM generate_series(0, 29) d, generate_series(1, {users} * 3 / 10) c ORDER BY 1, 2, 3;
INSERT INTO orders
    SELECT d / 10 + 1, d % 10 + 1, 3001 - c, c, timestamp '2024-01-01' - c * interval '1 minute',
        CASE WHEN c > {users} * 9 / 100 THEN c % 10 + 1 END, 5 + (c + d) % 11
    FROM generate_series(0, 29) d, generate_series(1, {users} * 3 / 10) c ORDER BY 1, 2, 3;
INSERT INTO order_line
    SELECT d / 10 + 1, d % 10 + 1, 3001 - c, line, ((c * 15 + line) * 7919 + d * 3571) % ({users} * 10) + 1, d / 10 + 1,
        CASE WHEN c > {users} * 9 / 100 THEN timestamp '2024-01-02' - c * interval '1 minute' END, 5, c * line % 997 * 1.25,
        left(md5(d || '.' || c || '.' || line), 24)
    FROM generate_series(0, 29) d, generate_series(1, {users} * 3 / 10) c, generate_series(1, 15) line
    WHERE line <= 5 + (c + d) % 11 ORDER BY 1, 2, 3, 4;
INSERT INTO stock
    SELECT w, i, 10 + (i * 37 + w * 11) % 91, md5(w || '.' || i)
    FROM generate_series(1, 3) w, generate_series(1, {users} * 10) i ORDER BY 1, 2;
CREATE INDEX ON customer (c_w_id, c_d_id, c_last, c_first);
CREATE UNIQUE INDEX ON orders (o_w_id, o_d_id, o_c_id, o_id)
"""
WAREHOUSE = ":m % 3 + 1"
DISTRICT = ":m % 10 + 1"
CUSTOMER = ":n * 3 / 10 + 1"
MIDDLE_NAMESAKE = ":n / 10 * 3 + 2"


def last_order(customer):
    return f"""SELECT o_id, o_entry_d, o_carrier_id FROM orders
        WHERE o_w_id = {WAREHOUSE} AND o_d_id = {DISTRICT} AND o_c_id = {customer} ORDER BY o_id DESC LIMIT 1;
        SELECT ol_i_id, ol_supply_w_id, ol_quantity, ol_amount, ol_delivery_d FROM order_line
        WHERE ol_w_id = {WAREHOUSE} AND ol_d_id = {DISTRICT} AND ol_o_id = 3001 - ({customer}) ORDER BY ol_number"""


QUERIES = {
    "order-status by id": f"""SELECT c_first, c_middle, c_last, c_balance FROM customer
        WHERE c_w_id = {WAREHOUSE} AND c_d_id = {DISTRICT} AND c_id = {CUSTOMER};
        {last_order(CUSTOMER)}""",
    "order-status by name": f"""SELECT c_id, c_first, c_middle, c_balance FROM customer
        WHERE c_w_id = {WAREHOUSE} AND c_d_id = {DISTRICT} AND c_last = 'NAME' || :n / 10 ORDER BY c_first;
        {last_order(MIDDLE_NAMESAKE)}""",
    "stock-level": f"""SELECT d_next_o_id FROM district WHERE d_w_id = {WAREHOUSE} AND d_id = {DISTRICT};
        SELECT count(DISTINCT s_i_id) FROM order_line, stock
        WHERE ol_w_id = {WAREHOUSE} AND ol_d_id = {DISTRICT} AND ol_o_id >= 3001 - 20 AND ol_o_id < 3001
        AND s_w_id = {WAREHOUSE} AND s_i_id = ol_i_id AND s_quantity < 10 + :n % 11""",
}
