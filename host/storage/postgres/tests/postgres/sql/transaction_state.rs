//! Advisory locks, settings and savepoints, and the limits that the guard puts on them.

use sprag_core::{
    ids::Digest,
    run::StateWrite,
    sql::{Mode, Statement},
};
use sprag_postgres::PostgresStore;
use sprag_store::{Suspension, prelude::*};
use sprag_testkit::{databases::until_blocking, store::sample};

use super::fixture::{Fixture, text, text_statement};
use crate::support::{ENDLESS, options};

#[tokio::test]
async fn advisory_locks_exclude_the_application_until_the_commit() {
    let mut fixture = Fixture::new("SELECT pg_advisory_lock(9), pg_advisory_lock(9, 9)").await;
    let entity = fixture.observe("'sprag_entity'::regclass::integer").await;
    for (call, parameters, key) in [
        ("pg_advisory_xact_lock($1)", &["-9000000000000000000"][..], "-9000000000000000000"),
        ("pg_catalog.\"pg_advisory_xact_lock\"(hashtextextended($1, 0) -- )\n)", &["a"], "hashtextextended('a', 0)"),
        ("pg_advisory_xact_lock_shared(unnest(ARRAY[1, 2]))", &[], "2"),
        ("pg_try_advisory_xact_lock(a, b) FROM (VALUES (1, 2), (3, -4)) AS keys(b, a)", &[], "-4, 3"),
        ("pg_try_advisory_xact_lock_shared($1, $2)", &[&entity, "1"], &format!("{entity}, 1")),
    ] {
        let attempt = format!("pg_try_advisory_xact_lock({key})");
        fixture.rows(&format!("SELECT {call}"), parameters).await;
        assert_eq!(fixture.observe(&attempt).await, "false", "{call}");
        assert_eq!(fixture.sql().suspend(fixture.id), Suspension::Refused);
        fixture.commit().await;
        assert_eq!(fixture.observe(&attempt).await, "true", "{call}");
    }
    let held = text_statement("SELECT pg_try_advisory_xact_lock(9), pg_try_advisory_xact_lock(9, 9)", &[]);
    let held = fixture.execute(held).await.unwrap();
    assert_eq!(held.columns, ["pg_try_advisory_xact_lock"; 2]);
    assert_eq!(held.rows, [[text("f"), text("f")]]);
}

#[tokio::test]
async fn the_hosts_lock_keys_are_refused() {
    let fixture =
        Fixture::new("INSERT INTO sprag_host (number, started_at, server_started_at) VALUES (77, 0, 0)").await;
    for key in [
        "x'7370726167000000'::bigint + 2",
        "x'7370726167000010'::bigint",
        "generate_series(76, 78)",
        "x'73707201'::int, 2000",
        "'sprag_entity'::regclass::integer, 0",
        "pg_get_serial_sequence('sprag_outbox', 'id')::regclass::integer, 0",
        "pg_try_advisory_xact_lock(77)::int, 1",
    ] {
        fixture.assert_refused(&format!("SELECT pg_advisory_xact_lock({key})"), &[]).await;
    }
    assert_eq!(fixture.observe("pg_try_advisory_xact_lock(76)").await, "true");
    fixture.rows("SELECT pg_advisory_xact_lock(777)", &[]).await;
    fixture.assert_fails("SELECT pg_advisory_xact_lock(1) FROM sprag_host", "42501").await;
}

/// The key of the advisory lock that an old host takes for an endpoint, or for one of its state keys.
fn state_lock(parts: &[&str]) -> i64 {
    let mut bytes = b"sprag state".to_vec();
    for part in parts {
        bytes.extend((part.len() as u64).to_le_bytes());
        bytes.extend(part.bytes());
    }
    i64::from_le_bytes(*Digest::of(&bytes).0.first_chunk().expect("a digest has 32 bytes"))
}

