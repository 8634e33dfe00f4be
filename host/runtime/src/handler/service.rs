//! The registry's entry for a service.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use sprag_core::{outcome::kind, run::End};

use super::{Code, Handler, Info};
use crate::{
    config::HandlerConfig,
    engine::Runtime,
    input::{RunInput, RunOutput},
    instances::{Kept, Restored},
    service::{Service, needs_component},
};

impl Runtime {
    /// Creates the handler of a service. It claims every type, because only its workers know theirs.
    pub fn load_service(&self, config: HandlerConfig) -> Arc<Handler> {
        let service = Service::new(config);
        let handler = Handler {
            this: Weak::new(),
            runtime: self.clone(),
            digest: service.digest(),
            shared: Arc::clone(&service.shared),
            info: Info { event_types: vec!["*".into()], workflows: Vec::new() },
            took: Duration::ZERO,
            cached: false,
            gated_imports: Default::default(),
            code: Code::Service(Arc::new(service)),
            image: None,
            uninitialized: None,
            max_snapshot: 0,
            kept: Kept::new(self.inner.kept.clone()),
            restored: Restored::new(self.inner.restored.clone()),
            running: Default::default(),
            query_handler: Default::default(),
        };
        handler.into_arc()
    }
}

impl Handler {
    pub fn is_service(&self) -> bool {
        self.service().is_some()
    }

    pub fn service(&self) -> Option<&Arc<Service>> {
        match &self.code {
            Code::Service(service) => Some(service),
            Code::Component(_) => None,
        }
    }

    /// A service's jobs go to its workers, and not through [`Handler::run`].
    pub(super) fn refuse_service_run(&self, input: &RunInput) -> RunOutput {
        let feature = if input.is_query() { "answer a query" } else { "run without a worker" };
        let end = End::failed(kind::NEEDS_COMPONENT, needs_component(self.name(), feature));
        RunOutput::empty(end, Duration::ZERO, false)
    }
}
