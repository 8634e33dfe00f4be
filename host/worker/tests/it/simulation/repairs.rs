//! Group repairs as stored jobs: each one completes, and acts on each of its members exactly once.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use sprag_api::{Caller, Error, GroupAction, jobs::JobQuery, view::GroupResult};
use sprag_core::{
    action::{ActionKind, ActionState},
    ids::EventId,
    outcome::Outcome,
    run::{End, StateRead, StateWrite, UnitOfWork},
};
use sprag_macros::async_trait;
use sprag_operations::OperationsConfig;
use sprag_runtime::RunInput;
use sprag_store::{
    jobs::Jobs,
    membership::Membership,
    query::{AuditFilter, EventRow, FailureGroup, Page},
};
use sprag_testkit::faulty_store::Call;
use sprag_transport::{EntityMonitor as _, MessageSender as _};
use tokio::time::sleep;

use super::{
    cluster::{Application, Cluster, Environment, Host, HostParts, Services, Topology},
    driver::Scenario,
    faults::{Fault, Process},
    random::{between, millis, one_in, pick},
    storage::{READABLE, Storage},
    trace::Trace,
};
use crate::world::{SOURCE, STORE_FAILED, Script, Setup, event, fails, operator};

const BATCH_SIZE: usize = 2;
const POLL: Duration = Duration::from_millis(500);
const RESUMED: &str = "job that continued in the background";

/// The prefixes of event ids: one fails until the first repair, one always, and one never.
const REPAIRABLE: &str = "repairable";
const BROKEN: &str = "broken";
const PARKED: &str = "parked";

pub(super) struct Repairs {
    topology: Topology,
    /// Each session with its events.
    sessions: Vec<(String, Vec<String>)>,
    started: Mutex<Vec<Repair>>,
    trace: Arc<Trace>,
}

#[derive(Clone)]
struct Repair {
    /// Also the reason in the audit log.
    job: String,
    /// In order of arrival.
    members: Vec<EventId>,
}

#[async_trait]
impl Application for Repairs {
    async fn start(self: Arc<Self>, parts: &HostParts) -> Services {
        let membership = (self.topology != Topology::Embedded).then(Membership::generate);
        let process = Arc::clone(&parts.process);
        let script = Script::new(&parts.setup, move |input, _| Arc::clone(&self).handle(input, Arc::clone(&process)));
        let operations = sprag_operations::build(OperationsConfig {
            jobs: Jobs::new(Arc::clone(&parts.endpoint.store), membership),
            batch_size: BATCH_SIZE,
            ..parts.operations_config(&script)
        });
        let jobs = Arc::clone(&operations.jobs);
        Services { background: Box::pin(async move { jobs.resume_jobs().await }), ..Services::new(script, operations) }
    }
}

impl Scenario for Repairs {
    fn draw(topology: Topology, trace: Arc<Trace>) -> (Environment, Self) {
        let mut sessions = Vec::new();
        let mut messages = 0;
        for number in 0..between(5, 9) {
            let mut events = vec![format!("{}-{number}", pick(&[REPAIRABLE, BROKEN]))];
            events.extend(one_in(2).then(|| format!("{PARKED}-{number}")));
            messages += events.len() as u32;
            sessions.push((format!("s{number}"), events));
        }
        let mut faults = Vec::new();
        for _ in 0..between(2, 6) {
            // The first repair begins after one write per message.
            let (call, earlier) = *pick(&[(Call::Actions, 0), (Call::Write, messages)]);
            let fault = Fault::draw(topology, 25);
            faults.push(Fault { call, nth: earlier + fault.nth, ..fault });
        }
        let setup = Setup { deliveries: 30, concurrency: between(1, 8) as usize, ..Setup::default() };
        (Environment { topology, setup, faults }, Self { topology, sessions, started: Mutex::default(), trace })
    }

    fn expected_occurrences(_: Topology) -> Vec<&'static str> {
        vec![RESUMED]
    }

    async fn workload(&self, cluster: &Cluster) {
        let messages = self.sessions.iter().flat_map(|(session, ids)| ids.iter().map(|id| event(session, id)));
        let broker = cluster.any_host().await.storage.broker.clone();
        broker.send(&SOURCE.into(), messages.collect()).await.expect("no fault precedes the first message");
        drop(broker);
        let mut kind = ActionKind::Resubmit;
        loop {
            let failures = cluster.read(wait_for_failures).await;
            if failures.is_empty() {
                return;
            }
            self.repair(cluster, kind, &failures).await;
            kind = ActionKind::Skip;
        }
    }

    async fn backlog(&self, storage: &Storage) -> Option<String> {
        storage.backlog().await
    }

    async fn violations(&self, cluster: &Cluster) -> Vec<String> {
        let repairs = self.started.lock().clone();
        let mut violations = cluster.read(async |storage| self.check_events(storage, &repairs).await).await;
        for repair in &repairs {
            violations.extend(cluster.read(async |storage| self.check_job(storage, repair).await).await);
        }
        violations
    }
}

/// The failed events in order of arrival, once the workers have nothing left to do.
async fn wait_for_failures(storage: &Storage) -> Vec<EventRow> {
    loop {
        sleep(POLL).await;
        let source = storage.broker.describe(&SOURCE.into()).await.expect(READABLE);
        if source.active + source.scheduled == 0 {
            let mut rows = storage.events().await;
            rows.retain(|row| row.outcome.outcome == Outcome::Failed);
            rows.sort_by_key(|row| row.ordinal);
            return rows;
        }
    }
}