#[tokio::test]
async fn a_handlers_lock_delays_no_write_to_state() {
    let fixture = Fixture::new("").await;
    let other_host = PostgresStore::open(options(fixture.database.url())).await.unwrap();
    let put = async |endpoint: &str| {
        let write = StateWrite { key: "k".into(), value: Some("v".into()), ttl: None };
        other_host.write(&endpoint.into(), sample::changes(vec![write], vec![])).await.unwrap();
    };
    let endpoint = "élsewhere";
    put(endpoint).await;
    for name in [sample::endpoint().as_str(), endpoint, "\u{1}limits"] {
        fixture.assert_refused("SELECT pg_advisory_xact_lock_shared($1)", &[&state_lock(&[name]).to_string()]).await;
    }
    let key = state_lock(&[endpoint, "k"]);
    let whole = state_lock(&[endpoint]);

    let old_host = format!("BEGIN; SELECT pg_advisory_xact_lock_shared({whole}), pg_advisory_xact_lock({key})");
    fixture.client.batch_execute(&old_host).await.unwrap();
    tokio::join!(put(endpoint), async {
        until_blocking(&fixture.client).await;
        fixture.client.batch_execute("COMMIT").await.unwrap();
    });

    fixture.rows(&format!("SELECT pg_advisory_xact_lock({key})"), &[]).await;
    put(endpoint).await;
    assert_eq!(fixture.observe(&format!("pg_try_advisory_xact_lock({key})")).await, "false");
}

#[tokio::test]
async fn settings_end_with_the_run_or_a_reset_however_they_were_made() {
    const SETTINGS: &str = "SELECT current_user, concat(current_setting('app.a', true)), \
        current_setting('sprag.store_path'), array_agg(name || setting) FROM pg_settings WHERE name !~ '\\.'";
    let schema = "CREATE SCHEMA tenant; GRANT USAGE ON SCHEMA tenant TO PUBLIC; CREATE TABLE tenant.item (id int); \
        CREATE PROCEDURE enter() LANGUAGE sql AS 'SET LOCAL app.a = 1; SET search_path = tenant'";
    let mut fixture = Fixture::new(schema).await;
    let initial = fixture.rows(SETTINGS, &[]).await;
    for script in [
        "CALL enter()",
        "SET SCHEMA 'tenant'; SET SESSION app.a = 1; SET synchronous_commit = off; RESET client_min_messages",
        "SELECT set_config('search_path', 'tenant', false); SET enable_sort = off; SET statement_timeout = 0",
    ] {
        for sql in script.split(';').chain(["SELECT pg_advisory_xact_lock(1)", "SAVEPOINT a", "RESET ALL;"]) {
            fixture.rows(sql, &[]).await;
        }
        assert_eq!(fixture.rows(SETTINGS, &[]).await, initial, "{script}");
        fixture.rows("ROLLBACK TO a", &[]).await;
        fixture.rows("INSERT INTO item VALUES (1)", &[]).await;
        fixture.rows("TABLE item\n--sprag:read-only", &[]).await;
        fixture.commit().await;
        assert_eq!(fixture.rows(SETTINGS, &[]).await, initial, "{script}");
    }
    assert_eq!(fixture.observe("SELECT count(*) FROM tenant.item").await, "3");
}

#[tokio::test]
async fn a_handler_can_shorten_its_timeouts_and_catch_them() {
    let mut fixture = Fixture::new("CREATE TABLE item ()").await;
    fixture.client.batch_execute("BEGIN; LOCK item").await.unwrap();
    for (name, code) in [("lock_timeout", "55P03"), ("statement_timeout", "57014")] {
        let limit = fixture.rows(&format!("SHOW {name}"), &[]).await;
        for value in ["0", "'20d'"] {
            fixture.rows(&format!("SET LOCAL {name} = {value}"), &[]).await;
            assert_eq!(fixture.rows(&format!("SHOW {name}"), &[]).await, limit);
        }
        fixture.rows(&format!("SET LOCAL {name} = '1s'"), &[]).await;
        fixture.assert_fails("TABLE item", code).await;
        fixture.commit().await;
    }
}

