//! A service whose workers crash, freeze, stop and lose their connections: no job runs beside another of its session.

mod checks;
mod link;
mod operator;
mod plan;
mod record;
mod worker;

use std::sync::Arc;

use futures_util::future::join_all;
use sprag_macros::async_trait;
use sprag_runtime::{HandlerConfig, Limits};
use sprag_store::membership::Membership;
use sprag_transport::MessageSender as _;
use sprag_worker::services::{FrameLimits, Hub, HubConfig};
use tokio::time::sleep;

use self::{
    plan::{Plan, TIME_LIMIT},
    record::Record,
};
use super::{
    cluster::{Application, Cluster, Environment, HostParts, Services, Topology},
    driver::Scenario,
    storage::Storage,
    trace::Trace,
};
use crate::{
    service_jobs::fixture::ServiceHandler,
    world::{SOURCE, Script, event},
};

pub(super) struct ServiceJobs {
    plan: Plan,
    record: Record,
    trace: Arc<Trace>,
}

#[async_trait]
impl Application for ServiceJobs {
    async fn start(self: Arc<Self>, parts: &HostParts) -> Services {
        let limits = Limits { time: TIME_LIMIT, recording: 0, ..Limits::default() };
        let handler = ServiceHandler::new(HandlerConfig { service: true, limits, ..HandlerConfig::named("h") });
        let hub = Hub::new(HubConfig {
            handler: "h".into(),
            store: Arc::clone(&parts.endpoint.store),
            host: Membership::generate().id(),
            lease: self.plan.lease,
            limits: FrameLimits { max_run_bytes: 1 << 20, max_result_bytes: 1 << 20, max_messages: 1_000 },
        });
        let script = Script::new(&parts.setup, |_, _| std::future::pending());
        Services {
            handlers: Arc::new(handler),
            operations: parts.operations(&script),
            releases: None,
            background: Arc::clone(&hub).maintain(),
            hub: Some(hub),
        }
    }
}

impl Scenario for ServiceJobs {
    fn draw(topology: Topology, trace: Arc<Trace>) -> (Environment, Self) {
        let (environment, plan) = Plan::draw(topology);
        (environment, Self { record: Record::new(plan.lease), plan, trace })
    }

    fn expected_occurrences(_: Topology) -> Vec<&'static str> {
        [&worker::OCCURRENCES[..], &checks::OCCURRENCES].concat()
    }

    async fn workload(&self, cluster: &Cluster) {
        let source = SOURCE.into();
        for planned in &self.plan.events {
            sleep(planned.delay).await;
            loop {
                let host = cluster.any_host().await;
                let sending = host.storage.entry().send(&source, vec![event(&planned.session, &planned.id)]);
                if let Ok(result) = host.process.run(sending).await {
                    result.expect("the broker takes the message");
                    break;
                }
            }
            self.trace.log("producer", format_args!("{} is accepted", planned.id));
        }
    }

    async fn background(&self, cluster: &Cluster) {
        let workers = (0..self.plan.concurrencies.len()).map(|index| worker::supervise(cluster, self, index));
        tokio::join!(join_all(workers), operator::resolve_events(cluster, self));
    }

    async fn backlog(&self, storage: &Storage) -> Option<String> {
        storage.backlog().await.or(checks::held_job(storage).await)
    }

    async fn violations(&self, cluster: &Cluster) -> Vec<String> {
        cluster.read(async |storage| checks::violations(self, storage).await).await
    }
}
