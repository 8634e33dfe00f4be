//! What the turns of one endpoint share.

use std::sync::Arc;

use sprag_core::{seal::Seal, time::Timestamp};
use sprag_runtime::RunInput;

use super::{cache::WorkflowCache, records::WorkflowRecords};
use crate::{admission::capacity::Load, config::EndpointConfig, handlers::Handlers};

pub(crate) struct WorkflowServices {
    pub(super) config: EndpointConfig,
    pub(super) handlers: Arc<dyn Handlers>,
    pub(super) seal: Seal,
    pub(super) load: Arc<Load>,
    pub(super) unsupported: Option<&'static str>,
    pub(crate) cache: Arc<WorkflowCache>,
}

impl WorkflowServices {
    pub(crate) fn new(
        config: &EndpointConfig,
        has_sessions: bool,
        handlers: Arc<dyn Handlers>,
        seal: Seal,
        load: Arc<Load>,
        cache: Arc<WorkflowCache>,
    ) -> Self {
        Self {
            config: config.clone(),
            handlers,
            seal,
            load,
            cache,
            unsupported: unsupported_reason(config.is_atomic(), has_sessions),
        }
    }

    pub(super) fn records(&self) -> WorkflowRecords<'_> {
        WorkflowRecords(&self.config)
    }

    /// The time on the clock that decides when wakes are due.
    pub(super) fn now(&self, input: &RunInput) -> Timestamp {
        match &input.environment {
            Some(environment) => Timestamp(0).after(environment.now()),
            None => input.clock_skew.apply(sprag_clock::now()),
        }
    }
}

/// Why an endpoint cannot run workflows. `is_atomic`: its source and its store are the host's own engine.
pub fn unsupported_reason(is_atomic: bool, has_sessions: bool) -> Option<&'static str> {
    if !is_atomic {
        Some(
            "workflows need a source and a store on the embedded or the PostgreSQL engine, because each step commits \
             together with the message that continues it; on Service Bus, set `mode = \"connector\"` in the source",
        )
    } else if !has_sessions {
        Some("workflows need a source with sessions, because a session orders a workflow's steps and signals")
    } else {
        None
    }
}
