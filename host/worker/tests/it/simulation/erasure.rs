//! Erases one session in the middle of the [`Requests`] workload, often while a limit holds its messages back.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use sprag_api::erasure::{Forget, NotReached};
use sprag_core::call;
use sprag_embedded::Engine;
use sprag_engine::{Eraser, QueueCounts, Selection};
use sprag_macros::async_trait;
use sprag_operations::{
    OperationsConfig,
    erasure::{ErasureConfig, Remnants},
};
use sprag_testkit::faulty_store::{Call, Interceptor};
use sprag_transport::{EntityMonitor as _, MessageBrowser as _, Part};
use tokio::time::sleep;

use super::{
    cluster::{Application, Cluster, Environment, Host, HostParts, LOCK_DURATION, Services, Topology},
    driver::Scenario,
    faults::{Fault, FaultKind},
    random::{between, millis, one_in},
    requests::{
        Requests, Version,
        plan::{Event, Plan, message_id_of},
    },
    storage::{READABLE, Storage},
    trace::{Step, Trace},
};
use crate::{
    limits::limits,
    world::{OUT, SOURCE, operator},
};

const SESSION: &str = "a";
const OTHER_SESSION: &str = "b";

pub(super) struct Erasure {
    requests: Arc<Requests>,
    /// From the last request to the erasure.
    delay: Duration,
    /// When the first pass over the queues ended.
    begun: Mutex<Option<Step>>,
}

#[async_trait]
impl Application for Erasure {
    async fn start(self: Arc<Self>, parts: &HostParts) -> Services {
        let script = self.requests.script(parts, Version::Live);
        let engine = parts.storage.broker.clone();
        let queues = Arc::new(ObservedEraser { engine, faults: Arc::clone(&parts.faults), scenario: self });
        let config = ErasureConfig { queues, store: parts.endpoint.records.clone(), remnants: Arc::new(NoRemnants) };
        let operations =
            sprag_operations::build(OperationsConfig { erasure: Some(config), ..parts.operations_config(&script) });
        Services::new(script, operations)
    }
}

impl Scenario for Erasure {
    fn draw(topology: Topology, trace: Arc<Trace>) -> (Environment, Self) {
        let (mut environment, _) = Plan::draw(topology);
        let setup = &mut environment.setup;
        setup.sessions |= setup.lease.is_none() && one_in(2);
        setup.limits = match between(1, 4) {
            1 => limits(None, None, Some(1)),
            2 => limits(Some("2/s"), None, None),
            _ => Default::default(),
        };
        let mut plan = Plan::draw_requests(between(5, 9), setup.inbox, true);
        for event in &mut plan.events {
            event.is_erased = !one_in(3);
            event.runs.iter_mut().for_each(|run| run.duration += millis(&[(1, 0), (1, 1_000)]));
            for request in plan.requests.iter_mut().filter(|request| request.id == event.id) {
                request.session = if event.is_erased { SESSION } else { OTHER_SESSION };
                request.delay /= 20;
                request.timeout = Duration::ZERO;
            }
        }
        if topology == Topology::Shared && one_in(2) {
            // Long enough to lose the lock of a run, and for the other host to erase the session meanwhile.
            let duration = LOCK_DURATION + Duration::from_secs(3);
            let kind = FaultKind::Suspend;
            environment.faults.push(Fault {
                call: Call::Check,
                nth: between(1, 15),
                kind,
                delay: millis(&[(1, 300)]),
                duration,
            });
        }
        let delay = millis(&[(2, 300), (1, 4_000)]);
        (environment, Self { requests: Arc::new(Requests::new(plan, trace)), delay, begun: Mutex::default() })
    }

    fn expected_occurrences(_: Topology) -> Vec<&'static str> {
        vec!["erasure during a run", "erasure of a message that never ran"]
    }

    /// The applications have stopped sending when the erasure begins, as the manual asks.
    async fn workload(&self, cluster: &Cluster) {
        self.requests.workload(cluster).await;
        sleep(self.delay).await;
        let forget = async |host: &Host| {
            let request = Forget {
                sessions: vec![SESSION.into()],
                state_prefixes: vec![format!("{SESSION}/")],
                reason: Some("planned".to_owned()),
                all_endpoints: true,
                confirm: true,
                ..Forget::default()
            };
            host.operations.erasure.forget(request, &operator()).await
        };
        cluster.insist("forget", forget).await;
    }

    async fn background(&self, cluster: &Cluster) {
        self.requests.background(cluster).await;
    }

    async fn backlog(&self, storage: &Storage) -> Option<String> {
        self.requests.backlog(storage).await
    }

    async fn violations(&self, cluster: &Cluster) -> Vec<String> {
        let mut violations = self.requests.violations(cluster).await;
        violations.extend(self.erased_events().filter_map(|event| self.check_runs(event).err()));
        let remains = cluster.read(async |storage| self.find_remains(storage).await).await;
        if !remains.is_empty() {
            violations.push(format!("erasure: the session still has {}", remains.join(", ")));
        }
        violations
    }
}

