//! Who has access to Sprag's objects. Roles belong to the whole server, so each test has its own.

use sprag_core::{ids::Digest, outcome::Outcome};
use sprag_migrations::{self as migrations, Dialect};
use sprag_postgres::{OpenError, Options, PostgresStore, schema_sql};
use sprag_store::prelude::*;
use sprag_testkit::{
    databases::{Client, PASSWORD, Server, Setup},
    store::{sample, workflows},
};

use crate::{engine, support::options};

const DEFAULTS: &str = "ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT ALL ON TABLES TO anon; \
    ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT ALL ON FUNCTIONS TO anon; \
    ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT ALL ON SEQUENCES TO anon";

/// The objects in the schema `public` on which the role has any privilege, according to the server.
const REACHABLE: &str = "SELECT relname::text FROM pg_class WHERE relnamespace = 'public'::regnamespace AND CASE relkind \
    WHEN 'r' THEN has_table_privilege($1, oid, 'SELECT, INSERT, UPDATE, DELETE, TRUNCATE, REFERENCES, TRIGGER') \
    WHEN 'S' THEN has_sequence_privilege($1, oid, 'USAGE, SELECT, UPDATE') END \
    UNION SELECT proname::text FROM pg_proc WHERE pronamespace = 'public'::regnamespace \
    AND has_function_privilege($1, oid, 'EXECUTE') ORDER BY 1";

struct Fixture {
    server: Server,
    admin: Client,
}

impl Fixture {
    async fn new(users: &[&str]) -> Self {
        let server = Server::start(Setup { settings: vec![("fsync".into(), "off".into())], ..Setup::default() });
        let admin = server.client("postgres").await;
        let fixture = Self { server, admin };
        fixture.run("CREATE ROLE anon NOLOGIN").await;
        for user in users {
            fixture.run(&format!("CREATE ROLE {user} LOGIN PASSWORD '{PASSWORD}'")).await;
        }
        fixture
    }

    async fn run(&self, sql: &str) {
        self.admin.batch_execute(sql).await.unwrap_or_else(|error| panic!("{error:?}: {sql}"));
    }

    /// Runs the statements with which a warning or an error ends.
    async fn follow(&self, advice: &str) {
        self.run(advice.rsplit_once(": ").expect("the text ends with statements").1).await;
    }

    fn options(&self, user: &str) -> Options {
        options(&self.server.url("postgres").replace("//sprag:", &format!("//{user}:")))
    }

    async fn reachable(&self, role: &str) -> Vec<String> {
        let rows = self.admin.query(REACHABLE, &[&role]).await.expect("the catalog can be read");
        rows.iter().map(|row| row.get(0)).collect()
    }

    async fn warnings(&self, user: &str) -> Vec<String> {
        PostgresStore::access_warnings(&self.options(user)).await.expect("the catalog can be read")
    }

    async fn assert_engine_works(&self, user: &str) {
        let host = engine::open(Options { auto_create_table: false, ..self.options(user) }).await;
        engine::send(&host, user, user).await;
        assert_eq!(engine::id(&engine::claim(&host).await.1), user);
    }

    /// Creates version 8 of the schema, which revokes nothing.
    async fn create_version_8(&self) {
        let script = schema_sql(0).expect("version 0 is known");
        let steps = script.split_once("-- Version 9").expect("the script has step 9").0;
        let sprag_send = include_str!("../../src/engine/send.sql");
        self.run(&format!("{steps} {sprag_send} INSERT INTO sprag_schema VALUES (true, 8, 3); COMMIT")).await;
    }
}

#[tokio::test]
async fn default_privileges_do_not_reach_new_objects() {
    let fixture = Fixture::new(&["host"]).await;
    let defaults = "ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC; \
        ALTER DEFAULT PRIVILEGES GRANT ALL ON SCHEMAS TO anon";
    fixture.run(&format!("GRANT CREATE ON SCHEMA public TO host; SET ROLE host; {DEFAULTS}; {defaults}")).await;
    fixture.run("CREATE TABLE sprag_notes (); RESET ROLE; GRANT CREATE ON DATABASE postgres TO host").await;
    PostgresStore::open(fixture.options("host")).await.unwrap();
    assert_eq!(fixture.reachable("anon").await, ["sprag_notes"], "only the application's table is open");
    assert_eq!(fixture.warnings("host").await, [""; 0]);
    fixture.assert_engine_works("host").await;

    PostgresStore::create_schema(&fixture.options("host"), "sprag_check_1").await.unwrap();
    let usage = "SELECT WHERE has_schema_privilege('anon', 'sprag_check_1', 'USAGE, CREATE')";
    assert_eq!(fixture.admin.execute(usage, &[]).await.unwrap(), 0);
}

