//! What opening refuses, and how it names it (A57), and who makes the tables.

use std::time::Duration;

use sprag_core::{
    effect::{OutcomeWrite, StoreWrite},
    outcome::Outcome,
};
use sprag_sql::SchemaSteps;
use sprag_sqlserver::{OpenError, Options, SCHEMA_VERSION, SqlServerStore, schema_sql};
use sprag_store::{Retention, lease::Leased, prelude::*};
use sprag_testkit::databases::{
    PASSWORD,
    tds::{Fake, LoginPolicy, Trouble},
};
use sprag_testkit::store::sample::{at, message, outcome, record};

use crate::support::{ask, fake, open, options, shop, until};

fn strict(fake: &Fake) -> Options {
    Options { auto_create_table: false, ..options(&fake.url()) }
}

async fn refused(options: Options) -> OpenError {
    let error = SqlServerStore::open(options).await.map(drop).expect_err("it is refused");
    for shown in [error.to_string(), format!("{error:?}")] {
        assert!(!shown.contains(PASSWORD) && !shown.contains("other-secret"), "no secret is shown: {shown}");
    }
    error
}

#[tokio::test]
async fn each_cause_has_its_name() {
    let fake = Fake::start().await;
    let url = fake.url();
    let error = refused(options(&url.replace(PASSWORD, "other-secret"))).await;
    assert!(matches!(&error, OpenError::Refused { user, number: 18456, .. } if user == "sprag"), "{error:?}");
    let error = refused(options(&url.replace(fake.database().name(), "no_such_database"))).await;
    let named =
        matches!(&error, OpenError::NoDatabase { database, number: 4060, .. } if database == "no_such_database");
    assert!(named, "{error:?}");

    let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let error = refused(options(&format!("mssql://u:{PASSWORD}@{free}/d"))).await;
    assert!(matches!(&error, OpenError::Unreachable { at, .. } if *at == free.to_string()), "{error:?}");

    // Another service: one that hangs up on what it does not understand, and one that answers in its own language.
    for words in ["", "HTTP/1.1 400 Bad Request\r\n\r\n"] {
        let other = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = other.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut tcp, _)) = other.accept().await {
                use tokio::io::AsyncWriteExt as _;
                let _ = tcp.write_all(words.as_bytes()).await;
            }
        });
        let error = refused(options(&format!("mssql://u:{PASSWORD}@{at}/d"))).await;
        assert!(matches!(error, OpenError::Unreachable { .. }), "{error:?}");
    }

    assert!(matches!(refused(Options { pool_size: 0, ..options(&url) }).await, OpenError::Options(_)));
    let no_time = Options { statement_timeout: Duration::ZERO, ..options(&url) };
    assert!(matches!(refused(no_time).await, OpenError::Options(_)));
    assert!(matches!(refused(Options { schema: "a]b".into(), ..options(&url) }).await, OpenError::Options(_)));
}

#[tokio::test]
async fn a_store_shows_no_secret() {
    let (store, fake) = fake().await;
    let shown = format!("{store:?} {:?}", options(&fake.url()));
    assert!(!shown.contains(PASSWORD), "{shown}");
    assert!(shown.contains(fake.database().name()), "{shown}");
}

/// Carries out what an administrator is given, as `sqlcmd` does: the stand-in has no words for its transaction.
async fn run(fake: &Fake, script: &str) {
    let batches: Vec<&str> = script.split("GO\n").collect();
    let [begin, batches @ .., commit, ""] = batches.as_slice() else { panic!("{script}") };
    assert!(begin.ends_with("BEGIN TRANSACTION;\n") && *commit == "COMMIT;\n", "{script}");
    for batch in batches {
        fake.batch(batch).await;
    }
}

/// The statements for an administrator make what the check asks for.
#[tokio::test]
async fn tables_that_were_made_beforehand_are_enough() {
    let fake = Fake::start().await;
    let names =
        Options { schema: "own".into(), inbox_schema: "own".into(), inbox_table: "Seen".into(), ..strict(&fake) };
    let steps = SqlServerStore::schema_steps(&names).await.unwrap();
    assert_eq!(steps, SchemaSteps { found: 0, sql: schema_sql(&names, 0).unwrap() });
    run(&fake, &steps.sql).await;
    let none = SchemaSteps { found: SCHEMA_VERSION, sql: String::new() };
    assert_eq!(SqlServerStore::schema_steps(&names).await.unwrap(), none);
    let store = open(names).await;
    store.write(&shop(), record(&["m"])).await.unwrap();
    assert!(ask(&store, "m").await.unwrap().own_recorded);
}

