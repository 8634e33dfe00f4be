//! A scripted handler that logs its runs.

use std::{
    collections::{HashMap, HashSet},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use sprag_core::{
    ids::{Digest, EndpointName, EventType, HandlerName},
    run::{End, UnitOfWork},
};
use sprag_macros::async_trait;
use sprag_runtime::{Interruption, RunInput, RunOutput};
use sprag_worker::handlers::{Handler, Handlers, Resolved};
use tokio::sync::watch;

use crate::world::Setup;

pub(crate) type Run = Pin<Box<dyn Future<Output = (End, UnitOfWork)> + Send>>;
type Handle = Arc<dyn Fn(RunInput, u32) -> Run + Send + Sync>;

/// A run that began or ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) event: String,
    pub(crate) session: String,
    pub(crate) attempt: u32,
    pub(crate) ended: bool,
}

/// The handlers of the endpoint: one closure, and what came to it.
pub(crate) struct Script {
    pub(crate) name: HandlerName,
    pub(crate) handle: Handle,
    pub(crate) runs_ahead: bool,
    pub(crate) runs: Mutex<HashMap<String, u32>>,
    pub(crate) log: Mutex<Vec<Entry>>,
    pub(crate) unclaimed: Mutex<HashSet<String>>,
    pub(crate) ready: AtomicBool,
    /// How often it was asked whether it is ready while it was not.
    pub(crate) refusals: AtomicU64,
    pub(crate) changes: watch::Sender<u64>,
}

/// The handler of a script.
struct Scripted(Arc<Script>);

/// The text of a transient end that stands for a store that failed in the middle of the run.
pub(crate) const STORE_FAILED: &str = "state could not be read";
/// The same for a run that the host had no memory for.
pub(crate) const NO_MEMORY: &str = "no memory";
/// The event whose run makes an external call.
pub(crate) const EXTERNAL: &str = "external";

#[async_trait]
impl Handler for Scripted {
    fn name(&self) -> &HandlerName {
        &self.0.name
    }

    fn digest(&self) -> Digest {
        Digest([7; 32])
    }

    fn can_run_ahead(&self) -> bool {
        self.0.runs_ahead
    }

    async fn run(&self, input: RunInput) -> RunOutput {
        let event = input.event_id.to_string();
        let (external, took) = (event == EXTERNAL, Duration::from_millis(1));
        if external && input.is_speculative() {
            let end = End::transient("aborted");
            return RunOutput { interruption: Some(Interruption::Batch), ..RunOutput::empty(end, took, false) };
        }
        let number = {
            let mut runs = self.0.runs.lock();
            let runs = runs.entry(event.clone()).or_default();
            *runs += 1;
            *runs
        };
        let session = input.session.as_ref().map(ToString::to_string).unwrap_or_default();
        let entry = Entry { event, session, attempt: input.attempt, ended: false };
        self.0.log.lock().push(entry.clone());
        let (end, unit) = (self.0.handle)(input, number).await;
        self.0.log.lock().push(Entry { ended: true, ..entry });
        let interruption = match &end {
            End::Transient { text, .. } if text == STORE_FAILED => Some(Interruption::Store),
            End::Transient { text, .. } if text == NO_MEMORY => Some(Interruption::Memory),
            _ => None,
        };
        RunOutput { unit, interruption, ..RunOutput::empty(end, took, external) }
    }
}

/// The script as the worker sees it.
pub(crate) struct Scripts(pub(crate) Arc<Script>);

impl Handlers for Scripts {
    fn resolve(&self, _: &EndpointName, names: &[EventType]) -> Resolved {
        if !self.0.ready.load(Ordering::SeqCst) {
            return Resolved::NotReady;
        }
        if names.iter().all(|name| name.as_str().is_empty() || self.0.unclaimed.lock().contains(name.as_str())) {
            return Resolved::Nobody;
        }
        Resolved::Handler(Arc::new(Scripted(Arc::clone(&self.0))))
    }

    fn is_ready(&self, _: &EndpointName) -> bool {
        let ready = self.0.ready.load(Ordering::SeqCst);
        if !ready {
            self.0.refusals.fetch_add(1, Ordering::SeqCst);
        }
        ready
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.0.changes.subscribe()
    }
}

impl Script {
    /// `handle` gets the number of the event's run, from 1.
    pub(crate) fn new<F>(setup: &Setup, handle: impl Fn(RunInput, u32) -> F + Send + Sync + 'static) -> Arc<Self>
    where
        F: Future<Output = (End, UnitOfWork)> + Send + 'static,
    {
        Arc::new(Self {
            name: "h".into(),
            runs_ahead: setup.runs_ahead,
            handle: Arc::new(move |input, number| Box::pin(handle(input, number))),
            runs: Mutex::default(),
            log: Mutex::default(),
            unclaimed: Mutex::default(),
            ready: AtomicBool::new(setup.ready),
            refusals: AtomicU64::new(0),
            changes: watch::Sender::new(0),
        })
    }

    pub(crate) fn set_ready(&self, ready: bool) {
        self.ready.store(ready, Ordering::SeqCst);
        self.changes.send_modify(|changes| *changes += 1);
    }

    pub(crate) fn claim(&self, event_type: &str, claimed: bool) {
        let mut unclaimed = self.unclaimed.lock();
        if claimed {
            unclaimed.remove(event_type)
        } else {
            unclaimed.insert(event_type.to_owned())
        };
    }

    /// Events in the order in which their runs began, once per run.
    pub(crate) fn began(&self) -> Vec<String> {
        self.log.lock().iter().filter(|entry| !entry.ended).map(|entry| entry.event.clone()).collect()
    }

    /// Like [`Self::began`], without the runs that were cancelled or are in progress.
    pub(crate) fn ended(&self) -> Vec<String> {
        self.log.lock().iter().filter(|entry| entry.ended).map(|entry| entry.event.clone()).collect()
    }

    pub(crate) fn attempts(&self, event: &str) -> Vec<u32> {
        let log = self.log.lock();
        log.iter().filter(|entry| !entry.ended && entry.event == event).map(|entry| entry.attempt).collect()
    }

    pub(crate) fn runs_of(&self, event: &str) -> usize {
        self.attempts(event).len()
    }
}
