//! Refuses an action that competes with an earlier one, and names the winner.
//!
//! This module covers the actions accepted before a request's snapshot. The store covers those accepted after it; see
//! [`sprag_store::race`].

use std::time::Duration;

use sprag_api::{Error, Result, view};
use sprag_core::{
    action::{Action, ActionKind, ActionState},
    effect::HistoryLine,
    ids::{ActionId, EndpointName, SessionId},
    outcome::Outcome,
    time::Timestamp,
};
use sprag_endpoints::{EndpointDirectory, events::find_row};
use sprag_store::{
    ActionRefused, NewAction,
    query::{AuditEntry, AuditFilter, AuditRow, EventFilter, EventRow, FailureGroup, Page},
    race::ActionSnapshot,
};
use sprag_worker::config::EndpointConfig;
use tokio::sync::OnceCell;

/// How long actions on a session and on its events exclude each other. Without a bound, one action whose control
/// message was lost would leave no way to free the session.
const RACE_WINDOW: Duration = Duration::from_secs(60);
/// How far back the audit log is searched for the id of a winner that has ended. Only the refusal's text depends on it.
const AUDIT_ENTRIES: u32 = 200;
const AUDIT_AGE: Duration = Duration::from_secs(3_600);

/// A snapshot of each store that a request may act on. Take it before reading the event or session.
pub(super) struct Snapshots {
    started: Timestamp,
    snapshots: Vec<Option<Result<ActionSnapshot>>>,
}

impl Snapshots {
    pub(super) async fn take(directory: &EndpointDirectory, endpoint: Option<&EndpointName>) -> Result<Self> {
        let started = directory.now();
        let only = endpoint
            .map(|name| directory.endpoint(name))
            .transpose()?
            .map(|endpoint| directory.stores().index_of(endpoint));
        let mut snapshots = vec![None; directory.stores().len()];
        for (index, store) in directory.stores().iter().enumerate() {
            if only.is_none_or(|only| only == index) {
                // An unavailable store fails only the requests that turn out to need it.
                snapshots[index] = Some(store.action_snapshot().await.map_err(Error::from));
            }
        }
        Ok(Self { started, snapshots })
    }

    pub(super) fn at<'h>(
        mut self,
        directory: &'h EndpointDirectory,
        endpoint: &'h EndpointConfig,
    ) -> Result<RaceGuard<'h>> {
        let snapshot = self.snapshots.swap_remove(directory.stores().index_of(endpoint));
        Ok(RaceGuard {
            directory,
            endpoint,
            started: self.started,
            snapshot: snapshot.expect("a request acts on the endpoint that it names")?,
            recent: OnceCell::new(),
        })
    }
}

/// Checks one request against the earlier actions at its endpoint.
pub(super) struct RaceGuard<'h> {
    directory: &'h EndpointDirectory,
    pub(super) endpoint: &'h EndpointConfig,
    started: Timestamp,
    snapshot: ActionSnapshot,
    /// The actions that refusals can name. They include whole groups, so a batch of refusals reads them only once.
    recent: OnceCell<Vec<Action>>,
}