/// Names that the catalogue makes up are nobody's business: a key by another name is the same key.
#[tokio::test]
async fn a_key_may_have_any_name() {
    let (store, fake) = fake().await;
    drop(store);
    let client = fake.database().client().await;
    client
        .batch_execute(
            "ALTER TABLE sprag.decision RENAME CONSTRAINT decision_pkey TO pk__decision__3213e83f; \
             ALTER TABLE nimbus.\"InboxMessages\" DROP CONSTRAINT \"InboxMessages_pkey\"; \
             CREATE UNIQUE INDEX ix ON nimbus.\"InboxMessages\" (\"IdentityHash\")",
        )
        .await
        .unwrap();
    open(strict(&fake)).await;
}

/// Catalogues name the database's collation for each column, or none, and a length of their own for any length: what counts is how the server compares.
#[tokio::test]
async fn a_catalogue_may_name_collations_and_lengths_otherwise() {
    let (store, fake) = fake().await;
    drop(store);
    let otherwise = "UPDATE sys.declared SET collation_name = CASE WHEN table_name = 'event' THEN 'SQL_Latin1_General_CP1_CI_AS' END; \
        UPDATE sys.declared SET length = 65535 WHERE length < 0";
    fake.database().client().await.batch_execute(otherwise).await.unwrap();
    open(strict(&fake)).await;
}

/// An engine's `sys.index_columns` may count the columns otherwise: a key is known as the constraint that it is.
#[tokio::test]
async fn a_key_is_known_without_its_index() {
    let (store, fake) = fake().await;
    drop(store);
    let empty = "CREATE OR REPLACE VIEW sys.index_columns AS \
        SELECT 0::bigint AS object_id, 0::bigint AS index_id, 0::bigint AS column_id, 0::bigint AS key_ordinal WHERE false";
    fake.database().client().await.batch_execute(empty).await.unwrap();
    open(strict(&fake)).await;
}

const TO_VERSION_4: &str = "DROP TABLE sprag.fence; ALTER TABLE sprag.state DROP expires_at; \
    ALTER TABLE sprag.event DROP recording, DROP correlation_id, DROP correlation_key, DROP payload_digest; \
    ALTER TABLE sprag.event DROP reason_kind; ALTER TABLE sprag.history DROP reason_kind; \
    UPDATE sprag.schema_version SET version = 4";

/// Takes the store's own steps of `sprag upgrade`. Hosts are refused until the last one.
async fn upgrade(options: Options) {
    SqlServerStore::migrate_schema(options.clone()).await.expect("the schema is migrated");
    assert!(matches!(refused(options.clone()).await, OpenError::Older { found: SCHEMA_VERSION }));
    SqlServerStore::complete_upgrade(&options).await.expect("the upgrade completes");
}

#[tokio::test]
async fn an_open_store_counts_as_a_connected_host() {
    let (store, fake) = fake().await;
    let hosts = async || SqlServerStore::connected_hosts(&options(&fake.url())).await.unwrap();
    assert_eq!(hosts().await.len(), 1);
    drop(store);
    until("the store has disconnected", async || hosts().await.is_empty()).await;
}

#[tokio::test]
async fn version_4_is_migrated_with_its_data() {
    let (store, fake) = fake().await;
    let migrate = async {
        fake.database().client().await.batch_execute(TO_VERSION_4).await.unwrap();
        assert!(matches!(refused(options(&fake.url())).await, OpenError::Older { found: 4 }));
        upgrade(options(&fake.url())).await;
        std::sync::Arc::new(open(options(&fake.url())).await) as _
    };
    sprag_testkit::store::expiry::survives_migration(store, migrate).await;
}

