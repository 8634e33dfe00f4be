//! Chooses the version that runs each message, and observes the run.

use std::sync::Arc;

use sprag_core::{
    ids::{Digest, EndpointName, EventId, EventType, HandlerName},
    machine::Arrival,
    run::End,
    workflow::Definition,
};
use sprag_macros::async_trait;
use sprag_runtime::{Registry, RunInput, RunOutput, workflow::WorkflowFunction};
use sprag_worker::handlers::{Handler, Handlers, Registered, Resolved, Subject, VersionError};
use tokio::sync::watch;

use crate::{
    canary::{
        backlog::StrandedBacklog,
        counts::{Bucket, RunTally},
    },
    routes::{LoadedTrial, RouteTable, VersionRoute},
    workflows::pinned::PinnedVersions,
};

/// It is on every message's path, so it reads only what the loader has prepared.
pub(crate) struct VersionRouter {
    registered: Registered,
    pub(crate) routes: RouteTable,
    pub(crate) tally: Arc<RunTally>,
    pub(crate) stranded: StrandedBacklog,
    pub(crate) pinned: PinnedVersions,
}

impl VersionRouter {
    pub(crate) fn new(registry: Arc<Registry>, pinned: PinnedVersions) -> Self {
        Self {
            registered: Registered(registry),
            routes: RouteTable::default(),
            tally: Arc::default(),
            stranded: StrandedBacklog::default(),
            pinned,
        }
    }
}

#[async_trait]
impl Handlers for VersionRouter {
    fn resolve(&self, endpoint: &EndpointName, names: &[EventType]) -> Resolved {
        self.registered.resolve(endpoint, names)
    }

    fn select_version(&self, endpoint: &EndpointName, resolved: Resolved, subject: Subject<'_>) -> Resolved {
        let resolved = match resolved {
            Resolved::Handler(handler) => Some(handler),
            Resolved::Nobody => None,
            Resolved::NotReady => return Resolved::NotReady,
        };
        let observe = |handler: Arc<dyn Handler>, trial, side| {
            Arc::new(ObservedHandler { handler, trial, side, tally: Arc::clone(&self.tally) })
        };
        let routes = self.routes.read();
        if !routes.is_empty() {
            let choose = |route: &VersionRoute, types: &[EventType]| {
                route.version(subject.key, types).map(|(handler, side)| observe(handler, route.trial.clone(), side))
            };
            let types = (subject.types)();
            let own = resolved.as_ref().and_then(|handler| routes.get(handler.name()));
            let here = || routes.values().filter(|route| route.endpoints.contains(endpoint));
            // A canary may add a type, such as that of a timer which it sets. That beats another handler's `*`.
            let added = || {
                let is_claimed = || self.registered.event_types(endpoint).iter().any(|it| types.contains(it));
                here().find_map(|it| choose(it, &types)).filter(|_| resolved.is_none() || !is_claimed())
            };
            let chosen = own.and_then(|it| choose(it, &types)).or_else(added);
            let any = || match resolved {
                Some(_) => choose(own?, &["*".into()]),
                None => here().find_map(|it| choose(it, &["*".into()])),
            };
            if let Some(chosen) = chosen.or_else(any) {
                return Resolved::Handler(chosen);
            }
        }
        resolved.map_or(Resolved::Nobody, |handler| Resolved::Handler(observe(handler, None, None)))
    }

    fn note_stranded(&self, endpoint: &EndpointName, arrival: &Arrival) {
        self.stranded.add(endpoint, arrival);
    }

    fn is_ready(&self, endpoint: &EndpointName) -> bool {
        self.registered.is_ready(endpoint)
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.registered.changes()
    }

    fn event_types(&self, endpoint: &EndpointName) -> Vec<EventType> {
        self.registered.event_types(endpoint)
    }

    fn stored_workflows(&self, endpoint: &EndpointName) -> Option<Arc<[Definition]>> {
        self.pinned.definitions(endpoint)
    }

    fn is_stored(&self, name: &HandlerName, digest: Digest) -> bool {
        let is_stored = self.pinned.is_stored(name, digest);
        if !is_stored {
            self.pinned.note_awaited(name, digest);
        }
        is_stored
    }

    async fn stored_version(&self, name: &HandlerName, digest: &str) -> Result<Arc<dyn Handler>, VersionError> {
        let handler = self.pinned.get(name, digest).await?;
        Ok(Arc::new(ObservedHandler { handler, trial: None, side: None, tally: Arc::clone(&self.tally) }))
    }
}

struct ObservedHandler {
    handler: Arc<dyn Handler>,
    trial: Option<Arc<LoadedTrial>>,
    side: Option<Bucket>,
    tally: Arc<RunTally>,
}

#[async_trait]
impl Handler for ObservedHandler {
    fn name(&self) -> &HandlerName {
        self.handler.name()
    }

    fn digest(&self) -> Digest {
        self.handler.digest()
    }

    fn can_run_ahead(&self) -> bool {
        self.handler.can_run_ahead()
    }

    async fn run(&self, input: RunInput) -> RunOutput {
        match self.trial.as_ref().and_then(|trial| trial.shadow.as_ref()) {
            Some(shadow) => shadow.run(&*self.handler, input).await,
            None => self.handler.run(input).await,
        }
    }

    fn service(&self) -> Option<&sprag_runtime::Service> {
        self.handler.service()
    }

    fn workflows(&self) -> &[Definition] {
        self.handler.workflows()
    }

    fn workflow_function(&self) -> Option<Box<dyn WorkflowFunction>> {
        self.handler.workflow_function()
    }

    fn note_result(&self, event: &EventId, end: &End) {
        let has_failed = matches!(end, End::Failed { .. } | End::DeadLetter { .. } | End::Transient { .. });
        self.tally.add(self.name(), self.digest(), self.side, has_failed.then_some(event));
    }
}
