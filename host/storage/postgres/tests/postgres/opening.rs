//! What opening refuses, and how it names it (A57), and who makes the tables.

use std::time::Duration;

use sprag_postgres::{OpenError, Options, PostgresStore, SCHEMA_VERSION, schema_sql};
use sprag_sql::SchemaSteps;
use sprag_store::{
    lease::Leased,
    prelude::*,
    query::{InboxFilter, Page},
};
use sprag_testkit::databases::{Database, PASSWORD, Server, Setup, fresh_database};
use sprag_testkit::store::sample::record;

use crate::{
    engine,
    support::{ask, options, shop, statement_timeout, upgrade},
};

fn strict(database: &Database) -> Options {
    Options { auto_create_table: false, ..options(database.url()) }
}

async fn refused(options: Options) -> OpenError {
    let error = PostgresStore::open(options).await.map(drop).expect_err("it is refused");
    for shown in [error.to_string(), format!("{error:?}")] {
        assert!(!shown.contains(PASSWORD) && !shown.contains("other-secret"), "no secret is shown: {shown}");
    }
    error
}

#[tokio::test]
async fn each_cause_has_its_name() {
    let database = fresh_database().await;
    let url = database.url();
    let error = refused(options(&url.replace(PASSWORD, "other-secret"))).await;
    assert!(
        matches!(&error, OpenError::Refused { user, state, .. } if user == "sprag" && state == "28P01"),
        "{error:?}"
    );
    let error = refused(options(&url.replace(database.name(), "no_such_database"))).await;
    assert!(matches!(&error, OpenError::NoDatabase { database, .. } if database == "no_such_database"), "{error:?}");

    let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let error = refused(options(&format!("postgres://u:{PASSWORD}@{free}/d"))).await;
    assert!(matches!(&error, OpenError::Unreachable { at, .. } if *at == free.to_string()), "{error:?}");

    // Another service, which hangs up on what it does not understand.
    let other = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = other.local_addr().unwrap();
    tokio::spawn(async move { while other.accept().await.is_ok() {} });
    let error = refused(options(&format!("postgres://u:{PASSWORD}@{at}/d?sslmode=disable"))).await;
    assert!(matches!(error, OpenError::Unreachable { .. }), "{error:?}");

    let error = refused(options(&url.replace("sslmode=prefer", "sslmode=require"))).await;
    assert!(matches!(&error, OpenError::Tls { .. }), "a server without TLS: {error:?}");
    assert!(matches!(refused(Options { pool_size: 0, ..options(url) }).await, OpenError::Options(_)));
    assert!(matches!(
        refused(Options { statement_timeout: Duration::ZERO, ..options(url) }).await,
        OpenError::Options(_)
    ));
    assert!(matches!(refused(options("http://u:hush-hush@h/d")).await, OpenError::Options(_)));
}

#[tokio::test]
async fn a_store_shows_no_secret() {
    let database = fresh_database().await;
    let store = PostgresStore::open(options(database.url())).await.unwrap();
    let shown = format!("{store:?} {:?}", options(database.url()));
    assert!(!shown.contains(PASSWORD), "{shown}");
    assert!(shown.contains(database.name()), "{shown}");
}

