//! Operator queries and actions, over the endpoints' stores and transports. Start at [`Host`].
//!
//! An action on an event is stored together with a control message, which the worker applies under the session's lock.

mod actions;
mod calls;
mod cluster;
mod convert;
mod destinations;
mod detail;
pub mod entities;
mod exchange;
mod intake;
mod labels;
mod letters;
mod listings;
mod live;
mod purge;
mod queries;
mod race;
mod rates;
mod record;
mod replay;
mod scheduled;
mod sessions;
mod state;
mod watchdog;

use std::{fs::File, path::Path, sync::Arc, time::Duration};

use async_trait::async_trait;
use sprag_api::{
    AuditFilter, Caller, Error, EventAction, EventFilter, GroupAction, InboxFilter, Live, Operations, OutboxFilter,
    OutboxResolution, Page, Part, PlaceFilter, PurgeEvents, Result, SessionFilter, SkipSession, TakenBackup,
    entities::{Entity, EntityDeletion},
    exchange::{ExportedEvent, Import, Imported},
    mask::Masks,
    record::{RecordCheck, RecordSkipped},
    replay::{EventReplay, ReplayRequest},
    state::{StateEntry, StateFilter, StateKey, StateUpdate, StateValue},
    view,
};
use sprag_core::{
    ids::{ActionId, EndpointName, EntityName, HandlerName, SequenceNumber, SessionId},
    message::{Message, Trace, property},
    seal::Seal,
    time::{Skew, Timestamp},
};
use sprag_store::{Store, inbox::Inbox, query};
use sprag_transport::Transport;

pub use cluster::Cluster;
pub use live::{event as live_event, missed as missed_event};
pub use rates::Rates;
pub use watchdog::{Watchdog, describe_skew, measure_skew};

use sprag_worker::{
    config::{EndpointConfig, Named, once},
    handlers::Handlers,
    signal::Signals,
};

/// How long the answer to a send waits for its audit line.
const AUDIT_WAIT: Duration = Duration::from_secs(1);

/// What operations are built from.
pub struct HostConfig {
    pub endpoints: Vec<EndpointConfig>,
    /// Where sends, peeks and replays go, beside the endpoints' own. An entity that several know is the first one's.
    pub transports: Vec<Arc<dyn Transport>>,
    /// Whether endpoints are ready.
    pub handlers: Arc<dyn Handlers>,
    /// The handlers that an endpoint names; none for all.
    pub listing: Arc<dyn HandlerListing>,
    pub seal: Seal,
    /// What operators do not see of payloads.
    pub masks: Masks,
    pub backup: Arc<dyn Backup>,
    /// Where what happens is heard.
    pub signals: Signals,
    /// What happened in the last hour.
    pub rates: Arc<Rates>,
    /// How other parts of the host are, which are not known here.
    pub beside: Arc<dyn Fn() -> Vec<view::HealthCheck> + Send + Sync>,
    pub clock: fn() -> Timestamp,
}

/// What is known of handlers: the runtime's business, so it comes from outside.
pub trait HandlerListing: Send + Sync + 'static {
    fn handlers(&self) -> Vec<view::Handler>;
    /// Handlers that the endpoint names or, when it names none, that serve it.
    fn of_endpoint(&self, endpoint: &EndpointName) -> Vec<HandlerName>;
    /// The component that is loaded under this name.
    fn deployed(&self, _name: &HandlerName) -> Option<Arc<sprag_runtime::Handler>> {
        None
    }
    /// Retires or restores a handler. Blocks until the change is saved.
    fn set_retired(&self, name: HandlerName, retired: bool) -> Result<()>;
    /// Why the endpoint takes no messages now. Empty: it does.
    fn reasons(&self, endpoint: &EndpointName) -> Vec<String>;
}