#[tokio::test]
async fn an_administrators_script_admits_only_the_stores_user() {
    let fixture = Fixture::new(&["host", "second"]).await;
    fixture.run(DEFAULTS).await;
    fixture.run(&PostgresStore::schema_steps(&fixture.options("host")).await.unwrap().sql).await;
    assert_eq!(fixture.reachable("anon").await, [""; 0]);
    assert_eq!(fixture.warnings("host").await, [""; 0]);
    fixture.assert_engine_works("host").await;

    let error = PostgresStore::open(fixture.options("second")).await.unwrap_err();
    assert!(matches!(error, OpenError::MissingGrants { .. }), "{error:?}");
    fixture.follow(&error.to_string()).await;
    fixture.assert_engine_works("second").await;
}

#[tokio::test]
async fn triggers_and_indexes_accept_long_texts_from_a_user_who_owns_no_table() {
    let fixture = Fixture::new(&["host"]).await;
    fixture.run(&PostgresStore::schema_steps(&fixture.options("host")).await.unwrap().sql).await;
    let store = PostgresStore::open(fixture.options("host")).await.unwrap();
    let endpoint = sample::endpoint();
    // Even compressed, this exceeds the size of an index row.
    let long = String::from_iter((0..=255).map(|byte| Digest::of(&[byte]).to_string()));
    for mut event in [sample::failed("failed", &long, &long), sample::outcome("completed", Outcome::Completed)] {
        event.session = Some(long.as_str().into());
        event.event_type = long.as_str().into();
        store.write(&endpoint, sample::only(event)).await.unwrap();
    }
    PostgresStore::fold_failures(&fixture.options("host")).await.unwrap();
    assert_eq!(store.failure_groups(&Default::default()).await.unwrap().len(), 1);

    // Engines limit a session id to 128 characters, of up to 4 bytes each.
    let session = &long[..128 * 4];
    let record = workflows::record(session, 1, &[&format!("receive {long}"), &format!("call {long}")]);
    for write in [record, sample::delete(&workflows::key(session))] {
        store.write(&endpoint, sample::changes(vec![write], vec![])).await.unwrap();
        fixture.run("SET ROLE host; UPDATE sprag_state SET value = value; RESET ROLE").await;
        assert_eq!(workflows::find_difference(&store, &endpoint).await, None);
    }
}

#[tokio::test]
async fn a_migrations_tables_keep_their_default_privileges_but_the_history_does_not() {
    let fixture = Fixture::new(&["host"]).await;
    fixture.run(&format!("{DEFAULTS}; GRANT CREATE ON SCHEMA public TO host")).await;
    PostgresStore::open(fixture.options("host")).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("1_orders.sql"), "CREATE TABLE orders (id integer)").unwrap();
    let files = migrations::load(directory.path(), Dialect::Postgres, &[]).unwrap().migrations;
    PostgresStore::migrate_next(&fixture.options("sprag"), &files, &|_| {}).await.unwrap().unwrap();
    assert_eq!(fixture.reachable("anon").await, ["orders"]);
    let history = PostgresStore::migration_history(&fixture.options("host"), &files).await.unwrap().unwrap();
    assert_eq!(history.len(), 1);
}

#[tokio::test]
async fn an_upgrade_keeps_existing_grants_and_names_the_accidental_ones() {
    let fixture = Fixture::new(&["granted", "running", "shop"]).await;
    fixture.run(&format!("{DEFAULTS}; {}", DEFAULTS.replace("anon", "running"))).await;
    fixture.create_version_8().await;
    fixture
        .run(
            "GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO granted; \
             GRANT USAGE ON ALL SEQUENCES IN SCHEMA public TO granted; GRANT EXECUTE ON FUNCTION sprag_send TO shop",
        )
        .await;
    let warnings = fixture.warnings("sprag").await;
    let anon = "the role anon can read and change Sprag's tables and call sprag_send;";
    assert!(warnings.len() == 3 && warnings[0].starts_with(anon), "{warnings:#?}");
    let before = fixture.reachable("anon").await;

    // A connection of a host that still runs on the old schema, whose user has only default privileges.
    let old_host = sprag_testkit::databases::connect(fixture.options("running").url.reveal()).await;
    old_host.batch_execute("SELECT pg_advisory_lock_shared(x'73707201'::int, 2000)").await.unwrap();
    let hosts = PostgresStore::connected_hosts(&fixture.options("sprag")).await.unwrap();
    assert!(hosts.iter().any(|host| host.starts_with("user running at ")), "{hosts:?}");
    crate::support::upgrade(fixture.options("sprag").url.reveal()).await;
    assert_eq!(fixture.reachable("anon").await, before);
    for user in ["granted", "running"] {
        assert!(fixture.reachable(user).await.contains(&"sprag_host".to_owned()), "{user}");
    }

    fixture.follow(&warnings[0]).await;
    assert_eq!(fixture.reachable("anon").await, fixture.reachable("public").await);
    assert!(fixture.reachable("shop").await.contains(&"sprag_send".to_owned()));
    assert_eq!(fixture.warnings("sprag").await.len(), 2);
    fixture.assert_engine_works("granted").await;
}