impl Erasure {
    fn erased_events(&self) -> impl Iterator<Item = &Event> {
        self.requests.plan.events.iter().filter(|event| event.is_erased)
    }

    /// No run begins once the erasure has, except for a message that an operator has sent since.
    fn check_runs(&self, event: &Event) -> Result<(), String> {
        let Requests { record, trace, .. } = &*self.requests;
        let record = record.event(&event.id);
        let begun = self.begun.lock().expect("the erasure has succeeded");
        let begun_at = trace.time_of(begun);
        if record.runs.iter().any(|run| run.began < begun && run.ended_at.is_some_and(|end| end > begun_at)) {
            trace.count("erasure during a run");
        }
        if record.runs.is_empty() {
            trace.count("erasure of a message that never ran");
        }
        let Some(late) = record.runs.iter().find(|run| run.began > begun) else { return Ok(()) };
        if record.effective_actions().any(|it| it.requested < late.began && it.returned.is_none_or(|step| step > begun))
        {
            return Ok(());
        }
        let delay = late.began_at.since(begun_at);
        Err(format!("erasure: {} ran on {} {delay:?} after the erasure had begun", late.request, late.host))
    }

    async fn find_remains(&self, storage: &Storage) -> Vec<String> {
        let mut remains = Vec::new();
        let rows = storage.events().await;
        let state = storage.state().await;
        for Event { id, .. } in self.erased_events() {
            let found = [
                (rows.iter().any(|row| message_id_of(row.outcome.event_id.as_str()) == id), "event"),
                (!storage.history(id).await.is_empty(), "history"),
                (state.contains_key(&call::key(id)), "call record"),
            ];
            remains
                .extend(found.into_iter().filter(|(is_found, _)| *is_found).map(|(_, it)| format!("the {it} of {id}")));
        }
        let prefix = format!("{SESSION}/");
        remains.extend(state.keys().filter(|key| key.starts_with(&prefix)).map(|key| format!("the key {key:?}")));
        let places = [Part::Active, Part::Scheduled, Part::Parked, Part::DeadLetters].map(|part| (SOURCE, part));
        for (entity, part) in places.into_iter().chain([(OUT, Part::Active)]) {
            let messages = storage.peek(entity, part).await;
            if messages.iter().any(|it| it.message.session_id == Some(SESSION.into())) {
                remains.push(format!("a message in {entity} ({part:?})"));
            }
        }
        if storage.store.count_actions(&SESSION.into(), &[]).await.expect(READABLE) > 0 {
            remains.push("an action".to_owned());
        }
        if storage.broker.describe(&SOURCE.into()).await.expect(READABLE).requires_session {
            let session = storage.broker.session(&SOURCE.into(), &SESSION.into()).await.expect(READABLE);
            remains.extend(session.and_then(|it| it.state).map(|_| "its state".to_owned()));
        }
        remains
    }
}

/// Gives the engine's part of an erasure the host's faults, and notes when it has begun.
struct ObservedEraser {
    engine: Engine,
    faults: Arc<dyn Interceptor>,
    scenario: Arc<Erasure>,
}

#[async_trait]
impl Eraser for ObservedEraser {
    async fn count_messages(&self, selection: &Selection) -> Result<QueueCounts, sprag_store::Error> {
        self.faults.intercept(Call::Listing, self.engine.count_messages(selection)).await?
    }

    async fn locate_sessions(
        &self,
        selection: &Selection,
    ) -> Result<Vec<(sprag_core::ids::SessionId, sprag_core::ids::EntityName)>, sprag_store::Error> {
        self.faults.intercept(Call::Listing, self.engine.locate_sessions(selection)).await?
    }

    async fn erase_messages(&self, selection: &Selection) -> Result<QueueCounts, sprag_store::Error> {
        let pass = async {
            let counts = self.engine.erase_messages(selection).await?;
            let trace = &self.scenario.requests.trace;
            self.scenario.begun.lock().get_or_insert_with(|| trace.log("engine", "the erasure has begun"));
            Ok(counts)
        };
        self.faults.intercept(Call::Write, pass).await?
    }
}

/// The simulation checks rows, not the bytes of the engine's files.
struct NoRemnants;

#[async_trait]
impl Remnants for NoRemnants {
    fn check_room(&self) -> sprag_api::Result<()> {
        Ok(())
    }

    async fn remove(&self) -> sprag_api::Result<()> {
        Ok(())
    }

    fn not_reached(&self) -> sprag_api::Result<Vec<NotReached>> {
        Ok(Vec::new())
    }
}