/// With auto_create off nothing is made, and what is missing is said.
#[tokio::test]
async fn what_is_missing_is_said() {
    let database = fresh_database().await;
    let error = refused(strict(&database)).await;
    let OpenError::Schema(problems) = &error else { panic!("{error:?}") };
    assert!(problems.contains(&"table sprag_inbox is missing".to_owned()), "{problems:?}");
    assert!(problems.contains(&"sequence sprag_version is missing".to_owned()), "{problems:?}");

    let client = database.client().await;
    client.batch_execute(&schema_sql(0).unwrap()).await.unwrap();
    let store = PostgresStore::open(strict(&database)).await.unwrap();
    store.write(&shop(), record(&["m"])).await.unwrap();
    assert!(ask(&store, "m").await.unwrap().own_recorded);

    client
        .batch_execute(
            "ALTER TABLE sprag_event DROP COLUMN attempts; ALTER TABLE sprag_inbox ALTER recorded_at TYPE numeric; \
             ALTER TABLE sprag_state DROP CONSTRAINT sprag_state_pkey; DROP TABLE sprag_audit; \
             ALTER TABLE sprag_outbox ALTER entity TYPE text COLLATE \"default\"",
        )
        .await
        .unwrap();
    // Also for who may make tables: those that are there are not changed behind anybody's back.
    for options in [strict(&database), options(database.url())] {
        let error = refused(options).await;
        let OpenError::Schema(problems) = &error else { panic!("{error:?}") };
        let expected = [
            "column sprag_inbox.recorded_at is of type numeric and must be bigint",
            "column sprag_event.attempts (bigint) is missing",
            "column sprag_outbox.entity must have COLLATE \"C\"",
            "table sprag_audit is missing",
            "table sprag_state has no unique key on (endpoint, key)",
        ];
        assert_eq!(problems, &expected);
    }
}

/// Tables that only look like ours are not taken over.
#[tokio::test]
async fn a_strange_table_is_not_taken_over() {
    let database = fresh_database().await;
    database.client().await.batch_execute("CREATE TABLE sprag_inbox (id integer)").await.unwrap();
    let error = refused(options(database.url())).await;
    assert!(matches!(&error, OpenError::Schema(problems) if problems[0].contains("search_path")), "{error:?}");
    let count = "SELECT count(*) FROM pg_class WHERE starts_with(relname::text, 'sprag_') AND relkind = 'r'";
    let row = database.client().await.query_one(count, &[]).await.unwrap();
    assert_eq!(row.get::<_, i64>(0), 1, "nothing was made");
}

#[tokio::test]
async fn a_newer_schema_is_refused() {
    let database = fresh_database().await;
    PostgresStore::open(options(database.url())).await.unwrap();
    let client = database.client().await;
    client.execute("UPDATE sprag_schema SET version = $1", &[&(SCHEMA_VERSION + 1)]).await.unwrap();
    for options in [options(database.url()), strict(&database)] {
        let error = refused(options).await;
        assert!(matches!(error, OpenError::Newer { found, known } if found == known + 1), "{error:?}");
    }
}

/// Tables of the first version get what the second one added, and keep what they have.
#[tokio::test]
async fn an_older_schema_is_brought_forward() {
    let database = fresh_database().await;
    let client = database.client().await;
    let first = include_str!("../../src/schema_v1.sql");
    let version = "CREATE TABLE sprag_schema (one boolean PRIMARY KEY DEFAULT true CHECK (one), version integer NOT NULL); \
         INSERT INTO sprag_schema (version) VALUES (1); INSERT INTO sprag_inbox VALUES (sha256('x'), 'e', 'm', 7)";
    client.batch_execute(&format!("{first}{version}")).await.unwrap();
    let assert_outdated = async |version| {
        for options in [strict(&database), options(database.url())] {
            assert_eq!(PostgresStore::outdated_version(&options).await.unwrap(), Some(version));
            let error = refused(options).await;
            assert!(matches!(error, OpenError::Older { found } if found == version), "{error:?}");
        }
    };
    assert_outdated(1).await;
    PostgresStore::migrate_schema(options(database.url())).await.unwrap();
    assert_outdated(SCHEMA_VERSION).await;
    let oldest_reader = client.query_one("SELECT readable_from FROM sprag_schema", &[]).await.unwrap();
    assert_eq!(oldest_reader.get::<_, i32>(0), SCHEMA_VERSION);
    upgrade(database.url()).await;
    let store = PostgresStore::open(options(database.url())).await.unwrap();
    let leases = store.leases().expect("the store has leases");
    let leased = leases.acquire(&shop(), &"m".into(), &"a".into(), Duration::from_secs(1)).await.unwrap();
    assert_eq!(leased, Leased::Acquired);
    let rows = store.inbox(&InboxFilter::default(), &Page::default()).await.unwrap().items;
    assert_eq!(rows.len(), 2);
}