#[tokio::test]
async fn every_kind_of_reader_is_named() {
    let fixture = Fixture::new(&["host", "reader"]).await;
    fixture.run("GRANT CREATE ON SCHEMA public TO host; ALTER ROLE reader NOINHERIT").await;
    PostgresStore::open(fixture.options("host")).await.unwrap();
    let has_predefined_role = "SELECT FROM pg_roles WHERE rolname = 'pg_read_all_data'";
    let mut groups = vec!["host"];
    groups.extend((fixture.admin.execute(has_predefined_role, &[]).await.unwrap() == 1).then_some("pg_read_all_data"));
    for group in groups {
        fixture.run(&format!("GRANT {group} TO reader")).await;
        let warnings = fixture.warnings("host").await;
        assert!(warnings.len() == 1 && warnings[0].starts_with("reader can read"), "{warnings:#?}");
        assert!(warnings[0].contains(&format!("membership of {group}")), "{warnings:#?}");
        fixture.run(&format!("REVOKE {group} FROM reader")).await;
    }
    for (grant, expected) in [
        ("GRANT SELECT ON sprag_state TO reader", "the role reader can read Sprag's tables"),
        ("GRANT SELECT (key) ON sprag_state TO reader", "the role reader can read Sprag's tables"),
        ("GRANT DELETE ON sprag_message TO reader", "the role reader can change Sprag's tables"),
        ("GRANT SELECT ON sprag_event TO PUBLIC", "every role (PUBLIC) can read Sprag's tables"),
        ("GRANT EXECUTE ON FUNCTION sprag_send TO PUBLIC", "every role (PUBLIC) can call sprag_send"),
        ("GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA public TO reader", "the role reader can call sprag_send"),
        (
            "GRANT anon TO reader; GRANT SELECT ON sprag_inbox TO anon",
            "the role anon and its members (reader) can read",
        ),
        (r#"CREATE ROLE "Odd ""x"; GRANT SELECT ON sprag_inbox TO "Odd ""x""#, r#"the role "Odd ""x" can read"#),
    ] {
        fixture.run(grant).await;
        let warnings = fixture.warnings("host").await;
        assert!(warnings.len() == 1 && warnings[0].starts_with(expected), "{grant}: {warnings:#?}");
        fixture.follow(&warnings[0]).await;
    }
    fixture.run("GRANT EXECUTE ON FUNCTION sprag_send TO reader").await;
    assert_eq!(fixture.warnings("host").await, [""; 0], "a producer is no reader");
}

/// From PostgreSQL 16 on, the role's creator is a member who may not switch to it.
#[tokio::test]
async fn an_unusable_sql_role_is_refused_with_its_grant() {
    let fixture = Fixture::new(&["host"]).await;
    fixture.run("GRANT CREATE ON SCHEMA public TO host; ALTER ROLE host CREATEROLE; SET ROLE host").await;
    fixture.run("CREATE ROLE created NOLOGIN").await;
    for (role, expected) in [("created", "may not switch to it"), ("missing", "there is no such role")] {
        let options = Options { sql_role: Some(role.to_owned()), ..fixture.options("host") };
        let check = PostgresStore::inspect(Options { auto_create_table: false, ..options.clone() }).await.unwrap_err();
        let start = PostgresStore::open(options.clone()).await.unwrap_err().to_string();
        assert_eq!(check.to_string(), start);
        assert!(start.contains(expected) && start.contains(&format!("GRANT \"{role}\" TO \"host\"")), "{start}");
        fixture.follow(&start).await;
        PostgresStore::open(options).await.unwrap();
    }
}