/// Copies what a host keeps: the engine's business, so it comes from outside.
#[async_trait]
pub trait Backup: Send + Sync + 'static {
    /// Writes everything to a file that is not there yet. Answers its size in bytes.
    async fn backup(&self, to: &Path) -> Result<u64>;
    /// The same in a file without a name, which is gone when it is closed.
    async fn take(&self) -> Result<File>;
}

/// Refuses what gives something up, or keeps others waiting, without saying why. The field is named: who leaves it out is mostly a program.
fn needs_reason<'r>(what: &str, reason: Option<&'r str>) -> Result<&'r str> {
    match reason.map(str::trim) {
        Some(reason) if !reason.is_empty() => Ok(reason),
        _ => Err(Error::Invalid(format!("{what} needs a `reason` for the audit log"))),
    }
}

/// The operations of one host.
pub struct Host {
    config: HostConfig,
    /// Where endpoints have their records, each once. Rows of the n-th of k have ids that are n modulo k, so that a number alone finds its row.
    stores: Vec<Named<dyn Store>>,
    /// Where they have their inboxes, each once.
    inboxes: Vec<Named<dyn Inbox>>,
    cluster: Option<Arc<Cluster>>,
    /// Empty unless a [`Watchdog`] runs.
    report: watchdog::SharedReport,
    entities: Option<Arc<dyn entities::EntityStore>>,
}

impl Host {
    pub fn new(config: HostConfig) -> Self {
        let stores = once(config.endpoints.iter().map(|endpoint| &endpoint.records));
        let inboxes = once(config.endpoints.iter().map(|endpoint| &endpoint.inbox_at));
        Self { config, stores, inboxes, cluster: None, report: Default::default(), entities: None }
    }

    /// Includes the other hosts in live events and counts.
    pub fn with_cluster(self, cluster: Option<Arc<Cluster>>) -> Self {
        Self { cluster, ..self }
    }

    fn engine_skew(&self) -> Skew {
        self.config.transports.first().map(|engine| engine.clock_skew()).unwrap_or_default()
    }

    /// The time on the clock of the host's engine.
    fn now(&self) -> Timestamp {
        self.engine_skew().apply((self.config.clock)())
    }

    /// The time on the clock that dates the endpoint's messages and events.
    fn now_at(&self, endpoint: &EndpointConfig) -> Timestamp {
        endpoint.transport.clock_skew().apply((self.config.clock)())
    }

    fn endpoint(&self, name: &EndpointName) -> Result<&EndpointConfig> {
        self.config.endpoints.iter().find(|endpoint| endpoint.name == *name).ok_or_else(|| {
            let known: Vec<&str> = self.config.endpoints.iter().map(|endpoint| endpoint.name.as_str()).collect();
            Error::NotFound(format!("there is no endpoint {:?}; there are: {}", name.as_str(), known.join(", ")))
        })
    }

    /// The named endpoint, or all of them.
    fn selected(&self, name: Option<&EndpointName>) -> Result<&[EndpointConfig]> {
        name.map_or(Ok(&self.config.endpoints), |name| self.endpoint(name).map(std::slice::from_ref))
    }

    /// A message as operators see it.
    fn view_of(&self, message: &Message) -> view::MessageView {
        let mut view = self.config.masks.view(message, self.config.endpoints.iter().map(|endpoint| &endpoint.formats));
        view.headers.remove(property::SIGNATURE);
        view
    }

    fn reader_of(&self, entity: &EntityName) -> Option<&EndpointConfig> {
        self.config.endpoints.iter().find(|endpoint| endpoint.source == *entity)
    }

    /// The transport that has an entity: that of the endpoint that reads it, else the first that knows it.
    async fn transport_of(&self, entity: &EntityName) -> Result<&Arc<dyn Transport>> {
        if let Some(endpoint) = self.reader_of(entity) {
            return Ok(&endpoint.transport);
        }
        let mut why = sprag_transport::Error::NoSuchEntity(entity.clone());
        for transport in &self.config.transports {
            match transport.settings(entity).await {
                Ok(_) => return Ok(transport),
                Err(sprag_transport::Error::NoSuchEntity(_)) => {}
                Err(error) => why = error,
            }
        }
        Err(convert::entity_error(why, &self.config.transports).await)
    }

