//! A server that is stopped and started under load (A52, A57).

use std::{sync::atomic::Ordering, time::Instant};

use sprag_store::Error;
use sprag_testkit::databases::suite;

use crate::support::{ask, fake, until};

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_is_no_answer_and_ends_by_itself() {
    let (store, fake) = fake().await;
    suite::deliveries_survive_outages(&store, async |failed| {
        let before = failed.load(Ordering::Relaxed);
        let connections = fake.connections();
        let begun = Instant::now();
        fake.go_down();
        until("all wait", async || failed.load(Ordering::Relaxed) > before + 100).await;
        let (tries, most) = (fake.connections() - connections, 25 + 20 * (begun.elapsed().as_secs() + 1));
        assert!(tries <= most, "{tries} connections were tried in {:?}: a back-off bounds them", begun.elapsed());
        fake.come_up();
    })
    .await;
}

/// A57: while it lasts, the error names the server and what is wrong, not the pool. Connections that the server has closed are not lent.
#[tokio::test(flavor = "multi_thread")]
async fn an_outage_is_named() {
    let (store, fake) = fake().await;
    ask(&store, "m").await.unwrap();
    fake.go_down();
    until("the lost connections are gone", async || {
        matches!(ask(&store, "m").await, Err(Error::Unavailable(text)) if text.contains("localhost:") && text.contains("cannot be reached"))
    })
    .await;
    fake.come_up();
    until("it is back", async || ask(&store, "m").await.is_ok()).await;
}
