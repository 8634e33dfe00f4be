//! Distinguishes a store error that one message causes from an outage.
//!
//! An error code cannot do that: a trigger or an extension may raise any code, or end the connection. So each error is
//! followed by a probe of the store. A message that keeps failing while the probe succeeds is the cause, and its event
//! fails. Each host counts for itself, in memory.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use sprag_clock::random;
use sprag_core::{
    effect::StoreWrite,
    ids::SequenceNumber,
    machine,
    outcome::{Failure, kind},
    run::{StateRead, StateWrite, UnitOfWork, Version},
    sql::Statement,
};
use sprag_runtime::RunSql as _;
use sprag_store::Error;
use tokio::time::Instant;

use crate::{context::ClaimContext, dead_letters, endpoint::Endpoint, facts::Facts, sql::Transaction};

/// Errors in a row, each followed by a successful probe, that fail the event.
const MAX_ERRORS: u32 = 5;
/// A message that crashes the database causes a real outage each time. So many in a row are no coincidence.
const MAX_OUTAGES: u32 = 15;
/// An attempt that took longer may have waited for the lock of a dead host, which ends shortly after its lease.
const SLOW: Duration = Duration::from_secs(2);
const AFTER_LEASE: Duration = Duration::from_secs(20);
/// An entry this old belongs to a message that another host has settled.
const FORGET_AFTER: Duration = Duration::from_secs(600);

/// Endpoint names cannot contain control characters, so handlers cannot reach this state.
const PROBE_NAMESPACE: &str = "\u{1}probe";
/// Larger than a database page, so that the probe notices a full disk.
const PROBE_BYTES: usize = 32 << 10;
const PROBE_TIME: Duration = Duration::from_secs(10);

/// The messages of one endpoint whose last attempt ended with a store error.
#[derive(Default)]
pub(crate) struct StoreFaults(Mutex<HashMap<SequenceNumber, Suspect>>);

struct Suspect {
    error: String,
    errors: u32,
    outages: u32,
    /// The last error came with an outage, which is counted once it is over.
    is_in_outage: bool,
    has_fast_error: bool,
    counted_since: Instant,
    updated: Instant,
}

impl StoreFaults {
    /// A suspect is not batched, so that its error is attributed to it alone.
    pub(crate) fn is_suspect(&self, message: SequenceNumber) -> bool {
        self.0.lock().contains_key(&message)
    }

    /// For the members of a batch that could not be committed.
    pub(crate) fn suspect(&self, message: SequenceNumber) {
        self.update(message, |_| {});
    }

    pub(crate) fn forget(&self, message: SequenceNumber) {
        self.0.lock().remove(&message);
    }

    fn update<T>(&self, message: SequenceNumber, change: impl FnOnce(&mut Suspect) -> T) -> T {
        let (mut suspects, now) = (self.0.lock(), Instant::now());
        if suspects.len() == suspects.capacity() {
            suspects.retain(|_, suspect| now - suspect.updated < FORGET_AFTER);
        }
        let suspect = suspects.entry(message).or_insert_with(|| Suspect {
            error: String::new(),
            errors: 0,
            outages: 0,
            is_in_outage: false,
            has_fast_error: false,
            counted_since: now,
            updated: now,
        });
        suspect.updated = now;
        change(suspect)
    }
}

/// Counts an attempt that ended with `error` after `took`. Returns the delay before the next one, if the store works.
pub(crate) async fn record(
    context: ClaimContext<'_>,
    facts: &Facts,
    error: String,
    took: Duration,
) -> Option<Duration> {
    let (endpoint, arrival) = (context.endpoint, facts.arrival());
    let is_in_outage = !probe(endpoint).await;
    // A lock that is still held shows that the broker served this host during the attempt.
    let mut store_works = !is_in_outage && context.claim.renew().await.is_ok();
    if store_works && dead_letters::is_of_event(arrival) {
        // The note shows operators the error, and tests the tables that the probe does not write.
        let note = machine::uncommitted_note(arrival, endpoint.now(), error.clone());
        store_works = endpoint.config.store.write(&endpoint.config.name, note).await.is_ok();
    }
    let errors = endpoint.store_faults.update(facts.provenance.key, |suspect| {
        if suspect.errors == 0 {
            (suspect.counted_since, suspect.has_fast_error) = (Instant::now(), false);
        }
        suspect.errors = if store_works { suspect.errors.saturating_add(1) } else { 0 };
        suspect.has_fast_error |= took < SLOW;
        (suspect.error, suspect.is_in_outage) = (error, is_in_outage);
        suspect.errors
    });
    // The verdict needs no long delay. The jitter separates messages that failed in one shared transaction.
    let step = if errors < MAX_ERRORS { errors } else { 1 };
    store_works.then(|| machine::backoff_delay(&endpoint.rules, step).mul_f64(1.0 + random() / 4.0))
}

/// The failure that replaces the next run of a message that has been shown to cause its errors.
pub(crate) async fn verdict(endpoint: &Endpoint, message: SequenceNumber) -> Option<Failure> {
    let was_in_outage = endpoint.store_faults.0.lock().get(&message)?.is_in_outage;
    let has_recovered = was_in_outage && Box::pin(probe(endpoint)).await;
    endpoint.store_faults.update(message, |suspect| {
        if has_recovered {
            (suspect.outages, suspect.is_in_outage) = (suspect.outages + 1, false);
        }
        let has_waited =
            suspect.has_fast_error || suspect.counted_since.elapsed() >= endpoint.lock_duration + AFTER_LEASE;
        let evidence = if suspect.errors >= MAX_ERRORS && has_waited {
            format!("{MAX_ERRORS} attempts failed while the store served other requests")
        } else if suspect.outages >= MAX_OUTAGES {
            format!("the store went down during each of {MAX_OUTAGES} attempts")
        } else {
            return None;
        };
        // If the failure cannot be committed either, the cause was wider, and the message gets new attempts.
        (suspect.errors, suspect.outages) = (0, 0);
        let error = suspect.error.replace("the store is not available: ", "");
        Some(Failure::new(kind::STORE_ERROR, format!("{error} ({evidence})")))
    })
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
            typed: false,
            max_rows: 1,
            max_bytes: 1 << 10,
            time: PROBE_TIME,
            run_time: PROBE_TIME,
        };
        Transaction::new(Arc::clone(store), endpoint.config.name.clone(), database).statement(statement).await.ok()?;
        store.sql()?.accepts_writes().then_some(())
    };
    tokio::select! {
        result = requests => result.is_some(),
        () = endpoint.stop.wait() => false,
    }
}