    fn public_id(&self, store: usize, id: i64) -> i64 {
        id.saturating_mul(self.count()) + i64::try_from(store).unwrap_or(0)
    }

    fn private_id(&self, id: i64) -> Option<(&Named<dyn Store>, i64)> {
        let store = usize::try_from(id.checked_rem_euclid(self.count())?).ok()?;
        Some((self.stores.get(store)?, id.div_euclid(self.count())))
    }

    fn count(&self) -> i64 {
        i64::try_from(self.stores.len()).unwrap_or(1).max(1)
    }

    fn store_index(&self, endpoint: &EndpointConfig) -> usize {
        let is_its = |store: &Named<dyn Store>| store.name == endpoint.records.name;
        self.stores.iter().position(is_its).expect("made of every endpoint's records")
    }

    async fn audit(
        &self,
        endpoint: Option<&EndpointName>,
        caller: &Caller,
        verb: &str,
        target: String,
        reason: Option<String>,
        count: u64,
    ) -> Result<()> {
        let store = match endpoint {
            Some(name) => &self.endpoint(name)?.records,
            None => match self.stores.first() {
                Some(store) => store,
                None => return Ok(()),
            },
        };
        Ok(store.add_audit(self.audit_entry(endpoint, caller, verb, target, reason, count)).await?)
    }

    fn audit_entry(
        &self,
        endpoint: Option<&EndpointName>,
        caller: &Caller,
        verb: &str,
        target: String,
        reason: Option<String>,
        count: u64,
    ) -> query::AuditEntry {
        let (by, reason) = (caller.name.clone(), reason.or_else(|| caller.reason.clone()));
        query::AuditEntry {
            at: endpoint.and_then(|name| self.endpoint(name).ok()).map_or_else(|| self.now(), |it| self.now_at(it)),
            by,
            verb: verb.to_owned(),
            endpoint: endpoint.cloned(),
            target,
            reason,
            count,
        }
    }

    /// The audit line of something that has been done already: one that cannot be written is told beside the success, not instead of it.
    async fn audited(
        &self,
        endpoint: Option<&EndpointName>,
        caller: &Caller,
        verb: &str,
        target: String,
        reason: Option<String>,
        count: u64,
    ) -> view::Done {
        let audit_error = match self.audit(endpoint, caller, verb, target.clone(), reason, count).await {
            Ok(()) => None,
            Err(error) => {
                tracing::error!(verb, by = %caller.name, %target, %error, "the action succeeded but is not in the audit log");
                Some(error.to_string())
            }
        };
        view::Done { count, audit_error }
    }

    /// A send does not wait long for its line: the queue takes messages while the store does not answer. The line is written all the same, or its
    /// failure is in the log. Answers why it could not be written, when that is known in time.
    async fn audit_send(&self, entity: &EntityName, count: u64, caller: &Caller) -> Option<String> {
        let reader = self.reader_of(entity);
        let store = reader.map(|endpoint| &endpoint.records).or(self.stores.first())?.clone();
        let entry = self.audit_entry(reader.map(|it| &it.name), caller, "send", entity.to_string(), None, count);
        let written = tokio::spawn(async move {
            let (by, target) = (entry.by.clone(), entry.target.clone());
            let error = Error::from(store.add_audit(entry).await.err()?);
            tracing::error!(%by, %target, %error, "messages were sent, but the audit entry could not be written");
            Some(error.to_string())
        });
        // Late is not lost.
        tokio::time::timeout(AUDIT_WAIT, written).await.ok()?.ok()?
    }
}

#[async_trait]
impl Operations for Host {
    async fn events(&self, filter: EventFilter, page: Page) -> Result<view::Listing<view::Event>> {
        listings::events(self, filter, page).await
    }

