//! The rows of handlers' tables.

use std::fs;

use sprag_tests::host::Place;

use super::{configure, edit_source, run_move, write};

pub(super) const CONFIGURATION: &str = r#"
[host]
migrations = "migrations"
[[queue]]
name = "q"
requires_session = false
[[endpoint]]
name = "q"
source = { queue = "q" }
inbox = { mode = "transaction" }
[handler.q]
grant = ["sql:embedded"]
"#;

const SQLITE: &str = "
CREATE TABLE Customer (id BIGSERIAL PRIMARY KEY, name TEXT, last_order BIGINT REFERENCES orders (id));
CREATE TABLE orders (
  id INTEGER PRIMARY KEY AUTOINCREMENT, customer BIGINT REFERENCES customer (id), total NUMERIC(12,2), gift BOOLEAN,
  at TIMESTAMPTZ, day DATE, data JSONB, ref UUID, file BYTEA, tags TEXT[], status TEXT,
  doubled NUMERIC GENERATED ALWAYS AS (total * 2) STORED
);
INSERT INTO customer (id, name) VALUES (1, 'seeded'), (2, 'deleted');
INSERT INTO customer (name) VALUES ('unnumbered');
";

const POSTGRES: &str = "
CREATE TYPE status AS ENUM ('new', 'paid');
CREATE TABLE Customer (id BIGSERIAL PRIMARY KEY, name TEXT, last_order BIGINT, edits INTEGER DEFAULT 0);
CREATE TABLE orders (
  id BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY, customer BIGINT REFERENCES customer (id), total NUMERIC(12,2),
  gift BOOLEAN, at TIMESTAMPTZ, day DATE, data JSONB, ref UUID, file BYTEA, tags TEXT[], status status,
  doubled NUMERIC GENERATED ALWAYS AS (total * 2) STORED
);
ALTER TABLE customer ADD FOREIGN KEY (last_order) REFERENCES orders (id);
CREATE FUNCTION count_edit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.edits := NEW.edits + 1; RETURN NEW; END';
INSERT INTO customer (name) VALUES ('seeded'), ('deleted'), ('unnumbered');
CREATE TRIGGER count_edit BEFORE INSERT ON customer FOR EACH ROW EXECUTE FUNCTION count_edit();
";

const ROWS: &str = r#"
INSERT INTO orders (id, customer, total, gift, at, day, data, ref, file, tags, status) VALUES
  (7, 1, '30.30', 0, '2026-01-31 09:30:00', '2026-01-31', '{"a": [1]}', 'A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11',
   x'00ff', '["a\\b", null, "c\td"]', 'paid'),
  (9, 1, 1, 1, NULL, NULL, NULL, NULL, NULL, '{}', NULL);
DELETE FROM orders WHERE id = 9;
DELETE FROM customer WHERE id = 2;
UPDATE customer SET name = 'line' || char(10) || '\N', last_order = 7 WHERE id = 1;
"#;

#[test]
fn moving_converts_tables_and_names_what_does_not_fit() {
    let place = Place::new(CONFIGURATION, &[]);
    fs::create_dir(place.path().join("migrations")).unwrap();
    write(&place, "migrations/001_shop.sqlite.sql", SQLITE);
    write(&place, "migrations/001_shop.postgres.sql", POSTGRES);
    place.sprag(&["migrate"]).done();
    edit_source(&place, ROWS);
    let postgres = configure(&place);
    let assert_refused = |texts: &[&str]| {
        let ended = run_move(&place, &["--accept-all"]);
        assert!(ended.code == Some(1) && texts.iter().all(|text| ended.stderr.contains(text)), "{ended:?}");
    };

    write(&place, "migrations/002_more.sql", "CREATE TABLE more (n INTEGER)");
    assert_refused(&["the embedded engine has not applied", "002_more.sql"]);
    place.sprag(&["migrate", "--config", "embedded.toml"]).done();

    edit_source(&place, "UPDATE orders SET gift = 'perhaps', status = 'lost'");
    assert_refused(&["table \"orders\", row 1 (id = 7), column \"gift\"", "perhaps"]);
    edit_source(&place, "UPDATE orders SET gift = 0");
    assert_refused(&["table \"orders\", row 1 (id = 7)", "status", "lost"]);
    edit_source(&place, "PRAGMA foreign_keys = OFF; UPDATE orders SET status = 'paid', customer = 99");
    assert_refused(&["orders_customer_fkey", "(99)"]);
    edit_source(&place, "UPDATE orders SET customer = 1; CREATE TABLE scratch (n)");
    assert_refused(&["no table \"scratch\""]);
    let customers = "SELECT string_agg(concat_ws(' ', id, name, last_order, edits), ', ' ORDER BY id) FROM customer";
    assert_eq!(postgres.value(customers), "1 seeded 0, 2 deleted 0, 3 unnumbered 0");
    postgres.execute("INSERT INTO more VALUES (1)");
    assert_refused(&["table more in the database has rows that no migration inserted"]);

    run_move(&place, &["--accept-all", "--skip-table", "scratch", "--skip-table", "more"]).done();
    let order = "SELECT concat_ws('|', id, total, gift, at AT TIME ZONE 'UTC', day, data, ref, file, to_json(tags), \
        status, doubled) FROM orders";
    assert_eq!(
        postgres.value(order),
        r#"7|30.30|f|2026-01-31 09:30:00|2026-01-31|{"a": [1]}|a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11|\x00ff|["a\\b",null,"c\td"]|paid|60.60"#
    );
    postgres.execute("INSERT INTO customer (name) VALUES ('new'); INSERT INTO orders DEFAULT VALUES");
    assert_eq!(postgres.value(customers), "1 line\n\\N 7 0, 3 unnumbered 0, 4 new 1");
    assert_eq!(postgres.value("SELECT max(id) FROM orders"), "10");
    let keys = "SELECT count(*) FROM pg_constraint WHERE contype = 'f' AND convalidated";
    assert_eq!([postgres.value(keys), postgres.value("SELECT count(*) FROM more")], ["2", "1"]);
}