/// Version 6 added every function, and the relations that are not listed.
const TO_VERSION_5: &str = "DO $$ DECLARE object text; BEGIN FOR object IN \
    SELECT CASE relkind WHEN 'r' THEN 'TABLE' ELSE 'SEQUENCE' END || ' IF EXISTS ' || relname FROM pg_class \
    WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'S') \
    AND relname !~ '_seq$|^sprag_(schema|inbox|final|decision|event|history|version|state|outbox|audit|action|lease|fence)$' \
    UNION ALL SELECT 'FUNCTION IF EXISTS ' || oid::regprocedure FROM pg_proc WHERE pronamespace = 'public'::regnamespace \
    LOOP EXECUTE 'DROP ' || object || ' CASCADE'; END LOOP; END $$";

async fn migrates_with_its_data(version: i32, downgrade: &str) {
    let (store, database) = crate::support::fresh().await;
    let migrate = async {
        let downgrade = format!(
            "ALTER TABLE sprag_outbox DROP claimed_by; ALTER TABLE sprag_state DROP call_owner CASCADE; \
             ALTER TABLE sprag_event DROP correlation_id, DROP correlation_key, DROP payload_digest; \
             ALTER TABLE sprag_event DROP reason_kind; ALTER TABLE sprag_history DROP reason_kind; \
             {TO_VERSION_5}; {downgrade}; UPDATE sprag_schema SET version = {version}"
        );
        database.client().await.batch_execute(&downgrade).await.expect("the schema is downgraded");
        assert!(matches!(refused(strict(&database)).await, OpenError::Older { found } if found == version));
        upgrade(database.url()).await;
        let host = engine::open(options(database.url())).await;
        engine::send(&host, "s", "new").await;
        assert_eq!(engine::id(&engine::claim(&host).await.1), "new");
        std::sync::Arc::new(host.store()) as _
    };
    sprag_testkit::store::expiry::survives_migration(store, migrate).await;
}

#[tokio::test]
async fn version_4_is_migrated_with_its_data() {
    let downgrade =
        "DROP TABLE sprag_fence; ALTER TABLE sprag_state DROP expires_at; ALTER TABLE sprag_event DROP recording";
    migrates_with_its_data(4, downgrade).await;
}

#[tokio::test]
async fn version_5_is_migrated_with_its_data() {
    migrates_with_its_data(5, "").await;
}

/// A host that stopped during the build leaves an invalid index, and a large table has none after its migration.
#[tokio::test]
async fn a_missing_or_invalid_correlation_index_is_built_in_the_background() {
    let database = sprag_testkit::databases::migrated_database().await;
    let client = database.client().await;
    let valid = "SELECT 1 FROM pg_index WHERE indexrelid = to_regclass('sprag_event_correlation') AND indisvalid";
    let rows = "INSERT INTO sprag_event (hash, endpoint, event_id, event_type, attempts, enqueued_at, at) \
        SELECT sha256(n::text::bytea), 'e', n::text, 't', 0, 0, 0 FROM generate_series(1, 2) n";
    client.batch_execute(&format!("{rows}; DROP INDEX sprag_event_correlation")).await.unwrap();
    let failing = "CREATE UNIQUE INDEX CONCURRENTLY sprag_event_correlation ON sprag_event (at)";
    client.batch_execute(failing).await.unwrap_err();
    PostgresStore::open(strict(&database)).await.unwrap();
    let _store = PostgresStore::open(options(database.url())).await.unwrap();
    sprag_testkit::wait::until("the index is valid", async || client.execute(valid, &[]).await.unwrap() == 1).await;
}

