//! `sprag forget`: erases sessions from a running host's engine and stores.
//!
//! The queues are emptied first. From then on no run of an erased message starts or commits, and running handlers are
//! awaited. Every record is deleted before the one that leads to it, so a repeated batch or request finds what an
//! interrupted one has left.

mod ambiguity;
mod callees;
mod callers;
mod calls;
mod events;
mod markers;
mod queues;
mod recordings;
mod request;
mod state;
mod stored_job;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use sprag_api::{
    Caller, Error, Result,
    erasure::{Erasure, Forget, ForgetReport, NotReached, RelatedSession},
    shared::SharedState,
};
use sprag_core::{
    effect::Published,
    format::kafka,
    ids::{EndpointName, EntityName, EventId, MessageId, SessionId},
    session_keys,
};
use sprag_endpoints::{AuditWriter, EndpointDirectory, recent_erasures::RecentErasure};
use sprag_engine::{Eraser, ErasureScope, Selection};
use sprag_macros::async_trait;
use sprag_releases::{erase_examples, workflow_endpoints};
use sprag_store::Store;
use sprag_worker::{
    config::{Named, once},
    handlers::Handlers,
    limits, services,
};

use self::callees::{CalleeSearch, Callees};
use crate::{
    cluster::erase_live_events,
    job_queue::JobQueue,
    reason::needs_reason,
    recovery::engine::WorkflowEngine,
    sources::{Sources, atomic_sources},
};

/// How long running handlers are awaited, and then readers of the old file.
pub const PATIENCE: Duration = Duration::from_secs(60);
/// How often the erasure is repeated because new messages of the sessions have arrived during it.
const ROUNDS: u32 = 5;

/// The parts of an erasure that depend on the engine and the configuration.
pub struct ErasureConfig {
    pub queues: Arc<dyn Eraser>,
    /// The engine's own store, even if no endpoint uses it.
    pub store: Named<dyn Store>,
    pub remnants: Arc<dyn Remnants>,
}

/// The copies that remain when the rows have been deleted.
#[async_trait]
pub trait Remnants: Send + Sync + 'static {
    /// Fails if [`Self::remove`] would lack disk space.
    fn check_room(&self) -> Result<()>;

    /// Removes deleted content from the engine's files.
    async fn remove(&self) -> Result<()>;

    fn not_reached(&self) -> Result<Vec<NotReached>>;

    /// The state of the host's group, whose shadow reports quote messages.
    fn group_state(&self) -> Option<&SharedState> {
        None
    }

    /// Counts the saved API responses that name these sessions and, if `erases`, replaces them.
    async fn visit_saved_responses(&self, _sessions: &[SessionId], _erases: bool) -> Result<u64> {
        Ok(0)
    }
}

pub(crate) struct ErasureService {
    pub(crate) directory: EndpointDirectory,
    pub(crate) audit: AuditWriter,
    pub(crate) handlers: Arc<dyn Handlers>,
    pub(crate) config: Option<ErasureConfig>,
    pub(crate) queue: JobQueue,
}

#[async_trait]
impl Erasure for ErasureService {
    async fn forget(&self, request: Forget, caller: &Caller) -> Result<ForgetReport> {
        let config = self.config()?;
        request::validate(&request)?;
        let reason = request.confirm.then(|| needs_reason("erasing a session", request.reason.as_deref()));
        let reason = reason.transpose()?.map(str::to_owned);
        let mut job = Job::new(self, config, &request).await?;
        let mut not_reached = config.remnants.not_reached()?;
        let mut callee_notes = Vec::new();
        if request.follow_calls || !request.confirm {
            let callees = self.search(&job.selection).find(&job.selection.sessions).await?;
            job.note_callees(&callees, request.follow_calls, &mut callee_notes);
        }
        not_reached.extend(job.check_endpoints(&request).await?);
        let room = config.remnants.check_room();
        if request.confirm {
            if !request.force {
                ambiguity::refuse_unfinished(&job.find_unfinished().await?)?;
            }
            room?;
            if self.directory.endpoints().is_empty() {
                return Err(Error::Conflict("this host has no endpoint, and therefore no audit log".into()));
            }
            return self.start(Forget { reason, ..request }, not_reached, caller).await;
        }
        not_reached.extend(room.err().map(|error| NotReached::new("no-room", error.to_string())));
        not_reached.extend(callee_notes);
        not_reached.extend(job.find_services_without_workers().await?);
        job.report.running = job.find_unfinished().await?;
        job.count_queues(&job.selection.clone(), &[]).await?;
        job.visit_callers().await?;
        job.visit_records().await?;
        job.report.counts.saved_responses = config.remnants.visit_saved_responses(&job.report.sessions, false).await?;
        Ok(job.to_report(not_reached))
    }
}

impl ErasureService {
    fn config(&self) -> Result<&ErasureConfig> {
        self.config.as_ref().ok_or_else(|| Error::Conflict("this host cannot erase sessions".into()))
    }

    fn search(&self, selection: &Selection) -> CalleeSearch<'_> {
        let named_endpoints = selection.named_endpoints().to_vec();
        CalleeSearch { directory: &self.directory, handlers: &*self.handlers, named_endpoints }
    }
}

