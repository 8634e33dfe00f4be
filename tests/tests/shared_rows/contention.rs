//! Guarding queries keeps the author's own locks working, and repeats runs only where their results require it.
//!
//! Running handlers at repeatable read instead would fail most of these tests.

use std::iter::repeat_n;

use serde_json::{Value, json};
use sprag_tests::{
    host::{PATIENCE, until},
    random::is_soak,
};

use super::fixture::{Setup, Shop, insert_rows};

/// Defines a test of each function for each engine.
macro_rules! on_both_engines {
    ($($check:ident),* $(,)?) => {
        mod variants {
            mod on_the_embedded_engine {
                $(#[test] fn $check() { super::super::$check(super::super::Setup::Embedded); })*
            }
        }
        mod on_postgresql {
            $(#[test] fn $check() { super::$check(super::Setup::Postgres); })*
        }
    };
}

on_both_engines!(
    updates_of_one_row_need_at_most_three_runs_each,
    a_request_between_a_read_and_an_update_loses_nothing,
    five_seats_are_sold_once,
    only_one_of_two_runs_finds_the_state_key_of_the_other_absent,
    get_or_create_completes_in_every_run,
    updates_in_one_statement_are_not_repeated,
    slow_requests_about_different_rows_overlap,
);

/// Row 0 is shared, and each other row belongs to one session.
fn accounts(own_rows: usize) -> String {
    let rows = insert_rows("accounts", "N, 0", 0..=own_rows);
    format!("CREATE TABLE accounts (id bigint PRIMARY KEY, paid bigint NOT NULL); {rows}")
}

const SHARED_ROW: &str = "SELECT paid FROM accounts WHERE id = 0";

fn read(id: usize) -> Value {
    json!({ "select": ["SELECT paid, id FROM accounts WHERE id = $1", [id]] })
}

fn write_back(id: usize) -> Value {
    json!({ "write": ["UPDATE accounts SET paid = $1 WHERE id = $2", ["next", id]] })
}

/// The number of sessions that compete for the shared row.
fn competitors() -> usize {
    if is_soak() { 300 } else { 75 }
}

fn updates_of_one_row_need_at_most_three_runs_each(setup: Setup) {
    let (shop, updates) = (Shop::start(setup, &accounts(0)), competitors());
    let runs = shop.run(repeat_n(json!([read(0), write_back(0)]), updates));
    assert_eq!(shop.number(SHARED_ROW), updates as i64);
    assert!((updates..=3 * updates).contains(&runs), "{runs} runs");
}

fn a_request_between_a_read_and_an_update_loses_nothing(setup: Setup) {
    let shop = Shop::start(setup, &accounts(0));
    shop.run(repeat_n(json!([read(0), shop.post("payments"), write_back(0)]), 20));
    assert_eq!(shop.number(SHARED_ROW), 20);
    assert_eq!(shop.posted("payments"), Vec::from_iter(0..20));
}

const SEATS: &str = "
    CREATE TABLE shows (id bigint PRIMARY KEY);
    INSERT INTO shows VALUES (1), (2), (3);
    CREATE TABLE seats (show_id bigint NOT NULL);
    CREATE TABLE checked_seats (show_id bigint NOT NULL);";

const SEAT_TRIGGER: &str = "
    CREATE FUNCTION check_seats() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN
        PERFORM FROM shows WHERE id = NEW.show_id FOR UPDATE;
        IF (SELECT count(*) FROM checked_seats WHERE show_id = NEW.show_id) >= 5 THEN RETURN NULL; END IF;
        RETURN NEW;
    END $$;
    CREATE TRIGGER check_seats BEFORE INSERT ON checked_seats FOR EACH ROW EXECUTE FUNCTION check_seats();";

fn five_seats_are_sold_once(setup: Setup) {
    // The embedded engine has no triggers. Its nearest equivalent is to count within the insert.
    let (trigger, checked_insert) = match setup {
        Setup::Embedded => {
            ("", "INSERT INTO checked_seats SELECT $1::bigint WHERE (SELECT count(*) FROM checked_seats) < 5")
        }
        _ => (SEAT_TRIGGER, "INSERT INTO checked_seats VALUES ($1)"),
    };
    let shop = Shop::start(setup, &format!("{SEATS}{trigger}"));
    let count = |show: i64| json!({ "select": ["SELECT count(*) FROM seats WHERE show_id = $1", [show]] });
    let insert = |show: i64| json!({ "ifBelow": [5, [{ "write": ["INSERT INTO seats VALUES ($1)", [show]] }]] });

    let lock = json!({ "select": ["SELECT id FROM shows WHERE id = $1 FOR UPDATE", [1]] });
    shop.run(repeat_n(json!([lock, count(1), insert(1)]), 40));
    assert_eq!(shop.number("SELECT count(*) FROM seats WHERE show_id = 1"), 5, "with the author's lock");

    shop.run(repeat_n(json!([{ "write": [checked_insert, [2]] }]), 40));
    assert_eq!(shop.number("SELECT count(*) FROM checked_seats"), 5, "with the lock in a trigger");

    shop.run(repeat_n(json!([count(3), insert(3)]), 40));
    assert_eq!(shop.number("SELECT count(*) FROM seats WHERE show_id = 3"), 5, "without a lock");
}

/// Each run begins its transaction before it reads the key. Twenty pairs make sure that some of them overlap.
fn only_one_of_two_runs_finds_the_state_key_of_the_other_absent(setup: Setup) {
    let shop = Shop::start(setup, "CREATE TABLE entrants (pair bigint); CREATE TABLE winners (pair bigint);");
    shop.run((0..40).map(|own| {
        let (other, pair) = (own ^ 1, own / 2);
        let win = json!({ "write": ["INSERT INTO winners VALUES ($1)", [pair]] });
        json!([
            { "write": ["INSERT INTO entrants VALUES ($1)", [pair]] },
            { "get": format!("key-{other}") },
            { "ifBelow": [1, [{ "set": format!("key-{own}") }, win]] },
        ])
    }));
    assert_eq!(["*", "DISTINCT pair"].map(|rows| shop.number(&format!("SELECT count({rows}) FROM winners"))), [20, 20]);
}

/// Django inserts within a savepoint, and after a duplicate key expects to find the row.
fn get_or_create_completes_in_every_run(setup: Setup) {
    let table = "CREATE TABLE customers (id bigserial PRIMARY KEY, number bigint UNIQUE, visits bigint NOT NULL);";
    let shop = Shop::start(setup, table);
    let statement = |text: &str| json!({ "write": [text, []] });
    let get = json!({ "select": ["SELECT number, id, visits FROM customers WHERE number = $1 LIMIT 21", [7]] });
    let create = json!([
        statement("SAVEPOINT creation"),
        { "onDuplicate": [
            "INSERT INTO customers (number, visits) VALUES ($1, 0) RETURNING id",
            [7],
            [statement("ROLLBACK TO SAVEPOINT creation"), get, { "expect": 7 }],
        ] },
        statement("RELEASE SAVEPOINT creation"),
    ]);
    let update = json!({ "write": ["UPDATE customers SET visits = visits + 1 WHERE number = $1", [7]] });
    shop.run(repeat_n(json!([get, { "ifBelow": [1, create] }, update]), 10));
    assert_eq!(
        ["count(*)", "max(visits)"].map(|value| shop.number(&format!("SELECT {value} FROM customers"))),
        [1, 10]
    );
}

fn updates_in_one_statement_are_not_repeated(setup: Setup) {
    let (updates, readers) = (competitors(), competitors() / 3);
    let shop = Shop::start(setup, &accounts(readers));
    let increment = json!({ "write": ["UPDATE accounts SET paid = paid + 1 WHERE id = $1", [0]] });
    let runs = shop.run(repeat_n(json!([increment]), updates));
    assert_eq!((shop.number(SHARED_ROW), runs), (updates as i64, updates));

    let runs = shop.run((1..=readers).map(|own| json!([read(own), increment])));
    let total = (updates + readers) as i64;
    assert_eq!((shop.number(SHARED_ROW), runs), (total, readers), "after each run has read its own row");
}

/// The host has fewer than 64 connections, so the runs must also return theirs. In the second round, the host knows
/// that they will write.
fn slow_requests_about_different_rows_overlap(setup: Setup) {
    let shop = Shop::start(setup, &accounts(64));
    for (round, path) in [(1, "first"), (2, "second")] {
        let runs = shop.run((1..=64).map(|own| json!([read(own), shop.post_together(path, 64), write_back(own)])));
        let updated = shop.number(&format!("SELECT count(*) FROM accounts WHERE paid = {round}"));
        assert_eq!((updated, shop.posted(path).len(), runs), (64, 64, 64), "round {round}");
    }
}

/// The embedded engine cannot sleep, so the run counts instead: briefly, or in the soak for many seconds.
#[test]
fn a_long_run_commits_on_the_embedded_engine() {
    let shop = Shop::with_sql_time(Setup::Embedded, &accounts(0), "10m");
    let count = "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < 500000) SELECT max(n) FROM c";
    let counting = repeat_n(json!({ "query": count }), if is_soak() { 100 } else { 1 });
    let runs = shop.run([[read(0), write_back(0)].into_iter().chain(counting).collect()]);
    assert_eq!((shop.number(SHARED_ROW), runs), (1, 1));
}

/// The run's 16 s include a renewal of its session's lock. They also exceed ten times the default `sql_time`, after
/// which the runs behind it would use up a delivery if their waits counted as conflicts.
#[test]
fn a_long_run_commits_on_postgresql_and_waiting_for_it_uses_no_delivery() {
    let shop = Shop::with_sql_time(Setup::Postgres, &accounts(0), "1s");
    let sleeping = repeat_n(json!({ "select": ["SELECT 0 FROM pg_sleep(0.1)", []] }), 160);
    let long_run = shop.send([[read(0), write_back(0)].into_iter().chain(sleeping).collect()]);
    let sleepers =
        "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'";
    until("the long run has updated the row", PATIENCE, || (shop.number(sleepers) == 1).then_some(()));

    let waiting = shop.send(repeat_n(json!([read(0), write_back(0)]), 5));
    shop.wait_for(&long_run);
    shop.wait_for(&waiting);
    assert_eq!(shop.number(SHARED_ROW), 6);
    assert!(shop.hosts[0].metric("sprag_locks_renewed_total") > 0.0, "the run has outlasted a renewal");
}