    async fn event(&self, id: &str, endpoint: Option<&EndpointName>) -> Result<view::EventDetail> {
        detail::event(self, id, endpoint).await
    }

    async fn groups(&self, filter: EventFilter, page: Page) -> Result<view::Listing<view::Group>> {
        listings::groups(self, filter, page).await
    }

    async fn sessions(&self, filter: SessionFilter, page: Page) -> Result<view::Listing<view::SessionLine>> {
        sessions::list(self, &filter, page).await
    }

    async fn parked(&self, filter: PlaceFilter, page: Page) -> Result<view::Listing<view::ParkedMessage>> {
        listings::parked(self, &filter, page).await
    }

    async fn scheduled(&self, filter: PlaceFilter, page: Page) -> Result<view::Listing<view::ScheduledMessage>> {
        listings::scheduled(self, &filter, page).await
    }

    async fn dead_letters(&self, filter: PlaceFilter, page: Page) -> Result<view::Listing<view::DeadLetter>> {
        listings::dead_letters(self, &filter, page).await
    }

    async fn inbox(&self, filter: InboxFilter, page: Page) -> Result<view::Listing<view::InboxLine>> {
        listings::inbox(self, filter, page).await
    }

    async fn audit(&self, filter: AuditFilter, page: Page) -> Result<view::Listing<view::AuditLine>> {
        listings::audit(self, filter, page).await
    }

    async fn outbox(&self, filter: OutboxFilter, page: Page) -> Result<view::Listing<view::OutboxLine>> {
        listings::outbox(self, filter, page).await
    }

    async fn handlers(&self) -> Result<view::Listing<view::Handler>> {
        Ok(view::Listing::whole(self.config.listing.handlers()))
    }

    async fn endpoints(&self) -> Result<view::Listing<view::Endpoint>> {
        listings::endpoints(self).await
    }

    async fn blocked_sessions(&self) -> Vec<(EndpointName, Option<u64>)> {
        let mut stores = Vec::with_capacity(self.stores.len());
        for store in &self.stores {
            stores.push(store.blocked_sessions().await.ok());
        }
        let mut found = Vec::with_capacity(self.config.endpoints.len());
        for endpoint in &self.config.endpoints {
            let settings = endpoint.transport.settings(&endpoint.source).await;
            // Without sessions nobody waits for an event that has failed.
            if settings.as_ref().is_ok_and(|settings| !settings.requires_session) {
                continue;
            }
            let blocked = stores[self.store_index(endpoint)].as_ref().filter(|_| settings.is_ok());
            let unreadable = match &self.cluster {
                Some(cluster) => cluster.count_unreadable(endpoint).await.ok(),
                None => Some(endpoint.unreadable.count()),
            };
            let own = |all: &Vec<(EndpointName, u64)>| {
                let known = all.iter().find(|(name, _)| *name == endpoint.name).map_or(0, |(_, count)| *count);
                Some(known + unreadable?)
            };
            found.push((endpoint.name.clone(), blocked.and_then(own)));
        }
        found
    }

    async fn peek(
        &self,
        entity: &EntityName,
        part: Part,
        session: Option<&SessionId>,
        page: Page,
    ) -> Result<view::Listing<view::PeekedMessage>> {
        listings::peek(self, entity, part, session, page).await
    }

    async fn send(
        &self,
        entity: &EntityName,
        messages: Vec<Message>,
        within: Option<&Trace>,
        caller: &Caller,
    ) -> Result<view::AllSent> {
        let sent = actions::send(self, entity, messages, within).await?;
        // Without a reason it is what any producer does, and producers are many.
        let audit_error = match caller.reason {
            Some(_) => self.audit_send(entity, sent.len() as u64, caller).await,
            None => None,
        };
        Ok(view::AllSent { messages: view::Listing::whole(sent), audit_error })
    }

    async fn act(&self, action: EventAction, caller: &Caller) -> Result<view::Action> {
        actions::act(self, action, caller).await
    }

