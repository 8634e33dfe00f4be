//! Several hosts that all insert and all purge, for ten minutes (A48).

use std::time::{Duration, Instant};

use sprag_core::time::Timestamp;
use sprag_sql::SqlStore;
use sprag_store::prelude::*;

use crate::{
    Bench, endpoint, millis,
    purge::{BATCH, Latency, PASS, Part, RETENTION, inserts},
    report::{Report, Spread, verdict},
};

const HOSTS: u32 = 4;
/// Of each host: 200 inserts a second.
const PACE: Duration = Duration::from_millis(5);
const TIME: Duration = Duration::from_secs(600);
const QUICK_TIME: Duration = Duration::from_secs(30);
/// Between a pass that left nothing and the next.
const REST: Duration = Duration::from_secs(5);
/// The case's, in milliseconds.
const WORST_GOAL: f64 = 200.0;

pub(crate) async fn run(bench: &Bench, rows: u64, report: &mut Report) {
    let time = if bench.quick { QUICK_TIME } else { TIME };
    let part = Part {
        store: bench.store().await,
        client: bench.client().await,
        before: sprag_clock::now().before(RETENTION),
        pass: PASS,
    };
    println!(
        "\nhosts: {HOSTS} that insert each {} ms and purge, {} s, {rows} rows, half of them past retention",
        PACE.as_millis(),
        time.as_secs()
    );
    part.client.batch_execute("TRUNCATE sprag_inbox").await.expect("an empty table");
    part.fill("fill", rows / 2, rows).await;
    part.settle().await;
    let before = part.backlog().await;
    let mut hosts = Vec::new();
    for _ in 0..HOSTS {
        let (store, past) = (bench.store().await, part.before);
        hosts.push(tokio::spawn(async move {
            let mut batches = Vec::new();
            let inserts = inserts(&store, PACE, async { batches = purge(&store, past, time).await }).await;
            (inserts, batches)
        }));
    }
    let (mut waits, mut batches) = (Vec::new(), Vec::new());
    for host in hosts {
        let (inserts, purged) = host.await.expect("no insert and no purge fails");
        waits.extend(inserts.iter().map(|insert| insert.took));
        batches.extend(purged);
    }
    let (left, latency) = (part.backlog().await, Latency::of(&waits));
    let deadlocks = bench.server.log().matches("deadlock detected").count();
    println!("  {latency}   goal at most {WORST_GOAL} ms: {}", verdict(latency.worst <= WORST_GOAL));
    println!(
        "  {} batches, each {:.1} ms; rows past retention: {before}, then {left}: {}",
        batches.len(),
        Spread::of(batches),
        verdict(left < before)
    );
    println!("  deadlocks: {deadlocks}: {}", verdict(deadlocks == 0));
    report.put("inbox_hosts_worst_insert_ms", latency.worst);
    report.put("inbox_hosts_deadlocks", deadlocks);
}

/// How long each batch took, in milliseconds. As a host does it, with shorter rests.
async fn purge(store: &SqlStore, past: Timestamp, time: Duration) -> Vec<f64> {
    let (begun, mut batches) = (Instant::now(), Vec::new());
    while begun.elapsed() < time {
        let batch = Instant::now();
        let gone = store.purge_inbox(&endpoint(), past, BATCH).await.expect("a purge");
        batches.push(millis(batch.elapsed()));
        if gone < BATCH {
            tokio::time::sleep(REST.min(time.saturating_sub(begun.elapsed()))).await;
        }
    }
    batches
}
