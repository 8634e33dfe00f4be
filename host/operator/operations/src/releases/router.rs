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
use sprag_worker::handlers::{Handler, Handlers, Registered, Resolved};
use tokio::{sync::watch, time::Instant};

use super::{
    counts::{Bucket, Tally},
    shadow::Shadow,
};

pub(super) struct Router {
    pub(super) registered: Registered,
    pub(super) deployed: RwLock<HashMap<HandlerName, Deployed>>,
    pub(super) tally: Arc<Tally>,
}

/// The registry also has `live`. This copy changes together with the trial, so that no session of a canary runs on the
/// old version during a promotion.
pub(super) struct Deployed {
    pub(super) live: Arc<sprag_runtime::Handler>,
    pub(super) trial: Option<Arc<LoadedTrial>>,
}

/// Each message that was routed during the trial holds a reference until it is committed.
pub(super) struct LoadedTrial {
    pub(super) started_at: Timestamp,
    pub(super) candidate: Arc<sprag_runtime::Handler>,
    pub(super) endpoints: Vec<EndpointName>,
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
    /// The side of a canary that the message is on. `None` unless a canary is active.
    fn side(&self, arrival: &Arrival) -> Option<Bucket> {
        let share = match *self.share.lock() {
            Share { next: Some((from, next)), .. } if from <= Instant::now() => next,
            Share { current, .. } => current,
        };
        // Handlers that are deployed together have the same start, and therefore the same sessions.
        let is_chosen = || {
            let key = arrival.session.as_ref().map_or(arrival.producer_id.as_str(), |session| session.as_str());
            let Digest([a, b, c, d, ..]) = Digest::of(format!("{} {key}", self.started_at.0).as_bytes());
            f64::from(u32::from_be_bytes([a, b, c, d])) < share * f64::from(u32::MAX)
        };
        (share > 0.0).then(|| if is_chosen() { Bucket::Canary } else { Bucket::Control }(self.started_at))
    }

    fn gives_candidate(&self, side: Option<Bucket>, arrival: &Arrival) -> bool {
        matches!(side, Some(Bucket::Canary(_))) && claims(&self.candidate, arrival)
    }
}

fn claims(handler: &sprag_runtime::Handler, arrival: &Arrival) -> bool {
    let names = [arrival.event_type.clone(), arrival.message.event_type(), "*".into()];
    names.iter().chain(&arrival.decoded.event_types).any(|name| handler.info().event_types.contains(name))
}

impl Handlers for Router {
    fn resolve(&self, endpoint: &EndpointName, names: &[EventType]) -> Resolved {
        self.registered.resolve(endpoint, names)
    }

    fn select_version(&self, endpoint: &EndpointName, resolved: Resolved, arrival: &Arrival) -> Resolved {
        let deployed = self.deployed.read();
        let (mut handler, trial): (Arc<dyn Handler>, _) = match resolved {
            Resolved::Handler(handler) => match deployed.get(handler.name()) {
                Some(it) if it.live.digest() != handler.digest() && claims(&it.live, arrival) => {
                    (it.live.clone(), it.trial.clone())
                }
                found => (handler, found.and_then(|it| it.trial.clone())),
            },
            // A canary may add a type, such as that of a timer which it sets.
            Resolved::Nobody if arrival.decoded.malformed.is_none() => {
                let mut trials = deployed.values().filter_map(|it| it.trial.as_ref());
                match trials.find(|it| it.endpoints.contains(endpoint) && it.gives_candidate(it.side(arrival), arrival))
                {
                    Some(trial) => (trial.candidate.clone(), Some(Arc::clone(trial))),
                    None => return Resolved::Nobody,
                }
            }
            other => return other,
        };
        let mut side = trial.as_ref().and_then(|trial| trial.side(arrival));
        match &trial {
            Some(trial) if trial.gives_candidate(side, arrival) => handler = trial.candidate.clone(),
            Some(trial) => side = side.and(Some(Bucket::Control(trial.started_at))),
            None => {}
        }
        Resolved::Handler(Arc::new(Observed { handler, trial, side, tally: Arc::clone(&self.tally) }))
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