impl Repairs {
    /// A success appends the event's id to its session's key.
    async fn handle(self: Arc<Self>, input: RunInput, process: Arc<Process>) -> (End, UnitOfWork) {
        let id = input.event_id.as_str();
        let mut unit = UnitOfWork::default();
        sprag_runtime::waiting::outside(sleep(millis(&[(3, 0), (1, 2_000)]))).await;
        process.wait_until_running().await;
        self.trace.log(&process.name, format_args!("{id} runs"));
        if id.starts_with(BROKEN) || id.starts_with(REPAIRABLE) && self.started.lock().is_empty() {
            return (fails("planned"), unit);
        }
        let key = input.session.as_ref().expect("every message has a session").to_string();
        let Ok(stored) = input.state.get(&input.endpoint, &key).await else {
            return (End::transient(STORE_FAILED), unit);
        };
        let (list, version) = stored.unwrap_or_default();
        unit.reads.push(StateRead::Key { key: key.clone(), version });
        unit.writes.push(StateWrite { key, value: Some([&list[..], id.as_bytes(), b" "].concat().into()), ttl: None });
        (End::Done, unit)
    }

    /// Repeats the request only until its job is stored, and then waits for the job's end.
    async fn repair(&self, cluster: &Cluster, kind: ActionKind, failures: &[EventRow]) {
        let job = format!("job-{}", self.started.lock().len());
        let members = failures.iter().map(|row| row.outcome.event_id.clone()).collect();
        self.started.lock().push(Repair { job: job.clone(), members });
        let keys = failures.iter().filter_map(|row| FailureGroup::key_of_event(&row.endpoint, &row.outcome));
        let keys = Vec::from_iter(keys).join(",");
        let caller = Caller { job: Some(job.clone()), ..operator() };
        let request = GroupAction { reason: Some(job.clone()), ..GroupAction::default() };
        let finish = async |host: &Host| {
            let find = || host.operations.jobs.job(&job, JobQuery::default());
            if matches!(find().await, Err(Error::NotFound(_))) {
                host.operations.actions.act_on_group(kind, &keys, request.clone(), &caller).await?;
            }
            let found = find().await?;
            found.ended_at.ok_or_else(|| Error::Unavailable(format!("it is {} at {}", found.state, found.done)))
        };
        cluster.insist(&job, finish).await;
    }

    async fn check_job(&self, storage: &Storage, Repair { job, members }: &Repair) -> Option<String> {
        let jobs = Jobs::new(Arc::clone(&storage.store), None);
        let record = jobs.get(job).await.expect(READABLE).expect("the job has ended");
        if record.runs > 1 {
            self.trace.count(RESUMED);
        }
        let Some(result) = jobs.result::<GroupResult>(job).await.expect(READABLE) else {
            return Some(format!("job: {job} has failed: {:?}", record.error));
        };
        if result.actions.len() != members.len() || !result.refused.is_empty() {
            return Some(format!("job: {job} has the members {members:?}, but reports {result:?}"));
        }
        let mut entries = storage.store.audit(&AuditFilter::default(), &Page::default()).await.expect(READABLE).items;
        entries.retain(|row| row.entry.reason.as_ref() == Some(job));
        let [row] = &entries[..] else { return Some(format!("audit: {job} has {} entries", entries.len())) };
        let is_exact = row.entry.count == members.len() as u64
            && row.actions.iter().filter_map(|action| action.event_id.as_ref()).eq(members)
            && row.actions.iter().all(|action| matches!(action.state, ActionState::Applied { .. }));
        (!is_exact).then(|| format!("audit: {job} has the members {members:?}, but the entry {row:?}"))
    }

    /// A second resubmission would add a failure to a broken event, or an effect to a repairable one.
    async fn check_events(&self, storage: &Storage, repairs: &[Repair]) -> Vec<String> {
        let state = storage.state().await;
        let mut violations = Vec::new();
        for (session, ids) in &self.sessions {
            let mut expected = Vec::new();
            for id in ids {
                let history = storage.history(id).await;
                let failures = history.iter().filter(|line| line.outcome == Some(Outcome::Failed)).count();
                let actions = repairs.iter().filter(|repair| repair.members.contains(&id.as_str().into())).count();
                if failures != actions {
                    violations.push(format!("effects: {id} has {failures} failures for {actions} repairs"));
                }
                // Three crashes during its runs fail any event, and a later repair then skips it.
                let last_failure = history.iter().rfind(|line| line.outcome == Some(Outcome::Failed));
                let has_crashed =
                    last_failure.and_then(|line| line.error.as_ref()).is_some_and(|it| it.kind == "host-ended");
                let is_skipped = history.iter().any(|line| line.outcome == Some(Outcome::Skipped));
                let has_no_effect = id.starts_with(BROKEN) || (has_crashed && is_skipped);
                expected.extend((!has_no_effect).then_some(id));
            }
            let committed = state.get(session).map_or("", String::as_str);
            if !committed.split_whitespace().eq(expected) {
                violations.push(format!("effects: of {ids:?}, these have committed: {committed}"));
            }
        }
        violations
    }
}
