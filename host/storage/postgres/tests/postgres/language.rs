//! Everything is told by SQLSTATE, whatever language the server speaks (A24).

use std::sync::Arc;

use sprag_postgres::{OpenError, PostgresStore};
use sprag_store::{Error, Records as _, Written};
use sprag_testkit::databases::{Server, Setup};
use sprag_testkit::store::sample::record;

use crate::support::{ask, open, options, shop, until, until_blocking};

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_speaks_german() {
    // Where only C.UTF-8 is installed, gettext still follows LANGUAGE.
    let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
    let setup = Setup {
        settings: vec![pair("lc_messages", "C.UTF-8"), pair("deadlock_timeout", "10ms")],
        environment: vec![pair("LANGUAGE", "de"), pair("LC_ALL", "C.UTF-8")],
        ..Setup::default()
    };
    let server = Server::start(setup);
    let url = server.url("postgres");
    let store = Arc::new(open(&url).await);
    let (client, connection) =
        tokio_postgres::connect(&url.replace("prefer", "disable"), tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);

    let problem = client.batch_execute("SELECT * FROM nothing").await.unwrap_err();
    let message = problem.as_db_error().unwrap().message().to_owned();
    assert!(message.contains("existiert nicht"), "the server's German is not installed: {message}");

    // 23505, met and passed over.
    store.write(&shop(), record(&["a"])).await.unwrap();
    assert_eq!(store.write(&shop(), record(&["a"])).await.unwrap(), Written::AlreadyDecided);

    // 40P01: the store's transaction is the one that is ended, and is repeated. It takes its records in the order of their keys.
    let order = "SELECT message_id FROM sprag_inbox WHERE message_id IN ('x', 'y') ORDER BY hash";
    store.write(&shop(), record(&["x", "y"])).await.unwrap();
    let rows = client.query(order, &[]).await.unwrap();
    let (first, second): (String, String) = (rows[0].get(0), rows[1].get(0));
    let copy = |id: &str| {
        format!(
            "INSERT INTO sprag_inbox SELECT hash, endpoint, message_id, recorded_at FROM held WHERE message_id = '{id}'"
        )
    };
    let free = "SET deadlock_timeout = '1h'; CREATE TEMP TABLE held AS SELECT * FROM sprag_inbox; \
         DELETE FROM sprag_inbox WHERE message_id IN ('x', 'y')";
    client.batch_execute(free).await.unwrap();
    // The store must close the cycle, as the server checks a wait only once. A gate stops it before its second row.
    let gate = server.client("postgres").await;
    let close = format!(
        "SELECT pg_advisory_lock(1); CREATE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
         PERFORM pg_advisory_xact_lock(1); RETURN NEW; END $$; CREATE TRIGGER gate BEFORE INSERT ON sprag_inbox FOR EACH ROW \
         WHEN (NEW.message_id = '{second}' AND current_setting('application_name') = 'sprag') EXECUTE FUNCTION gate()"
    );
    gate.batch_execute(&close).await.unwrap();
    // The server does not hand the key of an ended transaction to its waiter. So the repeat waits for the client's end,
    // or it could take its first row again before the client wakes, and lose every attempt.
    let hold_repeat = format!(
        "CREATE SEQUENCE attempts; CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
         IF nextval('attempts') > 1 THEN PERFORM pg_advisory_xact_lock(2); END IF; RETURN NEW; END $$; \
         CREATE TRIGGER hold BEFORE INSERT ON sprag_inbox FOR EACH ROW \
         WHEN (NEW.message_id = '{first}' AND current_setting('application_name') = 'sprag') EXECUTE FUNCTION hold()"
    );
    gate.batch_execute(&hold_repeat).await.unwrap();
    client.batch_execute("BEGIN; SELECT pg_advisory_xact_lock(2)").await.unwrap();
    client.batch_execute(&copy(&second)).await.unwrap();
    let call = tokio::spawn({
        let store = Arc::clone(&store);
        async move { store.write(&shop(), record(&["x", "y"])).await }
    });
    until_blocking(&gate).await;
    let open_gate = async {
        let waiting = "SELECT 1 FROM pg_locks WHERE NOT granted";
        until("both wait", async || gate.execute(waiting, &[]).await.unwrap() == 2).await;
        gate.batch_execute("SELECT pg_advisory_unlock(1)").await
    };
    tokio::try_join!(async { client.batch_execute(&copy(&first)).await }, open_gate).unwrap();
    client.batch_execute("ROLLBACK").await.unwrap();
    assert_eq!(call.await.unwrap().unwrap(), Written::Done);
    assert!(server.log().contains("Verklemmung"), "there was a deadlock: {}", server.log());
    assert_eq!(client.query_one("SELECT last_value FROM attempts", &[]).await.unwrap().get::<_, i64>(0), 2);

    // 40001: the server ends the store's transaction twice, whatever becomes of it, and the third one stands.
    let lose = "CREATE SEQUENCE lost; CREATE FUNCTION lose() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
                IF nextval('lost') <= 2 THEN RAISE serialization_failure; END IF; RETURN NEW; END $$; \
                CREATE TRIGGER lose BEFORE INSERT ON sprag_inbox FOR EACH ROW EXECUTE FUNCTION lose()";
    client.batch_execute(lose).await.unwrap();
    assert_eq!(store.write(&shop(), record(&["z"])).await.unwrap(), Written::Done);
    let tries: i64 = client.query_one("SELECT last_value FROM lost", &[]).await.unwrap().get(0);
    assert_eq!(tries, 3);
    assert!(ask(&store, "z").await.unwrap().own_recorded);

    // 42P01, 28P01, 3D000: told without a word of the server's.
    client.batch_execute("DROP TABLE sprag_final").await.unwrap();
    let error = ask(&store, "a").await.unwrap_err();
    assert!(
        matches!(&error, Error::Unavailable(text) if text.contains("42P01") && !text.contains("existiert")),
        "{error}"
    );
    let error = PostgresStore::open(options(&url.replace("hush-hush", "wrong"))).await.unwrap_err();
    assert!(matches!(&error, OpenError::Refused { state, .. } if state == "28P01"), "{error:?}");
    let error = PostgresStore::open(options(&server.url("nowhere"))).await.unwrap_err();
    assert!(matches!(error, OpenError::NoDatabase { .. }), "{error:?}");
}
