//! Duplicates that arrive within a short inbox retention and then wait beyond it, in the queue and behind a block.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use sprag_api::{Pause, Reason};
use sprag_core::{
    action::ActionKind,
    effect::HistoryKind,
    ids::EndpointName,
    outcome::Outcome,
    run::{End, StateWrite, UnitOfWork},
    time::Timestamp,
};
use sprag_macros::async_trait;
use sprag_runtime::RunInput;
use sprag_store::{
    EventPurge,
    query::{InboxFilter, Page},
};
use sprag_transport::MessageSender as _;
use sprag_worker::InboxConfig;
use tokio::time::sleep;

use super::{
    cluster::{Application, Cluster, Environment, Host, HostParts, Services, Topology},
    driver::Scenario,
    faults::{Fault, Process},
    random::{between, millis, one_in},
    storage::{READABLE, Storage},
    trace::Trace,
};
use crate::world::{ENDPOINT, SOURCE, Script, Setup, event, fails, operator, wish_for};

const RETENTION: Duration = Duration::from_secs(8);
const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);
/// Long enough for a record to expire and for several purges to follow.
const DELAY: Duration = Duration::from_secs(13);
const POLL: Duration = Duration::from_millis(500);

const SESSION: &str = "a";
/// Its duplicate waits in the queue, during a pause or behind [`SLOW`].
const QUEUED: &str = "queued";
/// Its first run takes [`DELAY`].
const SLOW: &str = "slow";
/// Its two copies are parked behind [`SHORT_BLOCK`], with [`LONG_BLOCK`] between them.
const PARKED: &str = "parked";
/// Its first run fails.
const SHORT_BLOCK: &str = "short-block";
/// Its first run fails, and the operator resubmits it only after [`DELAY`].
const LONG_BLOCK: &str = "long-block";

pub(super) struct Retention {
    pauses: bool,
    /// Leaves only the inbox record to detect the queued duplicate.
    purges_history: bool,
    /// From the first success to the queued duplicate.
    duplicate_after: Duration,
    /// The number of each event's runs, on all hosts.
    runs: Mutex<HashMap<String, u32>>,
    /// Each event that was sent, and when the broker accepted it.
    accepted: Mutex<Vec<(&'static str, Timestamp)>>,
    trace: Arc<Trace>,
}

#[async_trait]
impl Application for Retention {
    async fn start(self: Arc<Self>, parts: &HostParts) -> Services {
        let process = Arc::clone(&parts.process);
        let script = Script::new(&parts.setup, move |input, _| run(input, Arc::clone(&process), Arc::clone(&self)));
        let operations = parts.operations(&script);
        Services::new(script, operations)
    }
}

impl Scenario for Retention {
    fn draw(topology: Topology, trace: Arc<Trace>) -> (Environment, Self) {
        let setup = Setup {
            // More than the faults can use up.
            deliveries: 30,
            runs_ahead: one_in(2),
            latency: millis(&[(1, 3)]),
            remembers: InboxConfig { retention: RETENTION, cleanup_interval: CLEANUP_INTERVAL, ..Default::default() },
            ..Setup::default()
        };
        let faults = (0..between(2, 4)).map(|_| Fault::draw(topology, 12)).collect();
        let scenario = Self {
            pauses: one_in(2),
            purges_history: topology != Topology::ServiceBus && !one_in(4),
            duplicate_after: millis(&[(1, 0), (2, 6_000)]),
            runs: Mutex::default(),
            accepted: Mutex::default(),
            trace,
        };
        (Environment { topology, setup, faults }, scenario)
    }

    fn expected_occurrences(_: Topology) -> Vec<&'static str> {
        vec!["delayed duplicate of queued", "delayed duplicate of parked"]
    }

    async fn workload(&self, cluster: &Cluster) {
        self.delay_in_queue(cluster).await;
        for id in [SHORT_BLOCK, PARKED, LONG_BLOCK, PARKED] {
            self.send(cluster, id).await;
        }
    }

    /// The operator, who resubmits each failure.
    async fn background(&self, cluster: &Cluster) {
        loop {
            sleep(POLL).await;
            let rows = cluster.read(async |storage| storage.events().await).await;
            for row in rows {
                let id = row.outcome.event_id.as_str();
                let is_due = id != LONG_BLOCK || sprag_clock::now() >= row.outcome.at.after(DELAY);
                if self.purges_history && row.outcome.outcome == Outcome::Failed && !is_due {
                    cluster.read(async |storage| drop_history(storage).await).await;
                }
                if row.outcome.outcome != Outcome::Failed || row.open_action.is_some() || !is_due {
                    continue;
                }
                let host = cluster.any_host().await;
                let request = wish_for(ActionKind::Resubmit, id, None);
                let result = match host.process.run(host.operations.actions.act(request, &operator())).await {
                    Ok(Ok(_)) => "is accepted".to_owned(),
                    Ok(Err(error)) => format!("fails: {error}"),
                    Err(_) => "gets no response".to_owned(),
                };
                self.trace.log("operator", format_args!("resubmit {id} through {} {result}", host.process.name));
            }
        }
    }

    async fn backlog(&self, storage: &Storage) -> Option<String> {
        storage.backlog().await
    }