#[tokio::test]
async fn commands_stay_within_the_role_and_the_transaction() {
    let schema =
        "CREATE TABLE item AS SELECT 1 AS id; CREATE PROCEDURE finish() LANGUAGE plpgsql AS 'BEGIN COMMIT; END'";
    let fixture = Fixture::new(schema).await;
    fixture.rows("LOCK item IN SHARE MODE", &[]).await;
    assert_eq!(fixture.sql().suspend(fixture.id), Suspension::Refused);
    let locks = "SELECT mode FROM pg_locks WHERE pid = pg_backend_pid() AND relation = 'item'::regclass";
    assert_eq!(fixture.rows(locks, &[]).await, [[text("ShareLock")]]);
    fixture.assert_fails("DELETE FROM item\n--sprag:read-only", "25006").await;
    for sql in ["TABLE item\n--sprag:read-only", "EXPLAIN ANALYZE DELETE FROM item", "TRUNCATE item", "NOTIFY app, 'a'"]
    {
        fixture.rows(sql, &[]).await;
    }
    fixture.assert_fails("CALL finish()", "2D000").await;
    for command in ["LOCK", "TRUNCATE", "EXPLAIN TABLE"] {
        fixture.assert_fails(&format!("{command} sprag_state"), "42501").await;
    }
    fixture.sql().roll_back(fixture.id);
    assert_eq!(fixture.observe("TABLE item").await, "1");
}

#[tokio::test]
async fn settings_reach_deferred_triggers_but_not_the_commit_or_the_next_run() {
    const SETTINGS: &str = "concat(current_setting('app.a', true), current_setting('app.b', true), \
                            current_setting('timezone'))";
    let schema = format!(
        "ALTER TABLE sprag_inbox ADD seen text DEFAULT {SETTINGS}; CREATE TABLE role (seen text); \
         CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql \
         AS $$ BEGIN UPDATE role SET seen = {SETTINGS}; RETURN NULL; END $$; \
         CREATE CONSTRAINT TRIGGER note AFTER INSERT ON role DEFERRABLE FOR EACH ROW EXECUTE FUNCTION note()"
    );
    let mut fixture = Fixture::new(&schema).await;
    let original = fixture.observe(SETTINGS).await;
    fixture.rows("SET LOCAL app.a TO 1", &[]).await;
    assert_eq!(fixture.sql().suspend(fixture.id), Suspension::Refused);
    for sql in ["SET CONSTRAINTS ALL DEFERRED", "INSERT INTO role VALUES ('')", "SET LOCAL TIME ZONE 'Asia/Tokyo'"] {
        fixture.rows(sql, &[]).await;
    }
    let set = "SELECT set_config($1::varchar, $2, $3)";
    fixture.rows(set, &["app.b", "2", "t"]).await;
    for parameters in [["role", "none", "t"], ["Sprag.are_new", "1", "t"], ["a.b'", "", "t"]] {
        fixture.assert_refused(set, &parameters).await;
    }
    // As a `regclass`, this name would be converted to "role".
    let as_regclass = Mode::Text { parameter_types: vec![2205, 0, 0] };
    fixture
        .execute(Statement { mode: as_regclass, ..text_statement(set, &["public.role", "none", "t"]) })
        .await
        .unwrap();
    fixture.commit().await;
    assert_eq!(fixture.observe("SELECT seen FROM role").await, "12Asia/Tokyo");
    assert_eq!(fixture.observe("SELECT seen FROM sprag_inbox").await, original);
    assert_eq!(fixture.rows(&format!("SELECT {SETTINGS}"), &[]).await, [[text(&original)]]);
}

#[tokio::test]
async fn only_the_servers_own_pg_names_are_restricted() {
    let fixture = Fixture::new("CREATE EXTENSION pg_buffercache; CREATE TABLE pg_films (pg_rating text)").await;
    for sql in [
        "INSERT INTO public.pg_films (pg_rating) VALUES ('a') RETURNING pg_films.\"pg_rating\"",
        "SELECT 'a' AS crosstab_id",
        "(SELECT pg_rating FROM pg_films) UNION (SELECT 'a')",
        "SELECT 'a' FROM pg_catalog.pg_class WHERE relname = 'pg_films' AND pg_table_is_visible(oid)",
        "SELECT 'a' FROM pg_settings WHERE name = 'work_mem'",
    ] {
        assert_eq!(fixture.rows(sql, &[]).await, [[text("a")]]);
    }
    for sql in [
        "SELECT key.pg_advisory_lock FROM generate_series(1::bigint, 1) AS key",
        "SELECT $1::bigint, $1.pg_advisory_lock",
        "TABLE pg_stat_activity",
        "SELECT query.ts_stat FROM lower('SELECT') AS query",
        "TABLE pg_prepared_statements",
        "TABLE pg_buffercache",
    ] {
        fixture.assert_refused(sql, &[]).await;
    }
    assert_eq!(fixture.observe("pg_try_advisory_xact_lock(1)").await, "true");
}

