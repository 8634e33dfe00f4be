//! Probes the store after an error, to collect the evidence that [`crate::store_faults`] weighs.

use std::{sync::Arc, time::Duration};

use sprag_clock::random;
use sprag_core::{
    effect::StoreWrite,
    ids::SequenceNumber,
    machine,
    outcome::Failure,
    run::{StateRead, StateWrite, UnitOfWork, Version},
    sql::{Mode, Statement},
};
use sprag_runtime::RunSql as _;
use sprag_store::Error;

use crate::{dead_letters, endpoint::Endpoint, facts::Facts, fence::Fence, sql::Transaction};

/// Endpoint names cannot contain control characters, so handlers cannot reach this state.
const PROBE_NAMESPACE: &str = "\u{1}probe";
/// Larger than a database page, so that the probe notices a full disk.
const PROBE_BYTES: usize = 32 << 10;
const PROBE_TIME: Duration = Duration::from_secs(10);

/// Counts an attempt that ended with `error` after `took`. Returns the delay before the next one, if the store works.
pub(super) async fn record(
    endpoint: &Endpoint,
    fence: Fence<'_>,
    facts: &Facts,
    error: String,
    took: Duration,
) -> Option<Duration> {
    let arrival = facts.arrival();
    let is_in_outage = !probe(endpoint).await;
    // A lock that is still held shows that the broker served this host during the attempt.
    let mut store_works = !is_in_outage && fence.claim.renew().await.is_ok();
    if store_works && dead_letters::is_of_event(arrival) {
        // The note shows operators the error, and tests the tables that the probe does not write.
        let is_first = machine::claims_event(arrival, &facts.identified.answer);
        let note = machine::uncommitted_note(arrival, is_first, endpoint.now(), error.clone());
        store_works = fence.track(note).await.is_ok();
    }
    let step = endpoint.store_faults.count(facts.provenance.key, error, took, store_works, is_in_outage);
    // The jitter separates messages that failed in one shared transaction.
    store_works.then(|| machine::backoff_delay(&endpoint.rules, step).mul_f64(1.0 + random() / 4.0))
}

/// The failure that replaces the next run of a message that has been shown to cause its errors.
pub(super) async fn verdict(endpoint: &Endpoint, message: SequenceNumber) -> Option<Failure> {
    let has_recovered = endpoint.store_faults.is_in_outage(message)? && Box::pin(probe(endpoint)).await;
    endpoint.store_faults.verdict(message, has_recovered, endpoint.lock_duration)
}

/// Whether the store does what every message needs. Stopping the host ends the probe.
async fn probe(endpoint: &Endpoint) -> bool {
    let store = &endpoint.config.store;
    let requests = async {
        endpoint.check_store().await.ok()?;
        let filler = std::iter::repeat_with(|| (random() * f64::from(u32::MAX)) as u32).flat_map(u32::to_le_bytes);
        let (key, value) = (endpoint.config.name.to_string(), Some(filler.take(PROBE_BYTES).collect()));
        let unit = UnitOfWork { writes: vec![StateWrite { key, value, ttl: Some(PROBE_TIME) }], ..Default::default() };
        store.write(&PROBE_NAMESPACE.into(), StoreWrite { unit, ..Default::default() }).await.ok()?;
        if endpoint.rules.inbox && !store.has_separate_inbox() {
            // No key has this version, so the store inserts the record and then rolls back.
            let reads = vec![StateRead::Key { key: "absent".to_owned(), version: Version(-1) }];
            let unit = UnitOfWork { reads, ..Default::default() };
            let write = StoreWrite { record: vec!["probe".into()], unit, ..Default::default() };
            matches!(store.write(&PROBE_NAMESPACE.into(), write).await, Err(Error::StateConflict)).then_some(())?;
        }
        if endpoint.config.engine.is_shared() {
            store.fence(&PROBE_NAMESPACE.into(), &"probe".into()).await.ok()?;
        }
        store.outbox_size().await.ok()?;
        let Some(database) = endpoint.config.sql.clone() else { return Some(()) };
        let statement = Statement {
            text: "SELECT 1".to_owned(),
            parameters: vec![],
            mode: Mode::Untyped,
            max_rows: 1,
            max_bytes: 1 << 10,
            time: PROBE_TIME,
            run_time: PROBE_TIME,
            in_savepoint: false,
            finds_indirect_writes: false,
        };
        Transaction::new(Arc::clone(store), endpoint.config.name.clone(), database).statement(statement).await.ok()?;
        store.sql()?.accepts_writes().then_some(())
    };
    tokio::select! {
        result = requests => result.is_some(),
        () = endpoint.stop.wait() => false,
    }
}
