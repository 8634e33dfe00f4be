//! What the inbox costs a whole host, where it is on PostgreSQL: the same messages with and without, in turn.

use std::{path::Path, sync::Arc};

use serde_json::json;
use sprag_postgres::{Options, PostgresStore};
use sprag_store::Store;
use sprag_testkit::databases::{Server, Setup};

use crate::{
    Report, Spread,
    host::{self, Kept},
    verdict,
};

/// What it should reach: with the inbox, so much of without.
const GOAL: f64 = 0.8;

/// As in `host/storage/postgres/benches/inbox`: commits are durable, and the server has production-sized buffers.
const SETTINGS: [(&str, &str); 5] = [
    ("fsync", "on"),
    ("synchronous_commit", "on"),
    ("full_page_writes", "on"),
    ("shared_buffers", "1GB"),
    ("max_wal_size", "4GB"),
];

pub(crate) fn cost(executor: &tokio::runtime::Runtime, base: &Path, quick: bool, report: &mut Report) {
    let (rounds, messages) = if quick { (3, 20_000) } else { (5, 60_000) };
    let settings = SETTINGS.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let server = Server::start(Setup { settings, ..Setup::default() });
    let url = server.url("postgres").replace("sslmode=prefer", "sslmode=disable");
    let store: Arc<dyn Store> =
        Arc::new(executor.block_on(PostgresStore::open(Options::new(&url))).expect("the server is there"));
    println!("\ninbox on PostgreSQL, end to end, {messages} messages, {rounds} rounds in turn: median (least to most)");
    for (name, what, with, without) in [
        (
            "inbox_beside",
            "the inbox alone is there, all else in the embedded engine",
            Kept { inbox: true, beside: Some(Arc::clone(&store)), store: None },
            Kept { inbox: false, beside: None, store: None },
        ),
        (
            "inbox_with_store",
            "everything that the endpoint remembers is there",
            Kept { inbox: true, beside: None, store: Some(Arc::clone(&store)) },
            Kept { inbox: false, beside: None, store: Some(store) },
        ),
    ] {
        let (mut on, mut off, mut ratios) = (vec![], vec![], vec![]);
        for round in 0..rounds {
            let run = |kept: &Kept| {
                let dir = base.join(format!("{name}-{round}-{}", kept.inbox));
                std::fs::create_dir(&dir).expect("a folder");
                let empty = "TRUNCATE sprag_inbox, sprag_final, sprag_decision, sprag_event, sprag_history, sprag_outbox; CHECKPOINT";
                executor
                    .block_on(async { server.client("postgres").await.batch_execute(empty).await })
                    .expect("it may");
                let rate = executor.block_on(host::end_to_end(&dir, messages, 0, kept.clone()));
                std::fs::remove_dir_all(&dir).expect("removed");
                rate
            };
            // In another order each time.
            let (with, without) = match round % 2 {
                0 => (run(&with), run(&without)),
                _ => {
                    let without = run(&without);
                    (run(&with), without)
                }
            };
            on.push(with);
            off.push(without);
            ratios.push(with / without);
        }
        let (on, off, ratio) = (Spread::of(on), Spread::of(off), Spread::of(ratios));
        println!("  {what}");
        println!("    without an inbox     {off} messages/s");
        println!("    with                 {on} messages/s");
        println!("    of that              {ratio:.2}   goal {GOAL}: {}", verdict(ratio.median >= GOAL));
        report.put(name, json!({ "with_per_s": on.json(), "without_per_s": off.json(), "ratio": ratio.json() }));
    }
}