    async fn act_on_group(&self, action: GroupAction, caller: &Caller) -> Result<view::GroupResult> {
        actions::act_on_group(self, action, caller).await
    }

    async fn skip_session(&self, action: SkipSession, caller: &Caller) -> Result<view::SessionSkip> {
        sessions::skip(self, action, caller).await
    }

    async fn mend_session(
        &self,
        session: &SessionId,
        endpoint: Option<&EndpointName>,
        reason: &str,
        caller: &Caller,
    ) -> Result<view::Action> {
        sessions::mend(self, session, endpoint, reason, caller).await
    }

    async fn copy_to(
        &self,
        event: &str,
        endpoint: Option<&EndpointName>,
        to: &EndpointName,
        caller: &Caller,
    ) -> Result<view::Copied> {
        actions::copy_to(self, event, endpoint, to, caller).await
    }

    async fn check_record(&self, event: &str, endpoint: Option<&EndpointName>) -> Result<RecordCheck> {
        record::check(self, event, endpoint).await
    }

    async fn skip_record(
        &self,
        event: &str,
        endpoint: Option<&EndpointName>,
        reason: &str,
        caller: &Caller,
    ) -> Result<RecordSkipped> {
        record::skip(self, event, endpoint, reason, caller).await
    }

    async fn export(
        &self,
        event: &str,
        endpoint: Option<&EndpointName>,
        unmasked: bool,
        caller: &Caller,
    ) -> Result<ExportedEvent> {
        exchange::export(self, event, endpoint, unmasked, caller).await
    }

    async fn import(&self, import: Import, caller: &Caller) -> Result<Imported> {
        exchange::import(self, import, caller).await
    }

    async fn action(&self, id: ActionId, wait: Duration) -> Result<view::Action> {
        actions::action(self, id, wait).await
    }

    async fn cancel_scheduled(
        &self,
        entity: &EntityName,
        sequence: SequenceNumber,
        caller: &Caller,
    ) -> Result<view::Done> {
        scheduled::cancel(self, entity, sequence, caller).await
    }

    async fn replay_dead_letters(
        &self,
        entity: &EntityName,
        sequences: &[SequenceNumber],
        caller: &Caller,
    ) -> Result<view::Replayed> {
        letters::replay(self, entity, sequences, caller).await
    }

    async fn drop_dead_letters(
        &self,
        entity: &EntityName,
        sequences: &[SequenceNumber],
        caller: &Caller,
    ) -> Result<view::Done> {
        letters::drop(self, entity, sequences, caller).await
    }

    async fn resolve_outbox(&self, id: i64, resolution: OutboxResolution, caller: &Caller) -> Result<view::Done> {
        let drop = resolution == OutboxResolution::Drop;
        let missing = || Error::NotFound(format!("the outbox has no row {id}"));
        let (store, row) = self.private_id(id).ok_or_else(missing)?;
        let from = query::Page { after: Some(row.saturating_sub(1).to_string()), limit: 1 };
        let found = store.outbox(&from).await?.items.pop();
        let found = found.filter(|found| found.id == row).ok_or_else(missing)?;
        if !store.outbox_resolve(row, drop).await? {
            return Err(missing());
        }
        let verb = if drop { "outbox-drop" } else { "outbox-retry" };
        // A store may be shared with hosts of other endpoints.
        let endpoint = Some(&found.endpoint).filter(|name| self.endpoint(name).is_ok());
        Ok(self.audited(endpoint, caller, verb, id.to_string(), None, 1).await)
    }

    async fn purge_inbox(&self, endpoint: &EndpointName, before: Timestamp, caller: &Caller) -> Result<view::Done> {
        actions::purge_inbox(self, endpoint, before, caller).await
    }

    async fn purge_events(&self, request: PurgeEvents, caller: &Caller) -> Result<view::Done> {
        purge::purge_events(self, request, caller).await
    }