    async fn violations(&self, cluster: &Cluster) -> Vec<String> {
        // Nothing waits any more, so every record is purged in this time.
        sleep(DELAY).await;
        cluster.read(async |storage| self.check(storage).await).await
    }
}

impl Retention {
    async fn delay_in_queue(&self, cluster: &Cluster) {
        let endpoint: EndpointName = ENDPOINT.into();
        let caller = operator();
        self.send(cluster, QUEUED).await;
        while cluster.read(async |storage| commit_times(storage, QUEUED).await).await.is_empty() {
            sleep(POLL).await;
        }
        if self.pauses {
            let pause = async |host: &Host| {
                host.operations
                    .endpoints
                    .pause_endpoint(&endpoint, Pause { reason: "planned".to_owned() }, &caller)
                    .await
            };
            cluster.insist("pause", pause).await;
        } else {
            self.send(cluster, SLOW).await;
        }
        sleep(self.duplicate_after).await;
        self.send(cluster, QUEUED).await;
        if self.purges_history {
            cluster.read(async |storage| purge_history(storage).await).await;
            self.trace.log("operator", "has purged the history");
        }
        sleep(DELAY).await;
        if self.pauses {
            let resume = async |host: &Host| {
                host.operations.endpoints.resume_endpoint(&endpoint, Reason::default(), &caller).await
            };
            cluster.insist("resume", resume).await;
        }
    }

    /// Sends the message until the broker acknowledges it, as a producer would.
    async fn send(&self, cluster: &Cluster, id: &'static str) {
        let source = SOURCE.into();
        loop {
            let host = cluster.any_host().await;
            let sending = host.storage.broker.send(&source, vec![event(SESSION, id)]);
            if let Ok(result) = host.process.run(sending).await {
                result.expect("the broker takes the message");
                break;
            }
        }
        self.trace.log("producer", format_args!("{id} is accepted"));
        self.accepted.lock().push((id, sprag_clock::now()));
    }

    async fn check(&self, storage: &Storage) -> Vec<String> {
        let mut violations = Vec::new();
        for id in [QUEUED, SLOW, PARKED, SHORT_BLOCK, LONG_BLOCK] {
            violations.extend(self.check_event(storage, id).await.err());
        }
        let records = storage.store.inbox(&InboxFilter::default(), &Page::default()).await.expect(READABLE).items;
        if !records.is_empty() {
            violations.push(format!("retention: {} expired records were not purged", records.len()));
        }
        violations
    }

    async fn check_event(&self, storage: &Storage, id: &str) -> Result<(), String> {
        let last_accepted = self.accepted.lock().iter().filter(|(sent, _)| *sent == id).map(|(_, at)| *at).max();
        let Some(last_accepted) = last_accepted else { return Ok(()) };
        let commits = commit_times(storage, id).await;
        let Some(first) = commits.iter().min() else { return Err(format!("loss: {id} has not taken effect")) };
        let expired_at = first.after(RETENTION);
        // A fault has delayed the producer, so the last copy may run again.
        if last_accepted >= expired_at {
            return Ok(());
        }
        if commits.len() > 1 {
            return Err(format!("retention: {id} took effect {} times, but every copy arrived in time", commits.len()));
        }
        let history = storage.history(id).await;
        if history.iter().any(|line| line.kind == HistoryKind::Duplicate && line.at > expired_at) {
            self.trace.count(&format!("delayed duplicate of {id}"));
        }
        Ok(())
    }
}

/// Each run writes the time of its end under a key of its own.
async fn run(input: RunInput, process: Arc<Process>, scenario: Arc<Retention>) -> (End, UnitOfWork) {
    process.hang_if_crashed().await;
    let id = input.event_id.to_string();
    let number = *scenario.runs.lock().entry(id.clone()).and_modify(|runs| *runs += 1).or_insert(1);
    scenario.trace.log(&process.name, format_args!("{id} run {number} begins"));
    if number == 1 && id == SLOW {
        sleep(DELAY).await;
        process.hang_if_crashed().await;
    }
    if number == 1 && (id == SHORT_BLOCK || id == LONG_BLOCK) {
        return (fails("planned"), UnitOfWork::default());
    }
    let ended_at = sprag_clock::now().0.to_string();
    let write = StateWrite { key: format!("effect/{id}/{number}"), value: Some(ended_at.into()), ttl: None };
    (End::Done, UnitOfWork { writes: vec![write], ..UnitOfWork::default() })
}

/// When each of the event's committed runs ended.
async fn commit_times(storage: &Storage, id: &str) -> Vec<Timestamp> {
    let prefix = format!("effect/{id}/");
    let state = storage.state().await;
    let effects = state.iter().filter(|(key, _)| key.starts_with(&prefix));
    effects.map(|(_, millis)| Timestamp(millis.parse().expect("the handler wrote a number"))).collect()
}

async fn purge_history(storage: &Storage) {
    let before = sprag_clock::now().after(POLL);
    let request = EventPurge { endpoint: ENDPOINT.into(), outcome: Outcome::Completed, before, history: true };
    storage.store.purge_events(&request, 100).await.expect(READABLE);
}

/// Acts like a full engine, which must keep the event that identifies the parked duplicate.
async fn drop_history(storage: &Storage) {
    storage.broker.drop_history(&[ENDPOINT.into()], 0, Default::default()).await.expect(READABLE);
}
