//! Generated workflows, whose results and effects must be among those that `sprag_model` allows.

mod checks;
mod function;
mod operator;
mod plan;
mod session;
mod steps;
mod undos;
mod workload;

use std::sync::Arc;

use parking_lot::Mutex;
use sprag_core::{outcome::Outcome, time::Timestamp};
use sprag_macros::async_trait;
use sprag_model::case::{OTHER, SCRIPT, SIGNAL_TYPES};
use sprag_transport::{EntityMonitor as _, Part, Peeked};

use self::{
    plan::{Deployment, Plan},
    steps::Generated,
};
use super::{
    cluster::{Application, Cluster, Environment, HostParts, Services, Topology},
    driver::Scenario,
    storage::{READABLE, Storage},
    trace::Trace,
    workflows::{evidence, mover},
};
use crate::{
    fake_workflow::{FakeHandlers, definition},
    world::{SOURCE, Script},
};

pub(super) struct Model {
    plan: Plan,
    deployment: Mutex<Deployment>,
    published_before_restore: Mutex<Vec<Peeked>>,
    trace: Arc<Trace>,
    /// The model's times count from here.
    began: Timestamp,
}

impl Model {
    fn elapsed(&self) -> i64 {
        sprag_clock::now().0 - self.began.0
    }
}

#[async_trait]
impl Application for Model {
    async fn start(self: Arc<Self>, parts: &HostParts) -> Services {
        let script = Script::new(&parts.setup, |_, _| async { panic!("a case has no plain handler") });
        let program = Arc::new(Generated { scenario: Arc::clone(&self), process: Arc::clone(&parts.process) });
        let definitions = vec![definition(SCRIPT, &SIGNAL_TYPES), definition(OTHER, &[])];
        let scenario = Arc::clone(&self);
        let machine = parts.process.machine;
        let route = move |session: &str| scenario.deployment.lock().version(machine, session);
        let handlers = Arc::new(FakeHandlers::with_definitions(program, Arc::clone(&script), definitions, route));
        let operations = parts.operations(&script);
        let mut services = Services { handlers: handlers.clone(), ..Services::new(script, operations) };
        if self.plan.moves_waiting {
            services.background = Box::pin(mover::run(parts.endpoint.clone(), handlers, None, Arc::clone(&self.trace)));
        }
        services
    }
}

impl Scenario for Model {
    fn draw(topology: Topology, trace: Arc<Trace>) -> (Environment, Self) {
        let (environment, plan) = Plan::draw(topology);
        plan.log(&trace);
        let deployment = Mutex::new(Deployment::Old);
        let published_before_restore = Mutex::default();
        (environment, Self { plan, deployment, published_before_restore, trace, began: sprag_clock::now() })
    }

    fn expected_occurrences(topology: Topology) -> Vec<&'static str> {
        let mut all =
            [&checks::OCCURRENCES[..], &operator::OCCURRENCES, &mover::OCCURRENCES, &undos::OCCURRENCES].concat();
        all.push(function::TIMED_OUT_SCOPE);
        all.extend((topology == Topology::Embedded).then_some(workload::RESTORE));
        all
    }

    async fn workload(&self, cluster: &Cluster) {
        workload::run(self, cluster).await;
    }

    async fn background(&self, cluster: &Cluster) {
        operator::resolve(self, cluster).await;
    }

    async fn backlog(&self, storage: &Storage) -> Option<String> {
        if let Some(running) = evidence::workflows(storage).await.iter().find(|workflow| workflow.is_running()) {
            let session = &running.session;
            return Some(format!("{session} waits for {:?}; failure: {:?}", running.waiting_for(), running.failure));
        }
        let source = storage.broker.describe(&SOURCE.into()).await.expect(READABLE);
        let scheduled = storage.peek(SOURCE, Part::Scheduled).await;
        if source.active + source.parked > 0 || scheduled.iter().any(|peeked| !peeked.message.is_for_workflow()) {
            return Some("the source has messages".to_owned());
        }
        let unresolved = evidence::events(storage, vec![Outcome::Pending, Outcome::Failed, Outcome::Deferred]).await;
        unresolved.first().map(|row| format!("{} is {}", row.outcome.event_id, row.outcome.outcome.name()))
    }

    async fn violations(&self, cluster: &Cluster) -> Vec<String> {
        cluster.read(async |storage| checks::violations(self, storage).await).await
    }
}