/// One request. A preview takes the same steps as an erasure, and skips the writes.
struct Job<'a> {
    directory: &'a EndpointDirectory,
    config: &'a ErasureConfig,
    handlers: &'a dyn Handlers,
    workflows: WorkflowEngine,
    /// The calls to the sessions whose callers have been found.
    open_calls: BTreeSet<MessageId>,
    /// The keys of the calls' records. Both an event and a scan can lead to one.
    call_answers: BTreeSet<(EndpointName, String)>,
    erases: bool,
    stores: Vec<Named<dyn Store>>,
    shared: SharedState,
    selection: Selection,
    /// None of them starts with another.
    requested_prefixes: Vec<String>,
    requested_keys: BTreeSet<String>,
    /// Those of this host's endpoints, and of other hosts' on the same engine.
    sources: Sources,
    related: BTreeMap<(EntityName, Option<SessionId>), u64>,
    /// Published messages that the history counts but does not list.
    unlisted: u64,
    unreadable_recordings: BTreeSet<(EndpointName, EventId)>,
    report: ForgetReport,
}

impl<'a> Job<'a> {
    async fn new(service: &'a ErasureService, config: &'a ErasureConfig, request: &Forget) -> Result<Self> {
        let sessions = BTreeSet::from_iter(request.sessions.iter().cloned());
        let directory = &service.directory;
        let shared = SharedState::new(Arc::clone(&config.store.it));
        let mut sources = atomic_sources(&shared).await?;
        sources.extend(directory.endpoints().iter().map(|it| (it.name.clone(), it.source.clone())));
        let scope = (!request.endpoints.is_empty()).then(|| ErasureScope {
            endpoints: request.endpoints.clone(),
            sources: request.endpoints.iter().filter_map(|name| sources.get(name).cloned()).collect(),
        });
        let own_sources = directory.endpoints().iter().map(|endpoint| endpoint.source.clone()).collect();
        Ok(Self {
            directory,
            config,
            handlers: &*service.handlers,
            workflows: WorkflowEngine { directory: directory.clone(), store: Arc::clone(&config.store.it) },
            open_calls: BTreeSet::new(),
            call_answers: BTreeSet::new(),
            erases: request.confirm,
            stores: once(directory.stores().iter().chain([&config.store])),
            shared,
            requested_prefixes: request::outermost(&request.state_prefixes),
            requested_keys: request.state_keys.iter().cloned().collect(),
            sources,
            related: BTreeMap::new(),
            unlisted: 0,
            unreadable_recordings: BTreeSet::new(),
            report: ForgetReport {
                erased: request.confirm,
                sessions: sessions.iter().cloned().collect(),
                ..ForgetReport::default()
            },
            selection: Selection { sessions, scope, sources: own_sources, ..Selection::default() },
        })
    }

    fn note_callees(&mut self, callees: &Callees, are_followed: bool, not_reached: &mut Vec<NotReached>) {
        self.report.called = callees.called().into_iter().collect();
        if are_followed {
            self.selection.sessions = callees.levels.iter().flatten().cloned().collect();
            self.report.sessions = self.selection.sessions.iter().cloned().collect();
            not_reached.extend(callees.not_reached());
        }
    }

    async fn erase_selection(&mut self) -> Result<()> {
        let selection = self.selection.clone();
        self.stop_sessions().await?;
        // Before the records, which tell whether a callee has begun or has answered.
        self.visit_callers().await?;
        for _ in 0..ROUNDS {
            let actions_before = self.report.counts.actions;
            self.visit_records().await?;
            // A resubmission can run until its event is gone, and may have written what this round had already erased.
            let has_found_actions = self.report.counts.actions > actions_before;
            // A message that has arrived meanwhile may have blocked its session with an event that is now gone.
            let has_found_messages = self.empty_queues(&selection, &[]).await?;
            let has_found_callers = self.visit_callers().await?;
            if !has_found_actions && !has_found_messages && !has_found_callers {
                return Ok(());
            }
        }
        Err(Error::Unavailable("new messages of the session keep arriving; stop their sender".into()))
    }

    /// The requested prefixes, and those of the selected sessions' state. None of them starts with another.
    fn prefixes(&self) -> Vec<String> {
        let of_sessions = self.selection.sessions.iter().map(session_keys::prefix);
        let is_requested = |prefix: &String| self.requested_prefixes.iter().any(|it| prefix.starts_with(it));
        let mut prefixes = Vec::from_iter(of_sessions.filter(|prefix| !is_requested(prefix)));
        let is_covered = |requested: &&String| prefixes.iter().any(|prefix| requested.starts_with(prefix));
        let requested = Vec::from_iter(self.requested_prefixes.iter().filter(|it| !is_covered(it)).cloned());
        prefixes.extend(requested);
        prefixes
    }

    fn has_requested_state(&self) -> bool {
        !self.requested_prefixes.is_empty() || !self.requested_keys.is_empty()
    }

