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
CREATE TABLE holds (account_id int);
CREATE TABLE pins (body text REFERENCES notes DEFERRABLE INITIALLY DEFERRED);

CREATE SCHEMA archive CREATE VIEW notes AS SELECT generate_series(1, 42) AS body;
GRANT USAGE ON SCHEMA archive TO application;
GRANT SELECT ON archive.notes TO application;

CREATE FUNCTION lock_account() RETURNS trigger LANGUAGE plpgsql
    AS $$ BEGIN PERFORM FROM accounts WHERE id = NEW.account_id FOR UPDATE; RETURN NEW; END $$;
CREATE TRIGGER lock_account BEFORE INSERT ON holds FOR EACH ROW EXECUTE FUNCTION lock_account();
CREATE FUNCTION add_note(text) RETURNS void LANGUAGE sql AS $$ INSERT INTO notes VALUES ($1) $$;
CREATE FUNCTION set_tenant(text) RETURNS void LANGUAGE plpgsql
    AS $$ BEGIN PERFORM set_config('app.tenant', $1, true); END $$;
CREATE FUNCTION keep_tenant(text) RETURNS text LANGUAGE sql AS $$ SELECT set_config('app.tenant', $1, false) $$;
CREATE FUNCTION set_any(text, text) RETURNS text LANGUAGE sql AS $$ SELECT set_config('app.' || $1, $2, true) $$;

INSERT INTO accounts VALUES (1, 'North', 100), (2, 'South', 50), (3, 'West', 0);
INSERT INTO invoices (account_id, total) VALUES (2, 10.50), (2, 20), (1, 0.10);
