//! A server that is stopped and started under load (A52, A57).

use std::sync::atomic::Ordering;

use sprag_store::Error;
use sprag_testkit::databases::{Server, Setup, suite};

use crate::support::{ask, open, until};

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_is_no_answer_and_ends_by_itself() {
    let server = Server::start(Setup::default());
    let store = open(&server.url("postgres")).await;
    suite::deliveries_survive_outages(&store, async |failed| {
        let before = failed.load(Ordering::Relaxed);
        server.stop();
        until("all wait", async || failed.load(Ordering::Relaxed) > before + 20).await;
        server.start_again();
    })
    .await;
}

/// A57: while it lasts, the error names the server and what is wrong, not the pool.
#[tokio::test(flavor = "multi_thread")]
async fn an_outage_is_named() {
    let server = Server::start(Setup::default());
    let store = open(&server.url("postgres")).await;
    server.stop();
    until("the lost connections are gone", async || {
        matches!(ask(&store, "m").await, Err(Error::Unavailable(text)) if text.contains("127.0.0.1:") && text.contains("cannot be reached"))
    })
    .await;
    server.start_again();
    until("it is back", async || ask(&store, "m").await.is_ok()).await;
}
