//! Callers that go away, calls that do not end, and connections that break.

#![expect(clippy::unwrap_used, reason = "test helpers fail by panicking")]

use std::{sync::Arc, time::Duration};

use sprag_sqlserver::{Options, SqlServerStore};
use sprag_store::{Error, Records as _, Written};
use sprag_testkit::{
    databases::{
        suite,
        tds::{Fake, Trouble},
    },
    store::sample::record,
};

use crate::support::{
    ENDLESS, ask, fake, open, options, shop, success, time_out, until, until_blocking, with_stopped_clock,
};

/// The trait's rule, and P5: what has begun ends, here while it waits for another transaction.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_whose_caller_goes_away_is_done() {
    let (store, fake) = fake().await;
    let client = fake.database().client().await;
    client.batch_execute(r#"BEGIN; LOCK TABLE nimbus."InboxMessages" IN EXCLUSIVE MODE"#).await.unwrap();
    suite::a_cancelled_write_finishes(&store, &client).await;
}

/// A31: a connection whose call did not end in time is not lent again, and the next call gets its own answer.
#[tokio::test]
async fn a_connection_with_an_open_call_is_not_lent_again() {
    let (other, fake) = fake().await;
    other.write(&shop(), record(&["there"])).await.unwrap();
    let store = open(Options { pool_size: 1, statement_timeout: ENDLESS, ..options(&fake.url()) }).await;
    fake.plan("LEFT JOIN", 0, Trouble::Silence);
    let connections = fake.connections();
    // The store waits 5 s longer, for the server's own timeout error.
    let result = time_out(&fake, "LEFT JOIN", ENDLESS + Duration::from_secs(5), ask(&store, "there")).await;
    assert!(matches!(&result, Err(Error::Unavailable(text)) if text.contains("timed out")), "{result:?}");
    assert!(!ask(&store, "m").await.unwrap().own_recorded, "not the first call's answer");
    assert!(ask(&store, "there").await.unwrap().own_recorded);
    assert_eq!(fake.connections() - connections, 1, "the first one was closed");
}

/// What another transaction holds for too long is told by its number (1222), and nothing of the write is there.
#[tokio::test]
async fn a_wait_for_a_lock_has_an_end() {
    let (_, fake) = fake().await;
    let options = Options { statement_timeout: Duration::from_millis(150), ..options(&fake.url()) };
    let store = with_stopped_clock(open(options)).await;
    let client = fake.database().client().await;
    client.batch_execute(r#"BEGIN; LOCK TABLE nimbus."InboxMessages" IN EXCLUSIVE MODE"#).await.unwrap();
    let calls = async {
        let result = store.write(&shop(), success("m")).await;
        assert!(matches!(&result, Err(Error::Unavailable(text)) if text.contains("1222")), "{result:?}");
        client.batch_execute("ROLLBACK").await.unwrap();
        assert_eq!(ask(&store, "m").await.unwrap(), sprag_store::Answer::default());
        assert_eq!(store.write(&shop(), success("m")).await.unwrap(), Written::Done);
    };
    with_stopped_clock(calls).await;
}

/// A31 in the middle of an answer, and before one: the call is unavailable, the next one is whole. Nothing was committed.
#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_breaks_is_no_answer() {
    let (store, fake) = fake().await;
    for (round, trouble) in [Trouble::HalfAnAnswer, Trouble::HangUp].into_iter().enumerate() {
        for (n, statement) in ["BEGIN TRAN", "[decision]", "[InboxMessages]", "[outbox]"].into_iter().enumerate() {
            let id = format!("m-{round}-{n}");
            fake.plan(statement, 0, trouble);
            let result = store.write(&shop(), success(&id)).await;
            assert!(
                matches!(&result, Err(Error::Unavailable(text)) if text.contains("lost")),
                "{statement} {trouble:?}: {result:?}"
            );
            assert!(!ask(&store, &id).await.unwrap().own_recorded, "{statement} {trouble:?}");
            assert_eq!(store.write(&shop(), success(&id)).await.unwrap(), Written::Done);
        }
        fake.plan("LEFT JOIN", 0, trouble);
        assert!(matches!(ask(&store, "x").await, Err(Error::Unavailable(_))));
    }
}

