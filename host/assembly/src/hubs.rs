//! Creates the hub of each service handler, which its workers connect to, and keeps it running.

mod updates;

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use sprag_applications::WorkerSockets;
use sprag_core::limits::MAX_METADATA_BYTES;
use sprag_runtime::Service;
use sprag_store::membership::Membership;
use sprag_worker::{
    EndpointConfig, Stop,
    config::UNLIMITED_CONCURRENCY,
    services::{FrameLimits, Hub, HubConfig, LEASE},
};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

pub(crate) use self::updates::HubUpdates;
use crate::{
    failure::Failure,
    lifecycle::{Part, StopPhase, StopStep},
    plan::Plan,
};

/// A developer who restarts the application should not wait long for its interrupted jobs.
const DEV_LEASE: Duration = Duration::from_secs(3);
/// JSON escapes a byte with at most six, and the event's properties are escaped once more.
const ESCAPING: usize = 8;
/// How long a stopping host keeps its workers, so that it can acknowledge the results that it is committing. They must
/// not sit idle for its components' whole grace period.
const COMMIT_GRACE: Duration = Duration::from_secs(1);
/// How long workers can delay the exit by not closing their connections.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Gives each endpoint of a service its hub. `endpoints` are those of the configuration, in its order.
pub(crate) fn attach(plan: &Plan, membership: &Membership, endpoints: &mut [EndpointConfig]) -> WorkerSockets {
    let config = &plan.config;
    let mut sockets = WorkerSockets::default();
    for name in config.services() {
        let pairs = config.endpoints.iter().zip(endpoints.iter_mut());
        let own = Vec::from_iter(pairs.filter(|(settings, _)| settings.handlers.contains(name)));
        // The configuration has checked that they share one store.
        let Some(store) = own.first().map(|(_, endpoint)| Arc::clone(&endpoint.records.it)) else { continue };
        let max_body = own.iter().map(|(_, endpoint)| endpoint.max_body).max().unwrap_or_default();
        let service = Service::new(config.handler(name));
        // A library fails a longer result, which would otherwise be sent and refused forever.
        let max_result_bytes = service.max_result_bytes().min(sprag_intake::largest_body());
        let hub = Hub::new(HubConfig {
            handler: name.clone(),
            store,
            host: membership.id(),
            lease: if plan.show.is_some() { DEV_LEASE } else { LEASE },
            limits: FrameLimits {
                max_run_bytes: ESCAPING * (max_body + MAX_METADATA_BYTES),
                max_result_bytes,
                max_messages: service.max_messages(),
            },
        });
        for (settings, endpoint) in own {
            endpoint.service = Some(Arc::clone(&hub));
            endpoint.growth = None;
            if !matches!(settings.concurrency, Some(sprag_config::Concurrency::Fixed(_))) {
                endpoint.concurrency = UNLIMITED_CONCURRENCY;
            }
        }
        sockets.add(hub);
    }
    sockets
}

pub(crate) struct HubsPart {
    pub sockets: WorkerSockets,
    pub updates: HubUpdates,
}

impl Part for HubsPart {
    fn start(self: Box<Self>, stop: &Stop) -> Result<Vec<StopStep>, Failure> {
        let Self { sockets, updates } = *self;
        let mut tasks = JoinSet::new();
        updates.start(&mut tasks);
        for hub in sockets.hubs() {
            tasks.spawn(Arc::clone(hub).maintain());
            let (hub, stop) = (Arc::clone(hub), stop.clone());
            tasks.spawn(async move {
                stop.wait().await;
                sleep(COMMIT_GRACE).await;
                hub.close().await;
            });
        }
        Ok(vec![StopStep::infallible(StopPhase::Hubs, async move {
            join_all(sockets.hubs().map(|hub| hub.close())).await;
            drop(tasks);
            if timeout(CLOSE_TIMEOUT, sockets.closed()).await.is_err() {
                tracing::debug!("some workers have not closed their connections");
            }
        })])
    }
}
