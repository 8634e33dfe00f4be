//! Order workflows with signals, calls and compensation, during cancellations, an operator's actions and a deployment.

mod checks;
mod clients;
pub(super) mod evidence;
pub(super) mod mover;
mod occurrences;
mod operator;
mod plan;
mod program;
mod record;
mod timelines;

use std::sync::{Arc, atomic::AtomicU8};

use futures_util::future::join_all;
use parking_lot::Mutex;
use sprag_core::outcome::Outcome;
use sprag_macros::async_trait;
use sprag_transport::EntityMonitor as _;
use tokio::sync::Notify;

use self::{evidence::Evidence, plan::Plan, program::Orders, record::Record};
use super::{
    cluster::{Application, Cluster, Environment, HostParts, Services, Topology},
    driver::Scenario,
    storage::{READABLE, Storage},
    trace::Trace,
};
use crate::{
    fake_workflow::FakeHandlers,
    world::{SOURCE, Script},
};

pub(super) struct Workflows {
    plan: Plan,
    record: Mutex<Record>,
    trace: Arc<Trace>,
    /// The version that serves on all hosts.
    serving: Arc<AtomicU8>,
    /// Tells the operator that a try has failed.
    failures: Notify,
}

#[async_trait]
impl Application for Workflows {
    async fn start(self: Arc<Self>, parts: &HostParts) -> Services {
        let serving = Arc::clone(&self.serving);
        let trace = Arc::clone(&self.trace);
        let shared_target = self.plan.shares_moves.then(|| Arc::clone(&serving));
        let program =
            Arc::new(Orders { scenario: self, process: Arc::clone(&parts.process), storage: parts.storage.clone() });
        let plain = Arc::clone(&program);
        let script = Script::new(&parts.setup, move |input, _| Arc::clone(&plain).invoice(input));
        let operations = parts.operations(&script);
        let handlers = Arc::new(FakeHandlers::new(program, Arc::clone(&script), serving));
        let background = Box::pin(mover::run(parts.endpoint.clone(), handlers.clone(), shared_target, trace));
        Services { handlers, background, ..Services::new(script, operations) }
    }
}

impl Scenario for Workflows {
    fn draw(topology: Topology, trace: Arc<Trace>) -> (Environment, Self) {
        let (environment, plan) = Plan::draw(topology);
        let serving = Arc::new(AtomicU8::new(1));
        (environment, Self { plan, record: Mutex::default(), trace, serving, failures: Notify::new() })
    }

    fn expected_occurrences(_: Topology) -> Vec<&'static str> {
        [&occurrences::ALL[..], &operator::OCCURRENCES, &mover::OCCURRENCES].concat()
    }

    async fn workload(&self, cluster: &Cluster) {
        let orders = self.plan.orders.iter().map(|order| clients::submit(self, cluster, order));
        tokio::join!(join_all(orders), operator::deploy(self));
    }

    async fn background(&self, cluster: &Cluster) {
        operator::resolve(self, cluster).await;
    }

    /// Every wait in the plan ends, so a workflow that keeps running has lost its wake or an answer. Scheduled messages
    /// do not count, because an ended workflow has one until its retention is over.
    async fn backlog(&self, storage: &Storage) -> Option<String> {
        let source = storage.broker.describe(&SOURCE.into()).await.expect(READABLE);
        if source.active + source.parked > 0 {
            return Some(format!("the source has {} active and {} parked messages", source.active, source.parked));
        }
        let unresolved = evidence::events(storage, vec![Outcome::Pending, Outcome::Failed, Outcome::Deferred]).await;
        if let Some(row) = unresolved.first() {
            return Some(format!("{} is {}", row.outcome.event_id, row.outcome.outcome.name()));
        }
        let running = evidence::workflows(storage).await.into_iter().find(|workflow| workflow.is_running())?;
        Some(format!("{} waits for {:?}, with the wake {:?}", running.session, running.waiting_for(), running.wake))
    }

    async fn violations(&self, cluster: &Cluster) -> Vec<String> {
        let answers = clients::read_answers(self, cluster).await;
        let evidence = cluster.read(async |storage| Evidence::read(self, storage).await).await;
        occurrences::count(&self.plan, &evidence, &self.trace);
        let mut violations = checks::violations(&self.plan, &evidence, &answers);
        violations.extend(timelines::violations(cluster, &evidence).await);
        violations.extend(cluster.read(async |storage| evidence::check_indexes(storage).await).await);
        violations.extend(evidence.record.violations);
        violations
    }
}
