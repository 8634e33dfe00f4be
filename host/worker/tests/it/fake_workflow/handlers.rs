//! An endpoint's handlers: three stored versions of a program, and a scripted handler for [`INVOICE`].

use std::sync::{
    Arc,
    atomic::{AtomicU8, Ordering},
};

use sprag_core::{
    ids::{Digest, EndpointName, EventType, HandlerName},
    workflow::Definition,
};
use sprag_macros::async_trait;
use sprag_runtime::{RunInput, RunOutput, workflow::WorkflowFunction};
use sprag_worker::handlers::{Handler, Handlers, Resolved, Subject, VersionError};
use tokio::sync::watch;

use super::{BATCH, DECISION, INVOICE, ORDER, Program, SHIPMENT, function::FakeFunction};
use crate::world::{Script, Scripts};

struct Version {
    name: HandlerName,
    number: u8,
    program: Arc<dyn Program>,
    definitions: Arc<[Definition]>,
}

#[async_trait]
impl Handler for Version {
    fn name(&self) -> &HandlerName {
        &self.name
    }

    fn digest(&self) -> Digest {
        Digest([self.number; 32])
    }

    async fn run(&self, input: RunInput) -> RunOutput {
        panic!("the workflow's message {} was passed to `run`", input.event_id)
    }

    fn workflows(&self) -> &[Definition] {
        &self.definitions
    }

    fn workflow_function(&self) -> Option<Box<dyn WorkflowFunction>> {
        Some(Box::new(FakeFunction::new(Arc::clone(&self.program), self.number)))
    }
}

pub(crate) struct FakeHandlers {
    program: Arc<dyn Program>,
    definitions: Arc<[Definition]>,
    plain: Scripts,
    route: Box<dyn Fn(&str) -> u8 + Send + Sync>,
}

pub(crate) fn definition(event_type: &str, receives: &[&str]) -> Definition {
    let receives = receives.iter().map(|name| (*name).into()).collect();
    Definition { event_type: event_type.into(), receives }
}

impl FakeHandlers {
    /// `serving` is the number of the version that new workflows start on, from 1 to 3.
    pub(crate) fn new(program: Arc<dyn Program>, plain: Arc<Script>, serving: Arc<AtomicU8>) -> Self {
        let definitions = vec![definition(ORDER, &[DECISION]), definition(SHIPMENT, &[]), definition(BATCH, &[BATCH])];
        Self::with_definitions(program, plain, definitions, move |_| serving.load(Ordering::SeqCst))
    }

    /// `route` returns the number of the version that serves a session.
    pub(crate) fn with_definitions(
        program: Arc<dyn Program>,
        plain: Arc<Script>,
        definitions: Vec<Definition>,
        route: impl Fn(&str) -> u8 + Send + Sync + 'static,
    ) -> Self {
        Self { program, definitions: definitions.into(), plain: Scripts(plain), route: Box::new(route) }
    }

    fn version(&self, number: u8) -> Arc<dyn Handler> {
        Arc::new(Version {
            name: "orders".into(),
            number,
            program: Arc::clone(&self.program),
            definitions: Arc::clone(&self.definitions),
        })
    }
}

#[async_trait]
impl Handlers for FakeHandlers {
    fn resolve(&self, endpoint: &EndpointName, names: &[EventType]) -> Resolved {
        for name in names {
            if self.definitions.iter().any(|it| it.event_type == *name || it.receives.contains(name)) {
                return Resolved::Handler(self.version(1));
            }
            if name.as_str() == INVOICE {
                return self.plain.resolve(endpoint, names);
            }
        }
        Resolved::Nobody
    }

    fn select_version(&self, _: &EndpointName, resolved: Resolved, subject: Subject<'_>) -> Resolved {
        match resolved {
            Resolved::Handler(handler) if !handler.workflows().is_empty() => {
                Resolved::Handler(self.version((self.route)(subject.key)))
            }
            other => other,
        }
    }

    fn is_ready(&self, endpoint: &EndpointName) -> bool {
        self.plain.is_ready(endpoint)
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.plain.changes()
    }

    fn stored_workflows(&self, _endpoint: &EndpointName) -> Option<Arc<[Definition]>> {
        Some(Arc::clone(&self.definitions))
    }

    async fn stored_version(&self, name: &HandlerName, digest: &str) -> Result<Arc<dyn Handler>, VersionError> {
        let versions = [1, 2, 3].map(|number| self.version(number));
        let found = versions.into_iter().find(|it| it.name() == name && Some(it.digest()) == Digest::parse(digest));
        found.ok_or_else(|| VersionError::Unloadable(format!("version {digest} of {name} was never deployed")))
    }
}