async fn bring_forward(by_administrator: bool) {
    let (store, fake) = fake().await;
    let keeping = |id| OutcomeWrite { keep: Some(Box::new(message("m"))), ..outcome(id, Outcome::Completed) };
    store.write(&shop(), StoreWrite { outcome: Some(keeping("old")), ..record(&["m"]) }).await.expect("it answers");
    drop(store);
    fake.database().client().await.batch_execute(TO_VERSION_4).await.expect("it answers");
    let back = "DROP TABLE sprag.lease; ALTER TABLE sprag.history DROP COLUMN queued, DROP COLUMN cause, DROP COLUMN published, \
                DROP COLUMN retry_at; ALTER TABLE sprag.event DROP COLUMN original_session, DROP COLUMN original_header, DROP COLUMN original_body, \
                DROP COLUMN kept_at; DROP INDEX sprag.outbox_tries; \
                UPDATE sprag.schema_version SET version = 1";
    fake.database().client().await.batch_execute(back).await.expect("it answers");
    let error = refused(strict(&fake)).await;
    assert!(matches!(error, OpenError::Older { found: 1 }), "{error:?}");
    if by_administrator {
        let steps = SqlServerStore::schema_steps(&strict(&fake)).await.expect("it answers");
        assert_eq!(steps, SchemaSteps { found: 1, sql: schema_sql(&strict(&fake), 1).expect("it answers") });
        run(&fake, &steps.sql).await;
    }
    let chosen = Options { auto_create_table: !by_administrator, ..options(&fake.url()) };
    upgrade(chosen.clone()).await;
    let store = open(chosen).await;
    let leases = store.leases().expect("the store has leases");
    let leased = leases.acquire(&shop(), &"n".into(), &"a".into(), Duration::from_secs(1)).await.expect("it answers");
    assert_eq!(leased, Leased::Acquired);
    assert!(ask(&store, "m").await.expect("it answers").own_recorded);
    // What is purged by a new column has it.
    let (day, long) = (Duration::from_secs(86_400), Duration::from_secs(1 << 40));
    let keep = Retention { now: at(2 * 86_400), bodies: day, outcomes: long, audit: long };
    assert_eq!(store.purge_tracking(&keep, 10).await.expect("it answers"), 1);
    assert!(store.kept_message(&shop(), &"old".into()).await.expect("it answers").is_none());
    open(strict(&fake)).await;
}

#[tokio::test]
async fn two_upgrades_migrate_concurrently() {
    let fake = Fake::start_without_users().await;
    open(options(&fake.url())).await;
    let (blocker, observer) = (fake.database().client().await, fake.database().client().await);
    let version_3 = "ALTER TABLE sprag.history DROP retry_at; DROP INDEX sprag.outbox_tries; \
        ALTER TABLE sprag.event DROP original_session, DROP original_header, DROP original_body, DROP kept_at; \
        UPDATE sprag.schema_version SET version = 3";
    blocker.batch_execute(TO_VERSION_4).await.unwrap();
    blocker.batch_execute(version_3).await.unwrap();
    blocker.batch_execute("BEGIN; LOCK sprag.history").await.unwrap();
    let release = async {
        let waiting = "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
        until("both have read version 3", async || observer.execute(waiting, &[]).await.unwrap() >= 2).await;
        blocker.batch_execute("ROLLBACK").await.unwrap();
    };
    let patient = async || SqlServerStore::migrate_schema(options(&fake.url())).await.unwrap();
    fake.sent();
    tokio::join!(patient(), patient(), release);
    assert_eq!(fake.sent().iter().filter(|sent| sent.text.contains("ADD retry_at")).count(), 1);
}

#[tokio::test]
async fn azure_login_errors_are_classified() {
    let fake = Fake::start().await;
    let reject = async |number| {
        fake.set_policy(LoginPolicy { error: Some(number), ..LoginPolicy::default() });
        refused(options(&fake.url())).await
    };
    for number in [615, 926, 4221, 40143, 40197, 40501, 40540, 40613, 49920] {
        assert!(matches!(reject(number).await, OpenError::Unavailable(_)), "{number}");
    }
    assert!(reject(40615).await.to_string().contains("firewall"));
}

