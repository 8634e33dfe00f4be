CREATE EXTENSION IF NOT EXISTS hstore;
CREATE TABLE shop_customer (id serial PRIMARY KEY, name text NOT NULL UNIQUE, credit int NOT NULL CHECK (credit >= 0));
CREATE TABLE shop_order (
  id serial PRIMARY KEY, customer_id int NOT NULL REFERENCES shop_customer DEFERRABLE INITIALLY DEFERRED,
  total numeric(12, 2) NOT NULL
);
CREATE TABLE shop_order_watchers (
  id serial PRIMARY KEY, order_id int NOT NULL, customer_id int NOT NULL, UNIQUE (order_id, customer_id)
);
CREATE TABLE shop_sample (
  id serial PRIMARY KEY, big bigint, ratio float8, flag boolean, note text, data bytea, key uuid, day date, clock time,
  instant timestamptz, span interval, document jsonb, address inet, tags text[], attributes hstore, seats int4range,
  period tstzrange, words tsvector
);
INSERT INTO shop_customer (name, credit) VALUES ('a', 100), ('b', 50), ('c', 0);
INSERT INTO shop_order (customer_id, total) VALUES (2, 19.90), (1, 5), (2, 0.10);
