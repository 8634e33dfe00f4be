//! Decides when a source is polled, and how its claims are shared between callers and a backlog.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use sprag_core::ids::EntityName;
use sprag_transport::Error;
use tokio::{
    sync::{Mutex, watch},
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::{
    catalog::Entity,
    claim::{Avoided, POLL, Selection},
    lease::Lease,
    local_claims::LocalClaims,
    queues::{Queues, transport_error},
};

/// One lane in this many is the oldest, so that callers cannot starve a backlog.
const OLDEST_SHARE: usize = 4;
/// Each awaited lane adds this to the time between two searches, which bounds their load.
const SEARCH_PAUSE: Duration = Duration::from_micros(500);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    All,
    Awaited,
}

/// Claims the ready lanes of one source. Dropping it releases what a cancelled call has claimed.
pub(super) struct Claimer {
    pub(super) queues: Queues,
    pub(super) source: EntityName,
    pub(super) avoided: Arc<Avoided>,
    pub(super) local: Arc<LocalClaims>,
    state: Mutex<State>,
    poller: Arc<Mutex<Poller>>,
}

/// Outlives a call, which the worker cancels whenever a slot becomes free.
#[derive(Default)]
struct State {
    request: Option<Request>,
    idle: Option<Idle>,
}

struct Request {
    scope: Scope,
    max: usize,
    catalog_version: i64,
    woken: watch::Receiver<()>,
    task: JoinHandle<Result<Vec<Lease>, Error>>,
}

/// The last poll has found no ready lane, so the next waits for a hint. [`super::lane_poll`] replaces lost hints.
struct Idle {
    catalog_version: i64,
    woken: watch::Receiver<()>,
}

impl Claimer {
    pub(super) fn new(queues: Queues, source: EntityName) -> Self {
        let poller = Poller::default();
        let avoided = Arc::clone(&poller.avoided);
        let local = Arc::new(LocalClaims::new(Arc::clone(&avoided)));
        Self { queues, source, avoided, local, state: Mutex::default(), poller: Arc::new(Mutex::new(poller)) }
    }

    /// Up to `max` leases, or none after `wait`. A session may turn out to have no messages.
    pub(super) async fn claim(&self, max: usize, wait: Duration) -> Result<Vec<Lease>, Error> {
        let began = Instant::now();
        let left = || wait.saturating_sub(began.elapsed());
        let state = &mut *self.state.lock().await;
        loop {
            let catalog = self.queues.catalog();
            self.local.open(&catalog.source(&self.source)?, max);
            if let Some(idle) =
                state.idle.as_mut().filter(|idle| idle.catalog_version == catalog.version && !wait.is_zero())
            {
                let is_woken = tokio::select! {
                    biased;
                    _ = idle.woken.changed() => true,
                    leases = self.local.receive() => return Ok(leases),
                    () = sleep(left().min(POLL)) => false,
                };
                if !is_woken && !left().is_zero() {
                    continue;
                }
                // A shorter wait may have fallen between two of the host's polls.
                if !is_woken && wait > 4 * POLL {
                    return Ok(Vec::new());
                }
            }
            let is_resumed = state.request.is_some();
            let unreserved = max.saturating_sub(self.local.slots_in_use()).max(1);
            let (request, mut leases) = tokio::select! {
                biased;
                polled = self.poll(state, Scope::All, unreserved) => polled?,
                leases = self.local.receive() => return Ok(leases),
            };
            if request.scope == Scope::All {
                self.local.set_backlog(leases.len() >= request.max);
                state.idle = leases
                    .is_empty()
                    .then_some(Idle { catalog_version: request.catalog_version, woken: request.woken });
            }
            leases.extend(self.local.take(leases.len()));
            leases.truncate(max);
            if !leases.is_empty() || left().is_zero() && !is_resumed {
                return Ok(leases);
            }
        }
    }

    /// Waits for up to `max` lanes that have a caller on this host.
    pub(super) async fn claim_awaited(&self, max: usize) -> Result<Vec<Lease>, Error> {
        self.local.close().await;
        if self.state.lock().await.request.as_ref().is_some_and(|request| request.scope == Scope::All) {
            self.suspend().await;
        }
        let state = &mut *self.state.lock().await;
        loop {
            let mut registered = self.queues.0.awaited.subscribe(self.queues.catalog().source(&self.source)?.id);
            let is_resumed = state.request.is_some();
            let (mut request, mut leases) = self.poll(state, Scope::Awaited, max).await?;
            leases.truncate(max);
            if !leases.is_empty() {
                return Ok(leases);
            }
            if !is_resumed {
                tokio::select! {
                    _ = request.woken.changed() => {}
                    _ = registered.changed() => {}
                    () = sleep(POLL) => {}
                }
            }
        }
    }

