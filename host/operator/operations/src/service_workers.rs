//! Describes a service by its workers on all hosts.

use std::time::Duration;

use sprag_api::view::{HealthCheck, Service, Worker, WorkerState};
use sprag_core::ids::HandlerName;
use sprag_worker::services::{Hub, WorkerInfo};

/// A listing must still answer while the service's store hangs.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn describe(hub: &Hub) -> Service {
    let handler = hub.handler();
    let unread = |cause: String| Service { workers: None, problem: Some(format!("cannot list its workers: {cause}")) };
    match tokio::time::timeout(READ_TIMEOUT, hub.workers()).await {
        Ok(Ok(workers)) => {
            let mut workers = Vec::from_iter(workers.into_iter().map(|info| describe_worker(handler, info)));
            workers.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
            Service { problem: find_problem(handler, &workers), workers: Some(workers) }
        }
        Ok(Err(error)) => unread(error.to_string()),
        Err(_) => unread(format!("no response within {} s", READ_TIMEOUT.as_secs())),
    }
}

/// Whether it is known that no worker takes messages.
pub(crate) fn is_unserved(service: &Service) -> bool {
    service.workers.as_ref().is_some_and(|workers| !workers.iter().any(takes_jobs))
}

/// It has only counts, because `/readyz` needs no token. It does not affect readiness, because workers need a ready
/// host to connect to.
pub(crate) async fn check(hub: &Hub) -> HealthCheck {
    let Service { workers, problem } = describe(hub).await;
    let workers = workers.unwrap_or_default();
    let available = Vec::from_iter(workers.iter().filter(|worker| takes_jobs(worker)));
    let summary = format!(
        "workers: {}, concurrency: {}, jobs: {}",
        available.len(),
        available.iter().map(|worker| u64::from(worker.concurrency)).sum::<u64>(),
        workers.iter().map(|worker| u64::from(worker.jobs)).sum::<u64>()
    );
    HealthCheck {
        name: format!("service {}", hub.handler()),
        ok: problem.is_none(),
        needed: false,
        reason: Some(problem.unwrap_or(summary)),
    }
}

fn takes_jobs(worker: &Worker) -> bool {
    worker.state == WorkerState::Connected
}

fn find_problem(handler: &HandlerName, workers: &[Worker]) -> Option<String> {
    let mut problems = Vec::new();
    if !workers.iter().any(takes_jobs) {
        problems.push(format!("service {handler} has no workers, so its messages wait; start its application"));
    }
    let stalls: u64 = workers.iter().map(|worker| u64::from(worker.stalls)).sum();
    if stalls > 0 {
        problems.push(format!("jobs that continue after their time limit: {stalls}; restart their workers"));
    }
    (!problems.is_empty()).then(|| problems.join("; "))
}

fn describe_worker(handler: &HandlerName, info: WorkerInfo) -> Worker {
    let state = match (info.is_connected, info.concurrency) {
        (false, _) => WorkerState::Disconnected,
        (true, 0) => WorkerState::Stopping,
        (true, _) => WorkerState::Connected,
    };
    Worker {
        handler: handler.clone(),
        id: info.id,
        name: info.name,
        host: info.host,
        state,
        types: info.types,
        concurrency: info.concurrency,
        jobs: info.running,
        stalls: info.stalled,
        connected_at: info.connected_at.into(),
        seen_at: info.renewed_at.into(),
    }
}
