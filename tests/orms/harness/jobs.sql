-- The tables of concurrency.py, for PostgreSQL and for the embedded engine.
CREATE TABLE payers (id INTEGER PRIMARY KEY, name TEXT NOT NULL);
CREATE TABLE bills (id INTEGER PRIMARY KEY, payer_id INTEGER NOT NULL REFERENCES payers (id), paid INTEGER NOT NULL);
CREATE TABLE cards (id INTEGER PRIMARY KEY, payer_id INTEGER NOT NULL REFERENCES payers (id), used BOOLEAN NOT NULL);
CREATE TABLE series (id INTEGER PRIMARY KEY, number INTEGER NOT NULL);
CREATE TABLE payments (id INTEGER PRIMARY KEY, order_id INTEGER NOT NULL, paid BOOLEAN NOT NULL);
-- These two have no unique index that would reveal a duplicate to the handler.
CREATE TABLE shipments (id SERIAL PRIMARY KEY, order_id INTEGER NOT NULL);
CREATE TABLE entries (id SERIAL PRIMARY KEY, payer_id INTEGER NOT NULL, balance INTEGER NOT NULL);