/// Release 0.2.0 created `sprag_send` in step 6.
#[tokio::test]
async fn an_upgrade_replaces_sprag_send_and_keeps_its_grants() {
    let released = "CREATE FUNCTION sprag_send(destination text, body anycompatible, type text = NULL, \
        session text = NULL, id text = NULL, properties jsonb = NULL, scheduled_for timestamptz = NULL, \
        ttl interval = NULL, content_type text = NULL, subject text = NULL, correlation_id text = NULL, \
        reply_to text = NULL, reply_to_session text = NULL) RETURNS text LANGUAGE sql AS 'SELECT id'; \
        GRANT EXECUTE ON FUNCTION sprag_send TO PUBLIC; INSERT INTO sprag_staged (entity, header) VALUES (1, '{}')";
    let functions = "SELECT array_agg(pg_get_functiondef(oid) ORDER BY proname), \
        has_function_privilege('public', 'sprag_send'::regproc, 'EXECUTE'), (SELECT count(*) FROM sprag_staged) \
        FROM pg_proc WHERE starts_with(proname::text, 'sprag_')";
    let fresh = schema_sql(0).unwrap();
    let upgrade = format!("{}{released}; {}", fresh.split_once("-- Version 7").unwrap().0, schema_sql(6).unwrap());
    let mut found: Vec<(Vec<String>, bool, i64)> = Vec::new();
    for script in [fresh, upgrade] {
        let database = fresh_database().await;
        let client = database.client().await;
        client.batch_execute(&script).await.unwrap();
        let row = client.query_one(functions, &[]).await.unwrap();
        found.push((row.get(0), row.get(1), row.get(2)));
    }
    assert!(!found[0].1, "nobody may call a new function without a grant");
    assert_eq!(found[1], (found[0].0.clone(), true, 1));
}

/// A step over a large table takes longer than a statement may otherwise, and so does the wait for who is at it.
#[tokio::test]
async fn making_the_tables_may_take_long() {
    // An event trigger needs a superuser.
    let server = Server::start(Setup::default());
    let client = server.client("postgres").await;
    let note = "CREATE TABLE seen (timeout text); CREATE FUNCTION note() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN \
                INSERT INTO seen VALUES (current_setting('statement_timeout')); END $$; \
                CREATE EVENT TRIGGER note ON ddl_command_start EXECUTE FUNCTION note()";
    client.batch_execute(note).await.unwrap();
    let store = PostgresStore::open(Options { pool_size: 1, ..options(&server.url("postgres")) }).await.unwrap();
    let seen = client.query_one("SELECT DISTINCT timeout FROM seen", &[]).await.unwrap();
    assert_eq!(seen.get::<_, &str>(0), "1h");

    // After that the usual bound is back.
    assert_eq!(statement_timeout(&store, &client).await, "1min");
}

/// What an administrator gets is for the tables that the store has, wherever their own connection would look.
#[tokio::test]
async fn what_is_missing_goes_where_the_store_looks() {
    let database = fresh_database().await;
    let client = database.client().await;
    client.batch_execute("CREATE SCHEMA \"its Own\"; CREATE SCHEMA sprag").await.unwrap();
    let url = format!("{}&options=-csearch_path%3D%22its%5C%20Own%22", database.url());
    let own = Options { auto_create_table: false, ..options(&url) };
    let steps = PostgresStore::schema_steps(&own).await.unwrap();
    assert_eq!(steps.found, 0);
    client.batch_execute(&steps.sql).await.unwrap();
    PostgresStore::open(own.clone()).await.unwrap();
    let none = SchemaSteps { found: SCHEMA_VERSION, sql: String::new() };
    assert_eq!(PostgresStore::schema_steps(&own).await.unwrap(), none);
    assert!(matches!(schema_sql(SCHEMA_VERSION + 1), Err(OpenError::Newer { .. })));
}

/// Several hosts may start at once.
#[tokio::test(flavor = "multi_thread")]
async fn hosts_migrate_at_once() {
    for _ in 0..3 {
        let database = fresh_database().await;
        let hosts: Vec<_> = (0..8)
            .map(|_| {
                let options = Options { pool_size: 2, ..options(database.url()) };
                tokio::spawn(PostgresStore::open(options))
            })
            .collect();
        for host in hosts {
            host.await.unwrap().expect("every host opens");
        }
    }
}

