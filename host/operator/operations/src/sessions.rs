//! Lists, skips and repairs sessions.

use std::{sync::Arc, time::Duration};

use sprag_api::{Actions as _, Caller, Error, Page, RepairSession, Result, SessionFilter, Sessions, SkipSession, view};
use sprag_core::{
    action::ActionKind,
    ids::{ActionId, EndpointName, SessionId},
    machine::SkipBounds,
    message::{Message, Value, property},
    seal::Seal,
    session_state::{Block, SessionState},
    time::Timestamp,
};
use sprag_endpoints::{AuditWriter, EndpointDirectory, messages::fresh_id};
use sprag_macros::async_trait;
use sprag_store::NewAction;
use sprag_transport::SessionInfo;
use sprag_worker::{config::EndpointConfig, unreadable};

use crate::{
    actions::ActionService,
    cluster::Cluster,
    draft::idempotency_key,
    listings::{self, ListingCursor},
    queues,
    race::{self, RaceGuard, Snapshots},
    reason::needs_reason,
};

/// Sessions per query when a filter drops most of them.
const BATCH_SIZE: usize = 1_000;
/// The block kind of a session whose state cannot be decoded.
const UNREADABLE: &str = "unreadable";
/// The block kind of a session whose parked messages nothing will drain until its next message arrives.
const RESET: &str = "reset";

pub(crate) struct SessionService {
    pub(crate) directory: EndpointDirectory,
    pub(crate) audit: AuditWriter,
    pub(crate) seal: Seal,
    pub(crate) cluster: Option<Arc<Cluster>>,
    pub(crate) actions: Arc<ActionService>,
}

#[async_trait]
impl Sessions for SessionService {
    async fn sessions(&self, filter: SessionFilter, page: Page) -> Result<view::Listing<view::SessionLine>> {
        let ListingCursor { place: first, within } = listings::cursor(&page)?;
        let limit = page.limit as usize;
        let batch = if filter.blocked { BATCH_SIZE } else { BATCH_SIZE.min(limit + 2) };
        let mut items = Vec::new();
        let mut after = within.map(SessionId::from);
        let places = queues::places(&self.directory, filter.endpoint.as_ref(), filter.entity.as_ref(), false).await?;
        for (place, at) in places.into_iter().enumerate().skip(first) {
            let Some(endpoint) = at.endpoint else { continue };
            // Without sessions there are none to list.
            if !endpoint.engine.settings().await?.requires_session {
                continue;
            }
            if let Some(metered) = endpoint.transport.metered().filter(|_| filter.session.is_none()) {
                if items.len() == limit {
                    return Ok(view::Listing { items, next: Some(format!("{place}:")) });
                }
                let cursor = after.take();
                let cursor = cursor.as_ref().map(SessionId::as_str).filter(|cursor| !cursor.is_empty());
                let page = metered.session_page(&endpoint.source, cursor, filter.blocked, limit - items.len()).await?;
                for info in page.sessions {
                    let line = line(endpoint, info).await?;
                    items.extend((!filter.blocked || line.blocked == Some(true)).then_some(line));
                }
                match page.next {
                    Some(next) => return Ok(view::Listing { items, next: Some(format!("{place}:{next}")) }),
                    None => continue,
                }
            }
            loop {
                let found = match &filter.session {
                    Some(session) => endpoint.transport.session(&endpoint.source, session).await?.into_iter().collect(),
                    None => endpoint.transport.sessions(&endpoint.source, after.as_ref(), batch).await?,
                };
                let is_last = found.len() < batch;
                for info in found {
                    if items.len() == limit {
                        let last = after.as_ref().map(ToString::to_string).unwrap_or_default();
                        return Ok(view::Listing { items, next: Some(format!("{place}:{last}")) });
                    }
                    after = Some(info.session.clone());
                    let line = line(endpoint, info).await?;
                    if !filter.blocked || line.blocked == Some(true) {
                        items.push(line);
                    }
                }
                if is_last {
                    break;
                }
            }
            after = None;
        }
        Ok(view::Listing { items, next: None })
    }

