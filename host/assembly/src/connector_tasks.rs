//! The options, tasks and health checks of a remote broker's connectors and publishers.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use sprag_api::view::HealthCheck;
use sprag_config::Endpoint;
use sprag_connector::{ConnectorOptions, ConnectorStatus};
use sprag_worker::{Stop, handlers::Handlers, signal::CountersByEndpoint};
use tokio::{sync::watch, task::JoinSet};
use tracing::warn;

use crate::lifecycle::{StopPhase, StopStep};

const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const DEFAULT_BACKLOG: u64 = 10_000;

type Task = BoxFuture<'static, ()>;

/// What the connectors know about their endpoints.
#[derive(Clone)]
pub(crate) struct EndpointView {
    pub(crate) handlers: Arc<dyn Handlers>,
    pub(crate) counters: Arc<CountersByEndpoint>,
}

impl EndpointView {
    pub(crate) fn connector_options(&self, endpoint: &Endpoint, max_backlog: Option<u64>) -> ConnectorOptions {
        let name = endpoint.name.clone();
        let handlers = Arc::clone(&self.handlers);
        let load = Arc::clone(&self.counters.of(&name).load);
        let has_tenants = endpoint.limits.per_key.is_some();
        ConnectorOptions {
            target: endpoint.source.clone(),
            max_backlog: max_backlog.unwrap_or(DEFAULT_BACKLOG),
            needs_more: Box::new(move || max_backlog.is_none() && (has_tenants || load.lacks_work())),
            has_workflows: Box::new(move || handlers.stored_workflows(&name).is_some()),
        }
    }
}

/// Readiness does not depend on it: without the broker a host still processes stored messages and serves operators.
pub(crate) fn health_check(status: &ConnectorStatus) -> HealthCheck {
    let reason = status.problem();
    HealthCheck { name: status.name().to_owned(), ok: reason.is_none(), needed: false, reason }
}

/// Each task is given a future that completes when the task should end.
pub(crate) struct ConnectorTasks {
    tasks: JoinSet<()>,
    stop: Stop,
    /// Dropped to stop the publishers.
    publishing: watch::Sender<()>,
}

impl ConnectorTasks {
    pub(crate) fn new(stop: &Stop) -> Self {
        Self { tasks: JoinSet::new(), stop: stop.clone(), publishing: watch::Sender::new(()) }
    }

    /// Ends as soon as the host accepts no new work.
    pub(crate) fn spawn_reader(&mut self, run: impl FnOnce(Task) -> Task) {
        let stop = self.stop.clone();
        self.tasks.spawn(run(Box::pin(async move { stop.wait().await })));
    }

    /// Outlasts the outbox relay.
    pub(crate) fn spawn_publisher(&mut self, run: impl FnOnce(Task) -> Task) {
        let mut publishing = self.publishing.subscribe();
        self.tasks.spawn(run(Box::pin(async move { while publishing.changed().await.is_ok() {} })));
    }

    pub(crate) fn into_stop_step(self, broker: &'static str) -> StopStep {
        let Self { mut tasks, publishing, .. } = self;
        StopStep::infallible(StopPhase::Connectors, async move {
            drop(publishing);
            let stopped = async { while tasks.join_next().await.is_some() {} };
            if tokio::time::timeout(CLOSE_TIMEOUT, stopped).await.is_err() {
                warn!("the {broker} connectors did not stop in time; unacknowledged messages will be redelivered");
            }
        })
    }
}
