//! One hook: which signals are its own, those that wait to be told, and how they leave.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use sprag_api::view;
use sprag_clock::Backoff;
use sprag_core::{
    ids::{EndpointName, EntityName},
    time::Timestamp,
};
use sprag_transport::Transport;
use sprag_worker::signal::{Lifecycle, Observer, Signal};
use tokio::sync::{mpsc, watch};
use tracing::{info, warn};

use crate::{
    Config, Error, To,
    post::{Fault, Post},
    told::Told,
};

/// The first pause after a try that failed; each further one is twice as long.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// Longest that the other side may ask to be left alone (`Retry-After`).
const LONGEST_WISH: Duration = Duration::from_secs(600);
/// Messages that are sent to an entity together.
const TOGETHER: usize = 100;

/// A signal that waits, and when it was.
pub(crate) struct Waiting(Signal, Timestamp);

pub(crate) struct Hook {
    name: String,
    signals: BTreeSet<Lifecycle>,
    endpoints: Option<BTreeSet<EndpointName>>,
    texts: bool,
    attempts: u32,
    /// For an entity: who reads it.
    readers: Option<BTreeSet<EndpointName>>,
    queue: mpsc::Sender<Waiting>,
    trouble: Mutex<Option<Trouble>>,
    told: AtomicU64,
    dropped: AtomicU64,
    /// Of the dropped ones, those that the other side has not been told of.
    untold: AtomicU64,
    failures: AtomicU64,
    waiting: AtomicU64,
}

/// It does not take what it is told.
#[derive(Debug, Clone)]
struct Trouble {
    since: Timestamp,
    text: String,
}

/// Gives each hook what is its own. Called within the loop of a message: it only looks and puts aside.
pub(crate) struct Sorter(pub(crate) Arc<[Arc<Hook>]>);

impl Observer for Sorter {
    fn signal(&self, signal: &Signal, _: Option<Timestamp>) {
        let Some(lifecycle) = signal.lifecycle() else { return };
        self.0.iter().filter(|hook| hook.wants(lifecycle, signal)).for_each(|hook| hook.take(signal));
    }
}

impl Hook {
    pub(crate) fn new(config: Config) -> (Arc<Self>, mpsc::Receiver<Waiting>) {
        let (queue, waiting) = mpsc::channel(config.capacity);
        let hook = Self {
            name: config.name,
            signals: config.signals,
            endpoints: config.endpoints,
            texts: config.texts,
            attempts: config.attempts,
            readers: match config.to {
                To::Web { .. } => None,
                To::Entity { readers, .. } => Some(readers),
            },
            queue,
            trouble: Mutex::default(),
            told: AtomicU64::new(0),
            dropped: AtomicU64::new(0),
            untold: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            waiting: AtomicU64::new(0),
        };
        (Arc::new(hook), waiting)
    }

    fn wants(&self, lifecycle: Lifecycle, signal: &Signal) -> bool {
        let about_none = signal.endpoint.as_str().is_empty();
        self.signals.contains(&lifecycle)
            && (about_none || self.endpoints.as_ref().is_none_or(|endpoints| endpoints.contains(&signal.endpoint)))
            && self.readers.as_ref().is_none_or(|readers| !signal.is_echo && !readers.contains(&signal.endpoint))
    }

    fn take(&self, signal: &Signal) {
        self.waiting.fetch_add(1, Relaxed);
        if self.queue.try_send(Waiting(signal.clone(), sprag_clock::now())).is_err() {
            self.drops(1, "the queue is full; fix the receiver or raise `capacity`");
        }
    }

    /// So many that waited will not be told.
    fn drops(&self, count: u64, why: &str) {
        self.waiting.fetch_sub(count, Relaxed);
        self.dropped.fetch_add(count, Relaxed);
        // One line until the other side has been told how many there were.
        if self.untold.fetch_add(count, Relaxed) == 0 {
            warn!(webhook = self.name, "dropping signals: {why}");
        }
    }

    fn fails(&self, fault: &Fault) {
        self.failures.fetch_add(1, Relaxed);
        let mut trouble = self.trouble.lock();
        match &mut *trouble {
            Some(trouble) => trouble.text.clone_from(&fault.text),
            None => {
                warn!(webhook = self.name, "webhook delivery failed; retrying: {}", fault.text);
                *trouble = Some(Trouble { since: sprag_clock::now(), text: fault.text.clone() });
            }
        }
    }

    fn answers(&self) {
        if let Some(trouble) = self.trouble.lock().take() {
            info!(webhook = self.name, since = %trouble.since, "webhook delivery recovered");
        }
    }

    /// The host ends: what still waits is gone.
    pub(crate) fn ends(&self) {
        let left = self.waiting.swap(0, Relaxed);
        if left > 0 {
            self.dropped.fetch_add(left, Relaxed);
            warn!(webhook = self.name, left, "shutting down with undelivered signals");
        }
    }

