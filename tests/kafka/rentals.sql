-- Six tables with the names, types and sizes of the Sakila sample database, and generated rows.
CREATE TYPE mpaa_rating AS ENUM ('G', 'PG', 'PG-13', 'R', 'NC-17');
CREATE DOMAIN year AS integer CHECK (VALUE BETWEEN 1901 AND 2155);
CREATE TABLE film (
  film_id serial PRIMARY KEY, title varchar(255) NOT NULL, description text, release_year year, rental_duration smallint DEFAULT 3,
  rental_rate numeric(4, 2) DEFAULT 4.99, rating mpaa_rating DEFAULT 'G', special_features text[], last_update timestamp DEFAULT now());
CREATE TABLE film_actor (actor_id smallint, film_id smallint, last_update timestamp DEFAULT now(), PRIMARY KEY (actor_id, film_id));
CREATE TABLE customer (
  customer_id serial PRIMARY KEY, last_name varchar(45), email varchar(50), activebool boolean DEFAULT true, create_date date DEFAULT current_date, picture bytea);
CREATE TABLE inventory (inventory_id serial PRIMARY KEY, film_id smallint, store_id smallint);
CREATE TABLE rental (rental_id serial PRIMARY KEY, rental_date timestamp NOT NULL, inventory_id integer, customer_id smallint, return_date timestamp);
CREATE TABLE payment (payment_id serial PRIMARY KEY, customer_id smallint, rental_id integer, amount numeric(5, 2) NOT NULL, payment_date timestamptz);

INSERT INTO film (title, description, release_year, rental_rate, rating, special_features)
  SELECT 'FILM ' || n, nullif(repeat('é"', n % 9), ''), 2000 + n % 7, 0.99 + n % 3 * 2, (enum_range(NULL::mpaa_rating))[1 + n % 5], (ARRAY['Trailers', 'Deleted Scenes'])[1:n % 3]
  FROM generate_series(1, 1000) n;
INSERT INTO film_actor SELECT 1 + n % 199, 1 + n % 1000 FROM generate_series(1, 5462) n;
INSERT INTO customer (last_name, email, activebool, picture) SELECT 'NAME ' || n % 97, n || '@example.org', n % 40 > 0, int4send(n) FROM generate_series(1, 599) n;
INSERT INTO inventory (film_id, store_id) SELECT 1 + n % 1000, 1 + n % 2 FROM generate_series(1, 4581) n;
INSERT INTO rental (rental_date, inventory_id, customer_id, return_date)
  SELECT timestamp '2005-05-24' + n * interval '11 min', 1 + n % 4581, 1 + n % 599, CASE WHEN n % 90 > 0 THEN timestamp '2005-05-28' + n * interval '11 min' END
  FROM generate_series(1, 16044) n;
INSERT INTO payment (customer_id, rental_id, amount, payment_date) SELECT customer_id, rental_id, 0.99 + rental_id % 11, rental_date FROM rental;