#[tokio::test]
async fn a_suspended_transaction_returns_its_connection_and_keeps_its_savepoints() {
    let mut fixture = Fixture::new("CREATE TABLE item (id int)").await;
    for sql in ["SAVEPOINT a", "SAVEPOINT b", "TABLE item"] {
        fixture.rows(sql, &[]).await;
    }
    assert_eq!(fixture.sql().suspend(fixture.id), Suspension::Suspended);
    fixture.rows("RELEASE b", &[]).await;
    let other = fixture.sql().begin(&sample::endpoint()).await.unwrap();
    fixture.sql().statement(other, text_statement("SELECT", &[])).await.unwrap();
    fixture.sql().roll_back(other);
    for sql in ["INSERT INTO item VALUES (1)", "ROLLBACK TO a", "INSERT INTO item VALUES (2)"] {
        fixture.rows(sql, &[]).await;
    }
    assert!(fixture.execute(text_statement("RELEASE b", &[])).await.is_err());
    let top_level = fixture.rows("SELECT txid_current()", &[]).await;
    fixture.commit().await;
    assert_eq!(fixture.observe("ARRAY(TABLE item)").await, "{2}");
    assert_eq!(top_level, [[text(&fixture.observe("SELECT xmin FROM sprag_inbox").await)]]);

    fixture.rows("SAVEPOINT only_statement", &[]).await;
    fixture.commit().await;
    fixture.rows("SAVEPOINT never_resumed", &[]).await;
    assert_eq!(fixture.sql().suspend(fixture.id), Suspension::Suspended);
    fixture.commit().await;
}

#[tokio::test]
async fn a_query_keeps_its_savepoints_settings_and_role_across_state_reads() {
    let fixture = Fixture::new("").await;
    fixture.sql().roll_back(fixture.id);
    let deadline = (tokio::time::Instant::now() + ENDLESS).into_std();
    let snapshot = fixture.store.snapshot(&sample::endpoint(), deadline).await.unwrap().unwrap();
    snapshot.statement(text_statement("SET search_path = tenant", &[])).await.unwrap().unwrap();
    for (sql, expected) in
        [("SET LOCAL app.a = 1", "1"), ("SAVEPOINT a", "1"), ("SET LOCAL app.a = 2", "2"), ("ROLLBACK TO a", "1")]
    {
        assert_eq!(snapshot.state_get("key").await.unwrap(), None);
        snapshot.statement(text_statement(sql, &[])).await.unwrap().unwrap();
        assert_eq!(snapshot.state_get("key").await.unwrap(), None);
        let read = text_statement(
            "SELECT current_setting('app.a'), current_user = session_user, current_setting('search_path')",
            &[],
        );
        assert_eq!(
            snapshot.statement(read).await.unwrap().unwrap().rows,
            [[text(expected), text("f"), text("tenant")]],
            "{sql}"
        );
    }
}

#[tokio::test]
async fn a_cached_result_has_no_uncommitted_rows_and_expires() {
    const COUNT: &str = "SELECT format('%s', count(*)) FROM item\n--sprag:cache";
    let mut fixture = Fixture::new("CREATE TABLE item ()").await;
    for count in ["1", "2"] {
        fixture.rows("INSERT INTO item DEFAULT VALUES", &[]).await;
        assert_eq!(fixture.rows(COUNT, &[]).await, [[text(count)]]);
    }
    fixture.commit().await;
    let started = tokio::time::Instant::now();
    fixture.rows(COUNT, &[]).await;
    assert_eq!(fixture.sql().suspend(fixture.id), Suspension::Suspended);
    fixture.client.batch_execute("DELETE FROM item").await.unwrap();
    fixture.id = fixture.sql().begin(&sample::endpoint()).await.unwrap();
    let lifetime = std::time::Duration::from_secs(5);
    assert!(fixture.rows(COUNT, &[]).await == [[text("2")]] || started.elapsed() >= lifetime);
    fixture.commit().await;
    tokio::time::pause();
    tokio::time::advance(lifetime).await;
    tokio::time::resume();
    assert_eq!(fixture.rows(COUNT, &[]).await, [[text("0")]]);
}
