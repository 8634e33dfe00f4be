CREATE TYPE plan AS ENUM ('free', 'team');
CREATE TABLE accounts (id int PRIMARY KEY, name text NOT NULL UNIQUE, balance int NOT NULL CHECK (balance >= 0));
CREATE TABLE invoices (id serial PRIMARY KEY, account_id int NOT NULL REFERENCES accounts, total numeric(12, 2));
CREATE TABLE notes (body text PRIMARY KEY);
CREATE TABLE cells (writer int, slot int, amount int NOT NULL, tenant text, PRIMARY KEY (writer, slot));
CREATE TABLE samples (
    id uuid PRIMARY KEY, flag boolean, small smallint, big bigint, ratio double precision, price numeric(30, 10),
    code char(4), day date, clock time, local timestamp, instant timestamptz, span interval, document jsonb, raw json,
    tags text[], grid int[][], plan plan, address inet, place point, bytes bytea, words tsvector, period int4range
);
CREATE VIEW balances AS SELECT id, balance FROM accounts;

INSERT INTO accounts VALUES (1, 'North', 100), (2, 'South', 50), (3, 'West', 0);
INSERT INTO invoices (account_id, total) VALUES (2, 10.50), (2, 20), (1, 0.10);
