//! Callers that go away, and calls that do not end.

use std::{sync::Arc, time::Duration};

use sprag_postgres::{Options, PostgresStore};
use sprag_store::{Error, Records as _, Written};
use sprag_testkit::{
    databases::{Client, Server, Setup, suite},
    store::sample::record,
};

use crate::support::{ENDLESS, HANG_GUARD, ask, cancel_blocked, fresh, options, shop, statement_timeout, until};

/// The trait's rule, and P5: what has begun ends, here while it waits for another transaction.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_whose_caller_goes_away_is_done() {
    let (store, database) = fresh().await;
    store.write(&shop(), record(&["other"])).await.unwrap();
    let client = database.client().await;
    client.batch_execute("BEGIN; LOCK TABLE sprag_inbox IN EXCLUSIVE MODE").await.unwrap();
    suite::a_cancelled_write_finishes(&store, &client).await;
}

/// The server ends what takes too long, and says so.
#[tokio::test(flavor = "multi_thread")]
async fn a_statement_that_takes_too_long_is_ended() {
    let (other, database) = fresh().await;
    other.write(&shop(), record(&["there"])).await.unwrap();
    let options = Options { pool_size: 1, statement_timeout: ENDLESS, ..options(database.url()) };
    let store = PostgresStore::open(options).await.unwrap();
    let client = database.client().await;
    assert_eq!(statement_timeout(&store, &client).await, "1h");
    client.batch_execute("BEGIN; LOCK TABLE sprag_inbox IN EXCLUSIVE MODE").await.unwrap();
    let (result, ()) = tokio::join!(async { store.write(&shop(), record(&["m"])).await }, cancel_blocked(&client));
    assert!(matches!(&result, Err(Error::Unavailable(text)) if text.contains("57014")), "{result:?}");
    assert!(ask(&store, "there").await.unwrap().own_recorded);
    assert!(!ask(&store, "m").await.unwrap().own_recorded);
    client.batch_execute("ROLLBACK").await.unwrap();
    assert_eq!(store.write(&shop(), record(&["m"])).await.unwrap(), Written::Done);
}

/// The processes that serve the stores on this database.
async fn served_by(client: &Client) -> Vec<i32> {
    let sql = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'sprag' ORDER BY pid";
    client.query(sql, &[]).await.expect("the server lists them").iter().map(|row| row.get(0)).collect()
}

/// A31: a server that says nothing is given up by our own clock. What it still had to say is for nobody: that connection is closed, and the next call has another.
#[tokio::test]
async fn a_connection_with_an_open_call_is_not_lent_again() {
    let server = Server::start(Setup::default());
    let url = server.url("postgres");
    let times = HANG_GUARD;
    let store = PostgresStore::open(Options {
        pool_size: 1,
        statement_timeout: times,
        connect_timeout: times,
        ..options(&url)
    });
    let store = store.await.unwrap();
    store.write(&shop(), record(&["there"])).await.unwrap();
    let client = server.client("postgres").await;
    let before = served_by(&client).await;
    assert_eq!(before.len(), 1);
    server.freeze();
    // A paused clock jumps to the next timeout whenever every task waits.
    tokio::time::pause();
    let result = ask(&store, "there").await;
    tokio::time::resume();
    server.thaw();
    assert!(matches!(&result, Err(Error::Unavailable(text)) if text.contains("timed out")), "{result:?}");
    assert!(!ask(&store, "m").await.unwrap().own_recorded, "not the first call's answer");
    assert!(ask(&store, "there").await.unwrap().own_recorded);
    until("the first connection is closed", async || {
        let now = served_by(&client).await;
        now.len() == 1 && now != before
    })
    .await;
}

/// A32: callers that gave up, while they waited for a connection or while they had one, take none with them.
#[tokio::test(flavor = "multi_thread")]
async fn waiting_callers_that_go_away_cost_no_connection() {
    let (other, database) = fresh().await;
    drop(other);
    let client = database.client().await;
    until("the other store's connections are closed", async || served_by(&client).await.is_empty()).await;
    let store = Arc::new(PostgresStore::open(Options { pool_size: 1, ..options(database.url()) }).await.unwrap());
    let before = served_by(&client).await;
    assert_eq!(before.len(), 1);
    client.batch_execute("BEGIN; LOCK TABLE sprag_state").await.unwrap();
    suite::cancel_waiting_reads(&store, &client).await;
    assert_eq!(served_by(&client).await, before, "the one connection serves them all");
}

/// A server that is there and says nothing: bounded by our own clock, not by the server's.
#[tokio::test(flavor = "multi_thread")]
async fn a_silent_server_is_given_up() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("postgres://u:p@{}/d?sslmode=disable", listener.local_addr().unwrap());
    let options = Options { connect_timeout: Duration::from_millis(200), ..options(&url) };
    let error = PostgresStore::open(options).await.unwrap_err();
    assert!(error.to_string().contains("cannot be reached"), "{error}");
}