/// P5: a COMMIT without an answer is transient, whether it took place or not; the delivery that comes again finds out.
#[tokio::test(flavor = "multi_thread")]
async fn a_commit_without_an_answer_is_not_done() {
    let (store, fake) = fake().await;
    for (id, trouble, then) in
        [("taken", Trouble::HalfAnAnswer, Written::AlreadyDecided), ("lost", Trouble::HangUp, Written::Done)]
    {
        fake.plan("COMMIT", 0, trouble);
        let result = store.write(&shop(), success(id)).await;
        assert!(matches!(result, Err(Error::Unavailable(_))), "{id}: {result:?}");
        assert_eq!(store.write(&shop(), success(id)).await.unwrap(), then, "{id}");
    }
}

/// A32: callers that gave up, while they waited for a connection or while they had one, take none with them.
#[tokio::test(flavor = "multi_thread")]
async fn waiting_callers_that_go_away_cost_no_connection() {
    let (_, fake) = fake().await;
    let store = Arc::new(open(Options { pool_size: 1, ..options(&fake.url()) }).await);
    let connections = fake.connections();
    let client = fake.database().client().await;
    client.batch_execute("BEGIN; LOCK TABLE sprag.state").await.unwrap();
    suite::cancel_waiting_reads(&store, &client).await;
    assert_eq!(fake.connections(), connections, "the one connection serves them all");
}

/// A52: where the server takes no more connections, callers wait for one that is lent.
#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_comes_back_is_waited_for() {
    reuses_a_returned_connection(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_returned_during_a_failing_connect_is_used() {
    reuses_a_returned_connection(true).await;
}

async fn reuses_a_returned_connection(during_connect: bool) {
    let (_, fake) = fake().await;
    let store = Arc::new(open(Options { pool_size: 2, ..options(&fake.url()) }).await);
    let client = fake.database().client().await;
    client.batch_execute(r#"BEGIN; LOCK TABLE nimbus."InboxMessages" IN EXCLUSIVE MODE"#).await.unwrap();
    let call = |id: &'static str, write: bool| {
        let store = Arc::clone(&store);
        tokio::spawn(async move {
            if write { store.write(&shop(), record(&[id])).await.map(drop) } else { ask(&store, id).await.map(drop) }
        })
    };
    let busy = call("m", true);
    until_blocking(&client).await;
    fake.let_nobody_in();
    let delay = during_connect.then_some(fake.delay_refusals().await);
    let connections = fake.connections();
    let waits = call("m", false);
    until("a connection was tried", async || fake.connections() > connections).await;
    client.batch_execute("ROLLBACK").await.unwrap();
    busy.await.unwrap().unwrap();
    drop(delay);
    waits.await.unwrap().expect("it has the connection that came back");
}

/// Connections that nobody needs are closed: a firewall may have forgotten them, and other hosts may want them.
#[tokio::test]
async fn idle_connections_are_closed() {
    let (store, fake) = fake().await;
    ask(&store, "m").await.unwrap();
    let client = fake.database().client().await;
    let there = "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()";
    assert!(!client.query(there, &[]).await.unwrap().is_empty());
    until("the server has none", async || client.query(there, &[]).await.unwrap().is_empty()).await;
    ask(&store, "m").await.expect("there is a new one");
}

/// A server that is there and says nothing: bounded by our own clock, not by the server's.
#[tokio::test(flavor = "multi_thread")]
async fn a_silent_server_is_given_up() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("mssql://u:p@{}/d?encrypt=false", listener.local_addr().unwrap());
    let options = Options { connect_timeout: Duration::from_millis(200), ..options(&url) };
    let error = SqlServerStore::open(options).await.unwrap_err();
    assert!(error.to_string().contains("cannot be reached"), "{error}");
}

/// The same where it lets people in first: a connection is ready within its time or there is none.
#[tokio::test]
async fn a_server_that_falls_silent_behind_the_door_is_given_up() {
    let fake = Fake::start().await;
    fake.plan("SET TRANSACTION ISOLATION", 0, Trouble::Silence);
    let opening = SqlServerStore::open(Options {
        connect_timeout: ENDLESS,
        statement_timeout: ENDLESS * 2,
        ..options(&fake.url())
    });
    let error = time_out(&fake, "SET TRANSACTION ISOLATION", ENDLESS, opening).await.unwrap_err();
    assert!(error.to_string().contains("cannot be reached"), "{error}");
}
