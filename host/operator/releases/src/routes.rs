//! The loaded form of the record's choices, which the router reads for each message.

use std::{collections::HashMap, sync::Arc};

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use sprag_core::{
    ids::{Digest, EndpointName, EventType, HandlerName},
    time::Timestamp,
};
use sprag_runtime::Handler;
use tokio::time::Instant;

use crate::{canary::counts::Bucket, shadow::Shadow};

#[derive(Default)]
pub(crate) struct RouteTable {
    routes: RwLock<HashMap<HandlerName, VersionRoute>>,
    /// Trials that have ended, until their last runs have and their results are saved.
    ended: Mutex<Vec<Arc<LoadedTrial>>>,
}

/// The registry also has `live`. This copy changes together with the trial, so that no session of a canary runs on the
/// old version during a promotion.
pub(crate) struct VersionRoute {
    pub(crate) live: Arc<Handler>,
    pub(crate) trial: Option<Arc<LoadedTrial>>,
    pub(crate) endpoints: Vec<EndpointName>,
}

/// Each message that was routed during the trial holds a reference until it is committed.
pub(crate) struct LoadedTrial {
    pub(crate) started_at: Timestamp,
    pub(crate) candidate: Arc<Handler>,
    pub(crate) shadow: Option<Shadow>,
    pub(crate) share: Mutex<CanaryShare>,
}

/// The fraction of the sessions that a canary gets.
#[derive(Default)]
pub(crate) struct CanaryShare {
    pub(crate) current: f64,
    pub(crate) next: Option<(Instant, f64)>,
}

impl RouteTable {
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, HashMap<HandlerName, VersionRoute>> {
        self.routes.read()
    }

    pub(crate) fn replace(&self, routes: HashMap<HandlerName, VersionRoute>) {
        let running: Vec<_> = routes.values().filter_map(|route| route.trial.clone()).collect();
        let replaced = std::mem::replace(&mut *self.routes.write(), routes);
        let trials = replaced.into_values().filter_map(|route| route.trial);
        self.ended.lock().extend(trials.filter(|old| !running.iter().any(|new| Arc::ptr_eq(old, new))));
    }

    pub(crate) fn trial_of(&self, name: &HandlerName) -> Option<Arc<LoadedTrial>> {
        self.read().get(name)?.trial.clone()
    }

    /// The candidate of a canary that has this session or message, or that alone claims its type.
    pub(crate) fn canary_for(&self, name: &HandlerName, key: &str, event_type: &EventType) -> Option<Arc<Handler>> {
        let routes = self.read();
        let route = routes.get(name)?;
        let trial = route.trial.as_ref()?;
        let is_chosen = trial.includes(key) == Some(true) || route.adds(std::slice::from_ref(event_type));
        is_chosen.then(|| Arc::clone(&trial.candidate))
    }

    pub(crate) fn running_trials(&self) -> Vec<Arc<LoadedTrial>> {
        self.read().values().filter_map(|route| route.trial.clone()).collect()
    }

    pub(crate) fn ended_shadows(&self) -> Vec<Arc<LoadedTrial>> {
        self.ended.lock().iter().filter(|trial| trial.shadow.is_some()).cloned().collect()
    }

    pub(crate) fn forget_shadows(&self, saved: &[Arc<LoadedTrial>]) {
        self.ended.lock().retain(|trial| !saved.iter().any(|saved| Arc::ptr_eq(saved, trial)));
    }

    /// The handlers whose ended canaries may still have messages in flight.
    pub(crate) fn draining_handlers(&self) -> Vec<HandlerName> {
        let ended = self.ended.lock();
        ended.iter().filter(|trial| trial.shadow.is_none()).map(|trial| trial.candidate.name().clone()).collect()
    }

    /// A canary's runs have ended when only this table refers to it.
    pub(crate) fn forget_drained_canaries(&self) {
        self.ended.lock().retain(|trial| trial.shadow.is_some() || Arc::strong_count(trial) > 1);
    }
}

impl VersionRoute {
    /// The version for this session or message that claims one of the types, and its side of a canary.
    pub(crate) fn version(&self, key: &str, types: &[EventType]) -> Option<(Arc<Handler>, Option<Bucket>)> {
        let is_live_type = claims(&self.live, types);
        let mut control = None;
        if let Some(trial) = &self.trial {
            let is_included = trial.includes(key);
            let can_run = claims(&trial.candidate, types) || (claims_all(&trial.candidate) && is_live_type);
            if (is_included == Some(true) && can_run) || self.adds(types) {
                return Some((Arc::clone(&trial.candidate), Some(Bucket::Canary(trial.started_at))));
            }
            control = is_included.map(|_| Bucket::Control(trial.started_at));
        }
        is_live_type.then(|| (Arc::clone(&self.live), control))
    }

    /// Whether a canary claims one of the types, and the live version cannot take the message.
    ///
    /// Such a message goes to the canary in every session, and even before the canary has its share: another canary may
    /// already publish the type, and to any session.
    fn adds(&self, types: &[EventType]) -> bool {
        let canary = self.trial.as_ref().filter(|trial| trial.shadow.is_none());
        canary.is_some_and(|it| claims(&it.candidate, types)) && !claims(&self.live, types) && !claims_all(&self.live)
    }
}

impl LoadedTrial {
    /// Whether a canary has this session or message. `None` unless a canary is active.
    fn includes(&self, key: &str) -> Option<bool> {
        let share = match *self.share.lock() {
            CanaryShare { next: Some((from, next)), .. } if from <= Instant::now() => next,
            CanaryShare { current, .. } => current,
        };
        (share > 0.0).then(|| {
            // Handlers that are deployed together have the same start, and therefore the same sessions.
            let Digest([a, b, c, d, ..]) = Digest::of(format!("{} {key}", self.started_at.0).as_bytes());
            f64::from(u32::from_be_bytes([a, b, c, d])) < share * f64::from(u32::MAX)
        })
    }
}

fn claims(handler: &Handler, types: &[EventType]) -> bool {
    types.iter().any(|name| handler.info().event_types.contains(name))
}

fn claims_all(handler: &Handler) -> bool {
    handler.info().event_types.iter().any(|name| name.as_str() == "*")
}