/// What `docs/run/connections.md` says about rights: the tables' owner makes them, another user works with rights on rows only.
#[tokio::test]
async fn rights_that_are_enough_and_rights_that_are_not() {
    let database = fresh_database().await;
    let client = database.client().await;
    let role = format!("{}_worker", database.name());
    client
        .batch_execute(&format!(
            "CREATE ROLE {role} LOGIN PASSWORD 'other-secret'; REVOKE CREATE ON SCHEMA public FROM public"
        ))
        .await
        .unwrap();
    let url = database.url().replace(&format!("sprag:{PASSWORD}@"), &format!("{role}:other-secret@"));
    let error = if url == database.url() { None } else { Some(refused(options(&url)).await) };
    if let Some(error) = &error {
        assert!(matches!(error, OpenError::Rights { .. }), "{error:?}");
        PostgresStore::open(options(database.url())).await.unwrap();
        let grants = format!(
            "GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO {role}; GRANT USAGE ON ALL SEQUENCES IN SCHEMA public TO {role}; \
             GRANT EXECUTE ON FUNCTION sprag_advance_sequences TO {role}"
        );
        client.batch_execute(&grants).await.unwrap();
        let error = refused(options(&url)).await;
        assert!(error.to_string().contains("sprag_lock_state"), "{error}");
        client.batch_execute(&format!("GRANT EXECUTE ON FUNCTION sprag_lock_state TO {role}")).await.unwrap();
        let store = PostgresStore::open(options(&url)).await.unwrap();
        store.write(&shop(), crate::support::success("m")).await.unwrap();
        assert!(ask(&store, "m").await.unwrap().own_recorded);
        drop(store);
    }
    client.batch_execute(&format!("DROP OWNED BY {role}; DROP ROLE {role}")).await.unwrap();
}

#[tokio::test]
async fn another_encoding_is_refused() {
    let database = fresh_database().await;
    let (client, name) = (database.client().await, format!("{}_ascii", database.name()));
    let create = format!("CREATE DATABASE {name} TEMPLATE template0 ENCODING 'SQL_ASCII' LC_COLLATE 'C' LC_CTYPE 'C'");
    if client.batch_execute(&format!("{create} LOCALE_PROVIDER libc")).await.is_err() {
        client.batch_execute(&create).await.unwrap();
    }
    let error = refused(options(&database.url().replace(database.name(), &name))).await;
    assert!(matches!(&error, OpenError::Encoding { found } if found == "SQL_ASCII"), "{error:?}");
    client.batch_execute(&format!("DROP DATABASE {name} WITH (FORCE)")).await.unwrap();
}

/// Done means on the disk, whatever the database's default says.
#[tokio::test]
async fn a_database_that_does_not_wait_for_its_disk_is_told_to() {
    let database = fresh_database().await;
    let client = database.client().await;
    PostgresStore::open(options(database.url())).await.unwrap();
    let watch = format!(
        "ALTER DATABASE {} SET synchronous_commit = off; \
         CREATE FUNCTION watch() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
         IF current_setting('synchronous_commit') = 'off' THEN RAISE 'it does not wait'; END IF; RETURN NEW; END $$; \
         CREATE TRIGGER watch BEFORE INSERT ON sprag_inbox FOR EACH ROW EXECUTE FUNCTION watch()",
        database.name()
    );
    client.batch_execute(&watch).await.unwrap();
    let plain = database.client().await.execute("INSERT INTO sprag_inbox VALUES ('x', 'e', 'm', 0)", &[]).await;
    assert!(plain.is_err(), "the default is off now");
    let store = PostgresStore::open(options(database.url())).await.unwrap();
    store.write(&shop(), record(&["m"])).await.unwrap();
}