    /// Finishes the request that is in flight, or a new one. Cancelling the call loses nothing.
    async fn poll(&self, state: &mut State, scope: Scope, max: usize) -> Result<(Request, Vec<Lease>), Error> {
        let catalog = self.queues.catalog();
        let entity = catalog.source(&self.source)?;
        state.idle = None;
        let running = state.request.get_or_insert_with(|| self.start(entity, catalog.version, scope, max));
        let result = (&mut running.task).await;
        let request = state.request.take().expect("it has just finished");
        Ok((request, result.map_err(|error| Error::Unavailable(format!("claiming was aborted: {error}")))??))
    }

    fn start(&self, entity: Arc<Entity>, catalog_version: i64, scope: Scope, max: usize) -> Request {
        let woken = self.queues.0.wake.subscribe(entity.id);
        let queues = self.queues.clone();
        let poller = Arc::clone(&self.poller);
        let task = tokio::spawn(async move {
            let mut poller = poller.lock().await;
            match scope {
                Scope::All => poller.claim_any(&queues, &entity, max).await,
                Scope::Awaited => poller.claim_awaited(&queues, &entity, max).await,
            }
        });
        Request { scope, max, catalog_version, woken, task }
    }

    /// Releases the leases that no call has returned.
    pub(super) async fn suspend(&self) {
        self.local.close().await;
        let Some(request) = std::mem::take(&mut *self.state.lock().await).request else { return };
        // A failed request has claimed nothing, or its leases expire.
        if let Ok(Ok(leases)) = request.task.await {
            join_all(leases.iter().map(Lease::abandon)).await;
        }
    }
}

/// What one poll remembers for the next.
#[derive(Default)]
struct Poller {
    avoided: Arc<Avoided>,
    reclaimed_at: Option<Instant>,
    next_search: Option<Instant>,
    /// Set if the last claim left no ready lane.
    drained_at: Option<Instant>,
    /// The lanes that have been requested since the last one that was reserved for the oldest.
    since_oldest: usize,
}

impl Poller {
    async fn claim_any(&mut self, queues: &Queues, entity: &Arc<Entity>, max: usize) -> Result<Vec<Lease>, Error> {
        let awaited = &queues.0.awaited;
        let mut selection = self.select(max);
        let mut unused_hints = Vec::new();
        let empty_at = queues.0.floors.watch(entity.id).0.empty_at;
        if self.drained_at.is_some() && self.drained_at.max(empty_at).is_some_and(|at| at.elapsed() < 2 * POLL) {
            // Without a backlog, the cheaper statement takes all ready lanes.
            unused_hints = awaited.take_hints(entity.id, usize::MAX);
        } else {
            self.search(queues, entity).await?;
            let requested = self.since_oldest.saturating_add(max);
            self.since_oldest = requested % OLDEST_SHARE;
            selection.awaited = awaited.take_hints(entity.id, max - requested / OLDEST_SHARE);
        }
        let leases = queues.claim_ready(entity, &selection).await?;
        self.drained_at = (leases.len() < max).then(Instant::now);
        if self.drained_at.is_none() {
            unused_hints.into_iter().for_each(|target| awaited.hint(entity.id, target));
            leases.iter().for_each(|lease| awaited.remove_hint(&lease.lane));
        }
        Ok(leases)
    }

    /// Sends no statement while no caller waits.
    async fn claim_awaited(&mut self, queues: &Queues, entity: &Arc<Entity>, max: usize) -> Result<Vec<Lease>, Error> {
        self.drained_at = None;
        self.search(queues, entity).await?;
        loop {
            let awaited = queues.0.awaited.take_hints(entity.id, max);
            if awaited.is_empty() {
                return Ok(Vec::new());
            }
            let leases = queues.claim_ready(entity, &Selection { awaited, ..self.select(0) }).await?;
            if !leases.is_empty() {
                return Ok(leases);
            }
        }
    }

    fn select(&mut self, fill_to: usize) -> Selection {
        let reclaims = self.reclaimed_at.is_none_or(|at| at.elapsed() >= POLL);
        if reclaims {
            self.reclaimed_at = Some(Instant::now());
        }
        Selection { awaited: Vec::new(), fill_to, reclaims, avoided: Arc::clone(&self.avoided) }
    }

    /// Finds the awaited lanes that another host, or the end of a delay, has made ready.
    async fn search(&mut self, queues: &Queues, entity: &Entity) -> Result<(), Error> {
        if self.next_search.is_some_and(|at| at > Instant::now()) {
            return Ok(());
        }
        let targets = queues.0.awaited.without_hint(entity.id);
        let count = u32::try_from(targets.len()).unwrap_or(u32::MAX);
        self.next_search = Some(Instant::now() + POLL.max(SEARCH_PAUSE * count));
        if targets.is_empty() {
            return Ok(());
        }
        queues.find_ready(entity.id, targets).await.map_err(transport_error)
    }
}