#[tokio::test]
async fn the_connection_strings_timeout_overrides_the_default() {
    let fake = Fake::start().await;
    for seconds in [60, 0] {
        let url = fake.url_with(&format!("encrypt=false&connection_timeout={seconds}"));
        SqlServerStore::warnings(&Options { connect_timeout: Duration::from_millis(1), ..options(&url) })
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn a_server_without_lock_timeouts_is_usable() {
    let fake = Fake::start().await;
    fake.plan("SET LOCK_TIMEOUT", 0, Trouble::Error(50_000));
    assert!(!ask(&open(options(&fake.url())).await, "m").await.unwrap().own_recorded);
}

mod variants {
    use super::*;

    /// With auto_create off nothing is made, and what is missing is said.
    #[tokio::test]
    async fn what_is_missing_is_said() {
        let fake = Fake::start().await;
        let error = refused(strict(&fake)).await;
        let OpenError::Schema(problems) = &error else { panic!("{error:?}") };
        assert!(problems.contains(&"table nimbus.InboxMessages is missing".to_owned()), "{problems:?}");
        assert!(problems.contains(&"table sprag.outbox is missing".to_owned()), "{problems:?}");

        open(options(&fake.url())).await;
        let store = open(strict(&fake)).await;
        store.write(&shop(), record(&["m"])).await.unwrap();
        assert!(ask(&store, "m").await.unwrap().own_recorded);

        let client = fake.database().client().await;
        client
            .batch_execute(
                "ALTER TABLE sprag.event DROP COLUMN attempts; DROP TABLE sprag.audit; ALTER TABLE sprag.state DROP CONSTRAINT state_pkey; \
                 UPDATE sys.declared SET data_type = 'int' WHERE table_name = 'gate' AND column_name = 'slot'; \
                 UPDATE sys.declared SET length = 20 WHERE table_name = 'InboxMessages' AND column_name = 'IdentityHash'; \
                 UPDATE sys.declared SET length = 256 WHERE table_name = 'InboxMessages' AND column_name = 'MessageId'; \
                 UPDATE sys.declared SET collation_name = 'SQL_Latin1_General_CP1_CI_AS' WHERE table_name = 'outbox' AND column_name = 'entity'; \
                 CREATE COLLATION sys.letters (provider = icu, locale = 'und-u-ks-level2', deterministic = false); \
                 ALTER TABLE sprag.outbox ALTER COLUMN entity TYPE text COLLATE sys.letters",
            )
            .await
            .unwrap();
        // Also for who may make tables: those that are there are not changed behind anybody's back.
        for options in [strict(&fake), options(&fake.url())] {
            let error = refused(options).await;
            let OpenError::Schema(problems) = &error else { panic!("{error:?}") };
            let expected = [
                "column nimbus.InboxMessages.IdentityHash is of type binary(20) and must be binary(32)",
                "column nimbus.InboxMessages.MessageId is of type nvarchar(256) and must be nvarchar(512)",
                "column sprag.event.attempts (bigint) is missing",
                "table sprag.state has no unique key on (hash)",
                "column sprag.outbox.entity must have COLLATE Latin1_General_100_BIN2",
                "table sprag.audit is missing",
                "column sprag.gate.slot is of type int and must be bigint",
            ];
            assert_eq!(problems, &expected);
        }
    }

    /// Tables that only look like ours are not taken over.
    #[tokio::test]
    async fn a_strange_table_is_not_taken_over() {
        let fake = Fake::start().await;
        let client = fake.database().client().await;
        client.batch_execute("CREATE SCHEMA sprag; CREATE TABLE sprag.gate (id integer)").await.unwrap();
        let error = refused(options(&fake.url())).await;
        assert!(matches!(&error, OpenError::Schema(problems) if problems[0].contains("another schema")), "{error:?}");
        let count = "SELECT count(*) FROM sys.tables t JOIN sys.schemas s USING (schema_id) WHERE s.name IN ('sprag', 'nimbus')";
        assert_eq!(client.query_one(count, &[]).await.unwrap().get::<_, i64>(0), 1, "nothing was made");
    }

    #[tokio::test]
    async fn a_newer_schema_is_refused() {
        let (store, fake) = fake().await;
        drop(store);
        let newer = format!("UPDATE sprag.schema_version SET version = {}", SCHEMA_VERSION + 1);
        fake.database().client().await.batch_execute(&newer).await.unwrap();
        for options in [options(&fake.url()), strict(&fake)] {
            let error = refused(options).await;
            assert!(matches!(error, OpenError::Newer { found, known } if found == known + 1), "{error:?}");
        }
    }

    /// Tables of the first version get what the later ones added, and keep what they have.
    #[tokio::test]
    async fn an_older_schema_is_brought_forward() {
        for by_administrator in [false, true] {
            bring_forward(by_administrator).await;
        }
    }

    /// Several hosts may start at once.
    #[tokio::test(flavor = "multi_thread")]
    async fn hosts_make_the_tables_at_once() {
        for _ in 0..3 {
            let fake = Fake::start().await;
            let hosts: Vec<_> = (0..6)
                .map(|_| tokio::spawn(SqlServerStore::open(Options { pool_size: 2, ..options(&fake.url()) })))
                .collect();
            for host in hosts {
                host.await.unwrap().expect("every host opens");
            }
        }
    }

    /// A login that owns one database needs nothing else; one that may make nothing is told so.
    #[tokio::test]
    async fn rights_that_are_not_enough() {
        let fake = Fake::start().await;
        for number in [262, 2760] {
            fake.plan("CREATE SCHEMA", 0, Trouble::Error(number));
            let error = refused(options(&fake.url())).await;
            assert!(matches!(error, OpenError::Rights { number: found, .. } if found == number), "{error:?}");
        }
        open(options(&fake.url())).await;
        let elsewhere = ["master", "msdb", "tempdb", "sp_", "xp_", "sys.server", "sys.dm_"];
        for sent in fake.sent() {
            assert!(!elsewhere.iter().any(|name| sent.text.contains(name)), "{}", sent.text);
        }
    }
}
