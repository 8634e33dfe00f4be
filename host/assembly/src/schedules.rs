//! Connects the scheduler to the host's engine.

use std::sync::Arc;

use sprag_api::shared::{NAMESPACE, SharedState};
use sprag_applications::{ScheduleEngine, Scheduler};
use sprag_config::Config;
use sprag_core::{ids::EntityName, message::Message, run::Version};
use sprag_macros::async_trait;
use sprag_worker::{EndpointConfig, outbox::HostOutbox};

use crate::engine::HostEngine;

pub(crate) fn scheduler(
    config: &Config,
    engine: &HostEngine,
    endpoints: &[EndpointConfig],
    outbox: HostOutbox,
) -> Arc<Scheduler> {
    let scheduler = Scheduler::new(
        config.schedules.clone(),
        Arc::new(engine.clone()),
        SharedState::new(engine.store()),
        engine.transport(),
        endpoints,
    );
    Arc::new(scheduler.with_outbox(outbox))
}

#[async_trait]
impl ScheduleEngine for HostEngine {
    async fn send_and_set(
        &self,
        entity: &EntityName,
        messages: Vec<Message>,
        key: (&str, Version),
        value: Vec<u8>,
    ) -> Result<bool, sprag_transport::Error> {
        let value = value.into();
        match self {
            Self::Embedded(engine) => engine.send_and_set(entity, messages, NAMESPACE.into(), key, value).await,
            Self::Postgres(engine, _) => engine.send_and_set(entity, messages, NAMESPACE.into(), key, value).await,
        }
    }
}