    async fn blocked_sessions(&self) -> Vec<(EndpointName, Option<u64>)> {
        let mut stores = Vec::with_capacity(self.directory.stores().len());
        for store in self.directory.stores().iter() {
            stores.push(store.blocked_sessions().await.ok());
        }
        let mut found = Vec::with_capacity(self.directory.endpoints().len());
        for endpoint in self.directory.endpoints() {
            let settings = endpoint.transport.settings(&endpoint.source).await;
            // Without sessions, a failed event blocks nothing.
            if settings.as_ref().is_ok_and(|settings| !settings.requires_session) {
                continue;
            }
            let blocked = stores[self.directory.stores().index_of(endpoint)].as_ref().filter(|_| settings.is_ok());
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

    async fn skip_session(
        &self,
        session: &SessionId,
        request: SkipSession,
        caller: &Caller,
    ) -> Result<view::SessionSkip> {
        needs_reason("skipping a session", Some(&request.reason))?;
        let snapshots = Snapshots::take(&self.directory, request.endpoint.as_ref()).await?;
        let winner = || race::last_in_session(&self.directory, request.endpoint.as_ref(), session);
        let mut found = find_everywhere(&self.directory, session, request.endpoint.as_ref()).await?;
        found.retain(|(_, line, _)| line.blocked_by.is_some() || line.parked > 0 || request.endpoint.is_some());
        if found.len() > 1 {
            return Err(ambiguous(session, &found));
        }
        let Some((endpoint, line, info)) = found.pop() else {
            return Err(Error::NotFound(format!(
                "no session {:?} is blocked or has parked messages{}",
                session.as_str(),
                winner().await?
            )));
        };
        if is_unreadable(&line) {
            return Err(Error::Conflict(format!(
                "the state of session {:?} of endpoint {:?} cannot be read; run `sprag repair-session` first",
                session.as_str(),
                endpoint.name.as_str()
            )));
        }
        if line.blocked_by.is_none() && line.parked == 0 {
            return Err(Error::Conflict(format!(
                "nothing blocks session {:?} of endpoint {:?} and nothing is parked in it{}",
                session.as_str(),
                endpoint.name.as_str(),
                winner().await?
            )));
        }
        let queued = info.active;
        let blocked_by = line.blocked_by.as_ref().and_then(|block| block.event_id.clone());
        let state = SessionState::from_bytes(info.state.as_deref()).ok().filter(|_| info.is_state_known);
        let awaited = state.as_ref().and_then(SkipBounds::blocker_of).cloned();
        let next_position = state.map(|state| state.next_sequence);
        let mut result = view::SessionSkip {
            previewed: view::SessionPreview {
                blocked_by: awaited.or_else(|| blocked_by.clone()),
                messages: line.parked + queued,
                next_position: next_position.filter(|_| queued == 0),
            },
            endpoint: endpoint.name.clone(),
            session: session.clone(),
            dry_run: request.dry_run,
            cut_off: self.directory.now_at(endpoint).into(),
            blocked_by,
            parked: line.parked,
            queued,
            action: None,
        };
        if request.dry_run {
            return Ok(result);
        }
        // A repeated request does not compete with its own action.
        if let Some(key) = idempotency_key(ActionKind::SkipSession, endpoint, session.as_str(), caller)
            && let Some(first) = endpoint.store.action_of_key(&key).await?
        {
            result.action =
                Some(ActionId(self.directory.stores().public_id(self.directory.stores().index_of(endpoint), first.0)));
            return Ok(result);
        }
        let guard = snapshots.at(&self.directory, endpoint)?;
        guard.check_session(&line).await?;
        // Without a preview, the control message is the cut-off: the worker parks all earlier messages before it.
        let mut control = control_message(session)?;
        if let Some(previewed) = request.previewed {
            check_previewed(session, &previewed, &result.previewed)?;
            let after_queued = || next_position?.checked_add(u32::try_from(queued).ok()?);
            let below = previewed.next_position.or_else(after_queued);
            SkipBounds { blocker: previewed.blocked_by.clone(), below }.mark(&mut control);
            result.parked = result.parked.min(previewed.messages);
            result.queued = previewed.messages - result.parked;
            result.previewed = previewed;
        }
        let count = u64::from(result.blocked_by.is_some()) + result.parked + result.queued;
        result.action =
            Some(self.accept(&guard, ActionKind::SkipSession, control, &request.reason, count, caller).await?);
        Ok(result)
    }

    /// The worker that holds the session repairs it before its next message. The action ends when its control message
    /// is processed.
    async fn repair_session(
        &self,
        session: &SessionId,
        request: RepairSession,
        caller: &Caller,
    ) -> Result<view::Action> {
        let endpoint = request.endpoint.as_ref();
        let reason = request.reason.as_str();
        needs_reason("repairing a session", Some(reason))?;
        let snapshots = Snapshots::take(&self.directory, endpoint).await?;
        let mut found = find_everywhere(&self.directory, session, endpoint).await?;
        let exists = !found.is_empty();
        let has_parked = found.iter().any(|(_, line, _)| line.parked > 0);
        // The state of a session that another receiver has locked can be unknown. If the request names the endpoint,
        // accept it anyway: a repair leaves a correct state unchanged.
        found.retain(|(_, line, _)| {
            is_unreadable(line) || is_reset(line) || line.blocked.is_none() && endpoint.is_some()
        });
        if found.len() > 1 {
            return Err(ambiguous(session, &found));
        }
        let Some((endpoint, ..)) = found.pop() else {
            if !has_parked {
                self.refuse_missing_messages(session, endpoint).await?;
            }
            let session = session.as_str();
            return Err(match exists {
                true => {
                    Error::Conflict(format!("the state of session {session:?} can be read: there is nothing to repair"))
                }
                false => Error::NotFound(format!("there is no session {session:?} with messages or a state")),
            });
        };
        let guard = snapshots.at(&self.directory, endpoint)?;
        let id = self.accept(&guard, ActionKind::MendSession, control_message(session)?, reason, 1, caller).await?;
        self.actions.action(id, Duration::ZERO).await
    }
}

impl SessionService {
    /// Fails if a session without parked messages has a deferred event. No repair can bring its message back.
    async fn refuse_missing_messages(&self, session: &SessionId, endpoint: Option<&EndpointName>) -> Result<()> {
        for endpoint in self.directory.selected(endpoint)? {
            if let Some(row) = unreadable::deferred_events(&*endpoint.store, &endpoint.name, session, 1).await?.pop() {
                return Err(Error::Conflict(format!(
                    "event {:?} is deferred, but session {:?} has no parked messages; see `sprag parked check`",
                    row.outcome.event_id.as_str(),
                    session.as_str()
                )));
            }
        }
        Ok(())
    }

    /// Accepts an action on a whole session.
    async fn accept(
        &self,
        guard: &RaceGuard<'_>,
        kind: ActionKind,
        mut control: Message,
        reason: &str,
        count: u64,
        caller: &Caller,
    ) -> Result<ActionId> {
        let endpoint = guard.endpoint;
        let session = control.session_id.clone().expect("an action on a session names it");
        control.set_property(property::MESSAGE_TYPE, Value::string(kind.message_type().name()));
        self.seal.sign(&mut control);
        let new = NewAction {
            kind,
            endpoint: endpoint.name.clone(),
            event_id: None,
            session: Some(session.clone()),
            reason: Some(reason.to_owned()),
            by: caller.name.clone(),
            idempotency_key: idempotency_key(kind, endpoint, session.as_str(), caller),
            is_edit: false,
            newest_seen: guard.newest_seen(),
            control,
            source: endpoint.source.clone(),
        };
        let target = session.to_string();
        let reason = new.reason.clone();
        let entry = self.audit.entry(Some(&endpoint.name), caller, kind.name(), target, reason, count);
        guard.accept_one(new, entry).await
    }
}

fn control_message(session: &SessionId) -> Result<Message> {
    Ok(Message { message_id: Some(fresh_id()?), session_id: Some(session.clone()), ..Message::default() })
}

fn check_previewed(session: &SessionId, previewed: &view::SessionPreview, now: &view::SessionPreview) -> Result<()> {
    let change = if previewed.blocked_by != now.blocked_by {
        let blocker = now.blocked_by.as_ref().map_or("no event".to_owned(), |it| format!("event {:?}", it.as_str()));
        format!("{blocker} blocks it")
    } else if previewed.next_position.is_none() && previewed.messages != now.messages {
        format!("it has {} waiting messages instead of {}", now.messages, previewed.messages)
    } else {
        return Ok(());
    };
    Err(Error::Conflict(format!("session {:?} has changed since the preview: {change}", session.as_str())))
}

pub(crate) async fn line(endpoint: &EndpointConfig, info: SessionInfo) -> Result<view::SessionLine> {
    let unreadable = || view::BlockedBy { event_id: None, kind: UNREADABLE.to_owned(), since: None };
    let waits_for = |block: Block| view::BlockedBy {
        event_id: Some(block.event_id),
        kind: block.kind.name().to_owned(),
        // NimBus stores no time.
        since: (block.since != Timestamp::default()).then(|| block.since.into()),
    };
    let blocked_by = match SessionState::from_bytes(info.state.as_deref()) {
        Err(_) => Some(unreadable()),
        Ok(state) if is_stranded(&info, &state) => Some(view::BlockedBy { kind: RESET.to_owned(), ..unreadable() }),
        Ok(state) if info.is_state_known => state.block.map(waits_for),
        Ok(_) if endpoint.unreadable.has(&info.session) => Some(unreadable()),
        Ok(_) => {
            let recorded = unreadable::blocker(&*endpoint.store, &endpoint.name, &info.session).await;
            recorded?.map(waits_for)
        }
    };
    Ok(view::SessionLine {
        endpoint: endpoint.name.clone(),
        session: info.session,
        blocked: (info.is_state_known || blocked_by.is_some()).then_some(blocked_by.is_some()),
        blocked_by,
        parked: info.parked,
        oldest_parked_at: info.oldest_parked_at.map(Into::into),
    })
}

/// Sprag itself leaves parked messages only with their count, and behind a block, a backoff or a drain trigger.
fn is_stranded(info: &SessionInfo, state: &SessionState) -> bool {
    let awaits_drain = state.parked > 0 && (info.active > 0 || state.backoff.is_some());
    info.is_state_known && !info.locked && info.parked > 0 && state.block.is_none() && !awaits_drain
}

pub(crate) fn is_reset(line: &view::SessionLine) -> bool {
    line.blocked_by.as_ref().is_some_and(|block| block.kind == RESET)
}

pub(crate) fn is_unreadable(line: &view::SessionLine) -> bool {
    line.blocked_by.as_ref().is_some_and(|block| block.kind == UNREADABLE)
}

/// The session at each endpoint that has it.
pub(crate) async fn find_everywhere<'h>(
    directory: &'h EndpointDirectory,
    session: &SessionId,
    endpoint: Option<&EndpointName>,
) -> Result<Vec<(&'h EndpointConfig, view::SessionLine, SessionInfo)>> {
    let mut found = Vec::new();
    for endpoint in directory.selected(endpoint)? {
        if endpoint.engine.settings().await?.requires_session
            && let Some(info) = endpoint.transport.session(&endpoint.source, session).await?
        {
            found.push((endpoint, line(endpoint, info.clone()).await?, info));
        }
    }
    Ok(found)
}

pub(crate) fn ambiguous(session: &SessionId, found: &[(&EndpointConfig, view::SessionLine, SessionInfo)]) -> Error {
    let choices = found.iter().map(|(endpoint, ..)| endpoint.name.to_string()).collect();
    Error::Ambiguous { id: session.to_string(), choices }
}
