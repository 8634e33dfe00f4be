//! Chooses the version that runs each message, and observes the run.

use std::{collections::HashMap, sync::Arc};

use async_trait::async_trait;
use parking_lot::{Mutex, RwLock};
use sprag_core::{
    ids::{Digest, EndpointName, EventId, EventType, HandlerName},
    machine::Arrival,
    run::End,
    time::Timestamp,
};
use sprag_runtime::{RunInput, RunOutput};
use sprag_worker::handlers::{Handler, Handlers, Registered, Resolved, Subject};
use tokio::{sync::watch, time::Instant};

use super::{
    counts::{Bucket, Tally},
    shadow::Shadow,
    stranded::Backlog,
};

pub(super) struct Router {
    pub(super) registered: Registered,
    pub(super) deployed: RwLock<HashMap<HandlerName, Deployed>>,
    pub(super) tally: Arc<Tally>,
    pub(super) stranded: Backlog,
}

/// The registry also has `live`. This copy changes together with the trial, so that no session of a canary runs on the
/// old version during a promotion.
pub(super) struct Deployed {
    pub(super) live: Arc<sprag_runtime::Handler>,
    pub(super) trial: Option<Arc<LoadedTrial>>,
    pub(super) endpoints: Vec<EndpointName>,
}

/// Each message that was routed during the trial holds a reference until it is committed.
pub(super) struct LoadedTrial {
    pub(super) started_at: Timestamp,
    pub(super) candidate: Arc<sprag_runtime::Handler>,
    pub(super) shadow: Option<Shadow>,
    pub(super) share: Mutex<Share>,
}

/// The fraction of the sessions that a canary gets.
#[derive(Default)]
pub(super) struct Share {
    pub(super) current: f64,
    pub(super) next: Option<(Instant, f64)>,
}

impl LoadedTrial {
    /// Whether a canary has this session or message. `None` unless a canary is active.
    pub(super) fn includes(&self, key: &str) -> Option<bool> {
        let share = match *self.share.lock() {
            Share { next: Some((from, next)), .. } if from <= Instant::now() => next,
            Share { current, .. } => current,
        };
        (share > 0.0).then(|| {
            // Handlers that are deployed together have the same start, and therefore the same sessions.
            let Digest([a, b, c, d, ..]) = Digest::of(format!("{} {key}", self.started_at.0).as_bytes());
            f64::from(u32::from_be_bytes([a, b, c, d])) < share * f64::from(u32::MAX)
        })
    }
}

fn claims(handler: &sprag_runtime::Handler, types: &[EventType]) -> bool {
    types.iter().any(|name| handler.info().event_types.contains(name))
}

fn claims_all(handler: &sprag_runtime::Handler) -> bool {
    handler.info().event_types.iter().any(|name| name.as_str() == "*")
}

impl Deployed {
    /// Whether a canary claims one of the types, and the live version cannot take the message.
    ///
    /// Such a message goes to the canary in every session, and even before the canary has its share: another canary may
    /// already publish the type, and to any session.
    pub(super) fn adds(&self, types: &[EventType]) -> bool {
        let canary = self.trial.as_ref().filter(|trial| trial.shadow.is_none());
        canary.is_some_and(|it| claims(&it.candidate, types)) && !claims(&self.live, types) && !claims_all(&self.live)
    }

    /// The version for this session or message that claims one of the types, and its side of a canary.
    fn version(&self, key: &str, types: &[EventType]) -> Option<(Arc<dyn Handler>, Option<Bucket>)> {
        let is_live_type = claims(&self.live, types);
        let mut control = None;
        if let Some(trial) = &self.trial {
            let is_included = trial.includes(key);
            let can_run = claims(&trial.candidate, types) || (claims_all(&trial.candidate) && is_live_type);
            if (is_included == Some(true) && can_run) || self.adds(types) {
                return Some((trial.candidate.clone(), Some(Bucket::Canary(trial.started_at))));
            }
            control = is_included.map(|_| Bucket::Control(trial.started_at));
        }
        if is_live_type { Some((self.live.clone(), control)) } else { None }
    }
}

impl Handlers for Router {
    fn resolve(&self, endpoint: &EndpointName, names: &[EventType]) -> Resolved {
        self.registered.resolve(endpoint, names)
    }

    fn select_version(&self, endpoint: &EndpointName, resolved: Resolved, subject: Subject<'_>) -> Resolved {
        let resolved = match resolved {
            Resolved::Handler(handler) => Some(handler),
            Resolved::Nobody => None,
            Resolved::NotReady => return Resolved::NotReady,
        };
        let observe =
            |handler, trial, side| Arc::new(Observed { handler, trial, side, tally: Arc::clone(&self.tally) });
        let deployed = self.deployed.read();
        if !deployed.is_empty() {
            let choose = |it: &Deployed, types: &[EventType]| {
                it.version(subject.key, types).map(|(handler, side)| observe(handler, it.trial.clone(), side))
            };
            let (types, own) = ((subject.types)(), resolved.as_ref().and_then(|it| deployed.get(it.name())));
            let here = || deployed.values().filter(|it| it.endpoints.contains(endpoint));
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
}

struct Observed {
    handler: Arc<dyn Handler>,
    trial: Option<Arc<LoadedTrial>>,
    side: Option<Bucket>,
    tally: Arc<Tally>,
}

#[async_trait]
impl Handler for Observed {
    fn name(&self) -> &HandlerName {
        self.handler.name()
    }

    fn digest(&self) -> Digest {
        self.handler.digest()
    }

    fn reads_envelopes(&self) -> bool {
        self.handler.reads_envelopes()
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

    fn note_result(&self, event: &EventId, end: &End) {
        let has_failed = matches!(end, End::Failed { .. } | End::DeadLetter { .. } | End::Transient { .. });
        self.tally.add(self.name(), self.digest(), self.side, has_failed.then_some(event));
    }
}