impl RaceGuard<'_> {
    pub(super) fn newest_seen(&self) -> ActionId {
        self.snapshot.newest
    }

    /// Refuses an action on an event that has an open action, or that an open skip-session is about to skip.
    pub(super) async fn check_event(&self, row: &EventRow) -> Result<()> {
        let open = self.open_action(row).await?;
        let session = row.outcome.session.as_ref().filter(|_| !row.outcome.outcome.is_final());
        let skip = session.and_then(|session| self.open_skip(session)).filter(|action| self.is_recent(action));
        match open.as_ref().or(skip) {
            Some(winner) => Err(self.already_open(row, winner)),
            None => self.check_unchanged(row).await,
        }
    }

    /// A resubmission can fail again before a rival request arrives, and only its sender knows which failure it meant.
    /// Automatic retries do not count, or a quick retry policy would keep operators out.
    pub(super) async fn check_seen(&self, row: &EventRow, seen_attempts: Option<u32>) -> Result<()> {
        let Some(seen) = seen_attempts else { return Ok(()) };
        if self.last_operator_entry(row).await?.is_none_or(|entry| entry.attempt <= seen) {
            return Ok(());
        }
        let text = format!("event {:?} has run again since attempt {seen}", row.outcome.event_id.as_str());
        Err(Error::Conflict(text + &self.last_on_event(row).await?))
    }

    /// Refuses a job's action if an operator has changed the event since it had this time and attempt count.
    pub(super) async fn check_planned(&self, row: &EventRow, at: Timestamp, attempts: u32) -> Result<()> {
        let event = &row.outcome;
        if event.at == at && event.attempts == attempts {
            return Ok(());
        }
        if self.last_operator_entry(row).await?.is_none_or(|entry| entry.at <= at && entry.attempt <= attempts) {
            return Ok(());
        }
        let text = format!("event {:?} is now {}", event.event_id.as_str(), event.outcome.name());
        Err(Error::Conflict(text + &self.last_on_event(row).await?))
    }

    /// Refuses to skip a session that another action is already unblocking.
    pub(super) async fn check_session(&self, line: &view::SessionLine) -> Result<()> {
        if let Some(winner) = self.open_skip(&line.session) {
            let session = line.session.as_str();
            let winner = name(self.directory, self.endpoint, winner);
            return Err(Error::Conflict(format!("session {session:?} has an open action already: {winner}")));
        }
        let Some(view::BlockedBy { event_id: Some(event), since: Some(since), .. }) = &line.blocked_by else {
            return Ok(());
        };
        let Some(row) = find_row(self.endpoint, event).await? else { return Ok(()) };
        match self.open_action(&row).await? {
            // An action from before the block may be parked behind it, and then cannot unblock the session.
            Some(open) if open.at >= since.0 && self.is_recent(&open) => Err(self.already_open(&row, &open)),
            _ if row.outcome.outcome.is_final() => self.check_unblocking(&row).await,
            _ => self.check_unchanged(&row).await,
        }
    }

    /// With a remote broker, an action's outcome is stored before the session is unblocked. Refuses a second action
    /// in between, when the session only appears to be stuck.
    pub(super) async fn check_unblocking(&self, row: &EventRow) -> Result<()> {
        if self.directory.now().since(row.outcome.at) >= RACE_WINDOW {
            return Ok(());
        }
        self.refuse_if_changed_by_action(row).await
    }

    /// A whole action can run while a request waits for a connection to take its snapshot. The upper bound keeps a host
    /// whose clock is ahead from causing refusals.
    async fn check_unchanged(&self, row: &EventRow) -> Result<()> {
        if row.outcome.at <= self.started || row.outcome.at > self.directory.now() {
            return Ok(());
        }
        self.refuse_if_changed_by_action(row).await
    }

    async fn refuse_if_changed_by_action(&self, row: &EventRow) -> Result<()> {
        let event = &row.outcome;
        if self.last_operator_entry(row).await?.is_none_or(|entry| entry.at != event.at) {
            return Ok(());
        }
        let text = format!("event {:?} is now {}", event.event_id.as_str(), event.outcome.name());
        Err(Error::Conflict(text + &self.last_on_event(row).await?))
    }

    /// The end of a refusal that names the last action on the event. Empty if there was none.
    pub(super) async fn last_on_event(&self, row: &EventRow) -> Result<String> {
        let Some(by) = self.last_operator_entry(row).await?.and_then(|entry| entry.by) else {
            return Ok(String::new());
        };
        let event = &row.outcome;
        let applies = |action: &&Action| match &action.event_id {
            Some(id) => *id == event.event_id,
            None => {
                event.outcome == Outcome::Skipped && action.session == event.session && action.reason == event.reason
            }
        };
        let read = || async { recent_audit(self.directory, self.endpoint).await.map(effective).map(Vec::from_iter) };
        let winner = self.recent.get_or_try_init(read).await?.iter().find(applies);
        Ok(winner
            .map_or_else(|| format!("; {by} acted on it last"), |it| came_first(self.directory, self.endpoint, it)))
    }

    async fn last_operator_entry(&self, row: &EventRow) -> Result<Option<HistoryLine>> {
        let history = self.endpoint.store.history(&self.endpoint.name, &row.outcome.event_id).await?;
        Ok(history.into_iter().rfind(|entry| entry.by.is_some() && entry.outcome.is_some()))
    }

    /// The action that is open now, or was when the request started: it may have run and failed again since.
    async fn open_action(&self, row: &EventRow) -> Result<Option<Action>> {
        let is_on_event =
            |it: &&Action| it.event_id.as_ref() == Some(&row.outcome.event_id) && it.endpoint == row.endpoint;
        let Some(id) = row.open_action else { return Ok(self.snapshot.open.iter().find(is_on_event).cloned()) };
        self.endpoint.store.action(id).await.map_err(Error::from)
    }

    fn open_skip(&self, session: &SessionId) -> Option<&Action> {
        self.snapshot.open.iter().find(|action| {
            action.kind == ActionKind::SkipSession
                && action.endpoint == self.endpoint.name
                && action.session.as_ref() == Some(session)
        })
    }

    fn is_recent(&self, action: &Action) -> bool {
        self.directory.now().since(action.at) < RACE_WINDOW
    }

    fn already_open(&self, row: &EventRow, winner: &Action) -> Error {
        let event = row.outcome.event_id.as_str();
        let winner = name(self.directory, self.endpoint, winner);
        Error::Conflict(format!("event {event:?} has an open action already: {winner}"))
    }

    pub(super) fn public_id(&self, id: ActionId) -> ActionId {
        ActionId(self.directory.stores().public_id(self.directory.stores().index_of(self.endpoint), id.0))
    }

    /// Converts the store's result for an action into its public id or its refusal.
    pub(super) fn public_result(&self, result: std::result::Result<ActionId, ActionRefused>) -> Result<ActionId> {
        let public = |id| self.public_id(id);
        let refusal = |refused| match refused {
            ActionRefused::Open { id, kind, by } => {
                Error::Conflict(format!("action {} ({}) by {by} is already open", public(id), kind.name()))
            }
            ActionRefused::Superseded { id, kind, by } => {
                Error::Conflict(format!("action {} ({}) by {by} was accepted first", public(id), kind.name()))
            }
            ActionRefused::NoSuchEvent => Error::NotFound("the event no longer exists".to_owned()),
        };
        result.map(public).map_err(refusal)
    }

    /// Stores actions, whose control messages then go to the endpoint's source.
    pub(super) async fn accept(&self, actions: Vec<NewAction>, entry: AuditEntry) -> Result<Vec<Result<ActionId>>> {
        let results = self.endpoint.store.create_actions(actions, entry).await?;
        self.endpoint.outbox.send_replace(());
        Ok(results.into_iter().map(|result| self.public_result(result)).collect())
    }

    pub(super) async fn accept_one(&self, action: NewAction, entry: AuditEntry) -> Result<ActionId> {
        let result = self.accept(vec![action], entry).await?.pop();
        result.ok_or_else(|| Error::Unavailable("the store returned no result for the action".to_owned()))?
    }
}