    async fn note(&self, verb: &str, target: &str, caller: &Caller) -> Result<()> {
        self.audit(None, caller, verb, target.to_owned(), None, 1).await
    }

    async fn backup(&self, file: &str, caller: &Caller) -> Result<view::BackupDone> {
        let path = Path::new(file);
        if !path.is_absolute() {
            return Err(Error::Invalid(format!("{file:?} is not an absolute path on the host's machine")));
        }
        let bytes = self.config.backup.backup(path).await?;
        let view::Done { audit_error, .. } = self.audited(None, caller, "backup", file.to_owned(), None, 1).await;
        Ok(view::BackupDone { file: file.to_owned(), bytes, audit_error })
    }

    async fn take_backup(&self, caller: &Caller) -> Result<TakenBackup> {
        let file = self.config.backup.take().await?;
        let target = "download".to_owned();
        let view::Done { audit_error, .. } = self.audited(None, caller, "backup", target, None, 1).await;
        Ok(TakenBackup { file, audit_error })
    }

    fn live(&self) -> Box<dyn Live> {
        let remote = self.cluster.as_deref().map(Cluster::subscribe);
        Box::new(live::Listener::new(&self.config.signals, remote, self.config.clock))
    }

    async fn overview(&self, endpoint: Option<&EndpointName>) -> Result<view::Overview> {
        let (rates, now) = (&self.config.rates, (self.config.clock)());
        Ok(match &self.cluster {
            Some(cluster) => rates.combined_overview(cluster.remote_minutes().await?, endpoint, now),
            None => rates.overview(endpoint, now),
        })
    }

    async fn pause_endpoint(
        &self,
        endpoint: &EndpointName,
        reason: &str,
        caller: &Caller,
    ) -> Result<view::EndpointTurned> {
        intake::pause(self, endpoint, reason, caller).await
    }

    async fn resume_endpoint(
        &self,
        endpoint: &EndpointName,
        reason: Option<&str>,
        caller: &Caller,
    ) -> Result<view::EndpointTurned> {
        intake::resume(self, endpoint, reason, caller).await
    }

    async fn set_handler_retired(&self, name: &HandlerName, retired: bool, caller: &Caller) -> Result<view::Done> {
        let (listing, handler) = (Arc::clone(&self.config.listing), name.clone());
        let changed = tokio::task::spawn_blocking(move || listing.set_retired(handler, retired)).await;
        changed.map_err(|error| Error::Unavailable(error.to_string()))??;
        let action = if retired { "retire-handler" } else { "restore-handler" };
        Ok(self.audited(None, caller, action, name.to_string(), None, 1).await)
    }

    async fn list_state(&self, filter: StateFilter, page: Page) -> Result<view::Listing<StateEntry>> {
        state::list(self, &filter, &page).await
    }

    async fn get_state(&self, key: StateKey, unmasked: bool, caller: &Caller) -> Result<StateValue> {
        state::get(self, &key, unmasked, caller).await
    }

    async fn update_state(&self, update: StateUpdate, caller: &Caller) -> Result<view::Done> {
        state::update(self, update, caller).await
    }

    async fn replay(&self, request: ReplayRequest, caller: &Caller) -> Result<view::Listing<EventReplay>> {
        replay::replay(self, &request, caller).await
    }

    async fn clock_skew(&self, entity: &EntityName) -> Skew {
        let skew = self.engine_skew();
        if self.config.transports.iter().all(|transport| transport.clock_skew() == skew) {
            return skew;
        }
        // The send that follows reports an unknown entity.
        self.transport_of(entity).await.map_or(skew, |transport| transport.clock_skew())
    }

    async fn entities(&self) -> Result<view::Listing<Entity>> {
        entities::list(self).await
    }

    async fn delete_entity(&self, name: &EntityName, dry_run: bool, caller: &Caller) -> Result<EntityDeletion> {
        entities::delete(self, name, dry_run, caller).await
    }

    async fn health(&self) -> view::Health {
        listings::health(self).await
    }
}