    pub(crate) fn figures(&self) -> Figures {
        Figures {
            name: self.name.clone(),
            told: self.told.load(Relaxed),
            dropped: self.dropped.load(Relaxed),
            failures: self.failures.load(Relaxed),
            waiting: self.waiting.load(Relaxed),
        }
    }

    pub(crate) fn check(&self) -> view::HealthCheck {
        let (waiting, untold) = (self.waiting.load(Relaxed), self.untold.load(Relaxed));
        let counted = format!("{waiting} signals queued, {untold} dropped");
        let reason = match &*self.trouble.lock() {
            Some(Trouble { since, text }) => Some(format!("{text} (since {since}; {counted})")),
            None => (untold > 0).then_some(counted),
        };
        view::HealthCheck { name: format!("webhook {}", self.name), ok: reason.is_none(), needed: false, reason }
    }
}

/// Replaced when secrets are reloaded.
pub(crate) type SharedPost = Arc<Mutex<Arc<Post>>>;

/// How signals leave.
pub(crate) enum Way {
    Web(SharedPost),
    Entity { transport: Arc<dyn Transport>, entity: EntityName },
}

impl Way {
    pub(crate) fn new(to: &To) -> Result<Self, Error> {
        Ok(match to {
            To::Web { address, secrets, timeout, authorities } => {
                let post = Post::new(address.clone(), secrets.clone(), *timeout, authorities)?;
                Self::Web(Arc::new(Mutex::new(Arc::new(post))))
            }
            To::Entity { transport, entity, .. } => {
                Self::Entity { transport: Arc::clone(transport), entity: entity.clone() }
            }
        })
    }

    async fn send(&self, told: &Arc<[Told]>, hook: &Hook) -> Result<(), Fault> {
        match self {
            Self::Web(post) => {
                let (post, told, at) = (Arc::clone(&post.lock()), Arc::clone(told), sprag_clock::now());
                let posted = move || told.iter().try_for_each(|told| post.run(told, at));
                tokio::task::spawn_blocking(posted)
                    .await
                    .unwrap_or_else(|error| Err(Fault::new(format!("cannot send the request: {error}"))))
            }
            Self::Entity { transport, entity } => {
                let messages = told.iter().map(|told| told.message(&hook.name)).collect();
                transport.send(entity, messages).await.map(|_| ()).map_err(|error| Fault::new(error.to_string()))
            }
        }
    }
}

/// Tells a hook's signals one after another, until the host ends.
pub(crate) async fn run(
    hook: Arc<Hook>,
    mut queue: mpsc::Receiver<Waiting>,
    way: Way,
    mut closing: watch::Receiver<bool>,
) {
    let together = if matches!(way, Way::Web(_)) { 1 } else { TOGETHER };
    let mut is_closing = false;
    loop {
        let mut taken = Vec::new();
        tokio::select! {
            count = queue.recv_many(&mut taken, together) => if count == 0 { return },
            // A sender that is gone says the same.
            _ = closing.wait_for(|closing| *closing), if !is_closing => {
                is_closing = true;
                queue.close();
                continue;
            }
        }
        let count = taken.len() as u64;
        let told = taken.into_iter().map(|Waiting(signal, at)| Told::of(signal, at, hook.texts)).collect();
        match tell(&hook, &way, told, &mut closing).await {
            true => {
                hook.waiting.fetch_sub(count, Relaxed);
                hook.told.fetch_add(count, Relaxed);
                tell_of_dropped(&hook, &way, &mut closing).await;
            }
            // What is left is counted by who ends the hooks.
            false if *closing.borrow() => return,
            false => hook.drops(count, "all delivery `attempts` failed"),
        }
    }
}

/// Whoever missed some is told how many, now that it listens.
async fn tell_of_dropped(hook: &Hook, way: &Way, closing: &mut watch::Receiver<bool>) {
    let count = hook.untold.load(Relaxed);
    if count > 0 && tell(hook, way, [Told::missed(count, sprag_clock::now())].into(), closing).await {
        hook.untold.fetch_sub(count, Relaxed);
        info!(webhook = hook.name, dropped = count, "reported the number of dropped signals to the receiver");
    }
}

/// Tries until it is taken or given up; once only after the host has begun to end.
async fn tell(hook: &Hook, way: &Way, told: Arc<[Told]>, closing: &mut watch::Receiver<bool>) -> bool {
    let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
    for attempt in 1..=hook.attempts {
        let is_last = attempt == hook.attempts || *closing.borrow();
        let Err(fault) = way.send(&told, hook).await else {
            hook.answers();
            return true;
        };
        hook.fails(&fault);
        if is_last {
            return false;
        }
        let wait = backoff.next_delay().max(fault.retry_after.unwrap_or_default().min(LONGEST_WISH));
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            _ = closing.wait_for(|closing| *closing) => {}
        }
    }
    false
}

/// What became of a hook's signals since the start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Figures {
    pub name: String,
    pub told: u64,
    /// Given up, or not taken because too many waited.
    pub dropped: u64,
    /// Tries that failed.
    pub failures: u64,
    pub waiting: u64,
}

#[cfg(test)]
mod tests;