/// The end of a refusal that names the last action in a session. Empty if there was none lately.
pub(super) async fn last_in_session(
    directory: &EndpointDirectory,
    only: Option<&EndpointName>,
    session: &SessionId,
) -> Result<String> {
    let mut winners = Vec::new();
    for endpoint in directory.selected(only)? {
        let last =
            effective(recent_audit(directory, endpoint).await?).find(|action| action.session.as_ref() == Some(session));
        winners.extend(last.map(|action| (action.at, came_first(directory, endpoint, &action))));
    }
    Ok(winners.into_iter().max().map(|(_, text)| text).unwrap_or_default())
}

/// The end of a refusal that names the action that has just emptied a group. Empty if there is none.
pub(super) async fn last_in_group(
    directory: &EndpointDirectory,
    group: &str,
    session: Option<&SessionId>,
) -> Result<String> {
    let in_scope = |action: &Action| session.is_none() || session == action.session.as_ref();
    for endpoint in directory.endpoints() {
        for entry in recent_audit(directory, endpoint).await? {
            // The actions of one entry come from one request, so the first stands for all.
            let Some(action) = effective(vec![entry]).find(in_scope) else { continue };
            for row in affected_events(endpoint, &action).await? {
                if was_in_group(endpoint, row, group).await? {
                    return Ok(came_first(directory, endpoint, &action));
                }
            }
        }
    }
    Ok(String::new())
}

/// The action's event or, for a whole session, the events that were skipped at the moment when it was applied.
async fn affected_events(endpoint: &EndpointConfig, action: &Action) -> Result<Vec<EventRow>> {
    if let Some(event) = &action.event_id {
        return Ok(find_row(endpoint, event).await?.into_iter().collect());
    }
    let ActionState::Applied { at, .. } = action.state else { return Ok(Vec::new()) };
    let filter = EventFilter {
        endpoint: Some(endpoint.name.clone()),
        session: action.session.clone(),
        outcomes: vec![Outcome::Skipped],
        since: Some(at),
        until: Some(at.after(Duration::from_millis(1))),
        ..EventFilter::default()
    };
    Ok(endpoint.store.events(&filter, &Page::default()).await?.items)
}

/// A resolved event has lost its error, so its former groups are derived from its history.
async fn was_in_group(endpoint: &EndpointConfig, row: EventRow, group: &str) -> Result<bool> {
    let mut event = row.outcome;
    Ok(endpoint.store.history(&endpoint.name, &event.event_id).await?.into_iter().any(|entry| {
        event.outcome = entry.outcome.unwrap_or(Outcome::Pending);
        event.error = entry.error;
        FailureGroup::key_of_event(&endpoint.name, &event).is_some_and(|key| key == group)
    }))
}

/// Newest first.
async fn recent_audit(directory: &EndpointDirectory, endpoint: &EndpointConfig) -> Result<Vec<AuditRow>> {
    let since = Some(directory.now().before(AUDIT_AGE));
    let filter = AuditFilter { endpoint: Some(endpoint.name.clone()), since, ..AuditFilter::default() };
    let page = Page { after: None, limit: AUDIT_ENTRIES };
    Ok(endpoint.store.audit(&filter, &page).await?.items)
}

fn effective(entries: Vec<AuditRow>) -> impl Iterator<Item = Action> {
    let actions = entries.into_iter().flat_map(|entry| entry.actions);
    actions.filter(|action| !matches!(action.state, ActionState::Conflict { .. }))
}

fn name(directory: &EndpointDirectory, endpoint: &EndpointConfig, action: &Action) -> String {
    let id = directory.stores().public_id(directory.stores().index_of(endpoint), action.id.0);
    format!("action {id} ({}) by {}", action.kind.name(), action.by)
}

fn came_first(directory: &EndpointDirectory, endpoint: &EndpointConfig, action: &Action) -> String {
    format!("; {} was accepted first", name(directory, endpoint, action))
}