    /// The endpoints that are known to keep state in the store.
    async fn endpoints_in(&self, store: &Named<dyn Store>) -> Result<BTreeSet<EndpointName>> {
        let configured = self.directory.endpoints().iter().filter(|it| it.records.name == store.name);
        let mut endpoints = BTreeSet::from_iter(configured.map(|it| it.name.clone()));
        // Workflows outlast the events that would lead to other hosts' endpoints, and to removed ones.
        if store.name == self.config.store.name {
            endpoints.extend(atomic_sources(&self.shared).await?.into_keys());
            endpoints.extend(workflow_endpoints(&self.shared).await?);
        }
        Ok(endpoints)
    }

    /// Everything that is not in a queue or the outbox.
    async fn visit_records(&mut self) -> Result<()> {
        let erased = RecentErasure::new(&self.selection.sessions, &self.prefixes(), sprag_clock::now())
            .with_keys(&self.requested_keys);
        let named = self.selection.named_endpoints().to_vec();
        for state in std::iter::once(&self.shared).chain(self.config.remnants.group_state()) {
            if self.erases {
                erased.announce(state).await?;
            }
            self.report.counts.shadow_examples += erase_examples(state, &erased, self.erases).await?;
        }
        for store in self.stores.clone() {
            let mut endpoints = self.endpoints_in(&store).await?;
            endpoints.retain(|endpoint| self.selection.covers_endpoint(endpoint));
            let mut served = endpoints.clone();
            served.retain(|name| self.directory.endpoint(name).is_ok_and(|it| it.records.name == store.name));
            for endpoint in &endpoints {
                self.visit_state(&*store, endpoint).await?;
            }
            for session in self.selection.sessions.clone() {
                let actions = if self.erases {
                    store.erase_actions(&session, &named)
                } else {
                    store.count_actions(&session, &named)
                };
                self.report.counts.actions += actions.await?;
                self.visit_events(&*store, &session, &mut endpoints).await?;
                // The store accepts actions on an event until the event is gone.
                if self.erases {
                    self.report.counts.actions += store.erase_actions(&session, &named).await?;
                }
            }
            self.visit_recordings(&*store).await?;
            if self.erases {
                services::erase_sessions(&*store, &self.selection.sessions, &named).await?;
                for endpoint in &served {
                    self.erase_reserved_calls(&*store, endpoint).await?;
                }
                state::purge_expired(&*store).await?;
            }
        }
        if self.erases {
            self.erase_limit_keys().await?;
        }
        // All endpoints share a session's Kafka key.
        if self.erases && named.is_empty() {
            let entries = self.selection.sessions.iter().map(kafka::keys_entry).collect();
            state::delete_keys(&*self.config.store, &kafka::KEYS_NAMESPACE.into(), entries).await?;
        }
        self.report.counts.live_events +=
            erase_live_events(&self.shared, &self.selection.sessions, self.erases).await?;
        Ok(())
    }

    /// Follows the queues, so that no erased message joins a limit's line again.
    async fn erase_limit_keys(&self) -> Result<()> {
        let endpoints = self.directory.endpoints().iter().filter(|it| self.selection.covers_endpoint(&it.name));
        for limiter in endpoints.filter_map(|endpoint| endpoint.limiter.as_ref()) {
            limiter.remove_sessions(&self.selection.sessions);
        }
        for store in &self.stores {
            limits::announce_erasure(&**store, &self.selection.sessions).await?;
        }
        Ok(())
    }

    fn to_report(&self, mut not_reached: Vec<NotReached>) -> ForgetReport {
        let mut report = self.report.clone();
        report.counts.call_answers += self.call_answers.len() as u64;
        if !self.has_requested_state() {
            let text = "State keys that were not written with `state.session`. Select them with --state-key or \
                        --state-prefix.";
            not_reached.insert(0, NotReached::new("state", text));
        } else {
            let text =
                "Values that handlers copied from the erased state keys into other keys, messages, requests or logs.";
            not_reached.insert(0, NotReached::new("copied-state", text));
        }
        if let Some((endpoint, event)) = self.unreadable_recordings.first() {
            let text = format!(
                "Recordings that this host cannot read ({}, such as that of {event} at {endpoint}). They may hold \
                 erased state. Repeat the command on the newest host, or purge those events.",
                self.unreadable_recordings.len()
            );
            not_reached.insert(0, NotReached::new("unreadable-recordings", text));
        }
        if self.unlisted > 0 {
            let text = format!(
                "Those of {} published messages that have another session id. The history lists only the first {} \
                 messages of a run.",
                self.unlisted,
                Published::MOST
            );
            not_reached.insert(0, NotReached::new("unlisted-messages", text));
        }
        let is_erased = |(entity, session): &(EntityName, Option<SessionId>)| {
            self.selection.covers(entity) && session.as_ref().is_some_and(|it| self.report.sessions.contains(it))
        };
        let related = self.related.clone().into_iter().filter(|(place, _)| !is_erased(place));
        let related = related.map(|((entity, session), messages)| RelatedSession { entity, session, messages });
        let related = related.collect();
        ForgetReport { related, not_reached, ..report }
    }
}
