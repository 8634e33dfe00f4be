//! Sessions: what they wait for, and what is done with a whole one.

use std::time::Duration;

use async_trait::async_trait;
use sprag_api::{Actions as _, Caller, Error, Page, RepairSession, Result, SessionFilter, Sessions, SkipSession, view};
use sprag_core::{
    action::ActionKind,
    ids::{ActionId, EndpointName, SessionId},
    message::{Message, Value, property},
    session_state::{Block, SessionState},
};
use sprag_endpoints::messages::fresh_id;
use sprag_store::NewAction;
use sprag_transport::SessionInfo;

use super::{
    Host,
    actions::idempotency_key,
    listings::{self, Cursor},
    needs_reason,
    race::{self, RaceGuard, Snapshots},
};
use sprag_worker::{config::EndpointConfig, unreadable};

/// How many sessions are asked for at once when most of them are left out.
const AT_ONCE: usize = 1_000;
/// What blocks a session whose state is none of ours.
const UNREADABLE: &str = "unreadable";

#[async_trait]
impl Sessions for Host {
    async fn sessions(&self, filter: SessionFilter, page: Page) -> Result<view::Listing<view::SessionLine>> {
        let Cursor { place: first, within } = listings::cursor(&page)?;
        let limit = page.limit as usize;
        let batch = if filter.blocked { AT_ONCE } else { AT_ONCE.min(limit + 2) };
        let mut items = Vec::new();
        let mut after = within.map(SessionId::from);
        let places = listings::places(self, filter.endpoint.as_ref(), filter.entity.as_ref(), false).await?;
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
                let whole = found.len() < batch;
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
                if whole {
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
        let snapshots = Snapshots::take(self, request.endpoint.as_ref()).await?;
        let winner = || race::last_in_session(self, request.endpoint.as_ref(), session);
        let mut found = everywhere(self, session, request.endpoint.as_ref()).await?;
        found.retain(|(_, line, _)| line.blocked_by.is_some() || line.parked > 0 || request.endpoint.is_some());
        if found.len() > 1 {
            return Err(ambiguous(session, &found));
        }
        let Some((endpoint, line, queued)) = found.pop() else {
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
        let mut result = view::SessionSkip {
            endpoint: endpoint.name.clone(),
            session: session.clone(),
            dry_run: request.dry_run,
            cut_off: self.directory.now_at(endpoint).into(),
            blocked_by: line.blocked_by.as_ref().and_then(|block| block.event_id.clone()),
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
        let guard = snapshots.at(self, endpoint)?;
        guard.check_session(&line).await?;
        // What is queued before the action's message is parked before the loop comes to it: the message is the cut-off.
        let count = u64::from(result.blocked_by.is_some()) + result.parked + result.queued;
        let id = accept(&guard, ActionKind::SkipSession, session, &request.reason, count, caller).await?;
        result.action = Some(id);
        Ok(result)
    }

    /// The session's holder repairs it before it takes another message. The action ends when its own message is processed.
    async fn repair_session(
        &self,
        session: &SessionId,
        request: RepairSession,
        caller: &Caller,
    ) -> Result<view::Action> {
        let (endpoint, reason) = (request.endpoint.as_ref(), request.reason.as_str());
        needs_reason("repairing a session", Some(reason))?;
        let snapshots = Snapshots::take(self, endpoint).await?;
        let mut found = everywhere(self, session, endpoint).await?;
        let is_there = !found.is_empty();
        // The state of a session that another receiver has locked can be unknown. If the request names the endpoint,
        // accept it anyway: a repair leaves readable state unchanged.
        found.retain(|(_, line, _)| is_unreadable(line) || line.blocked.is_none() && endpoint.is_some());
        if found.len() > 1 {
            return Err(ambiguous(session, &found));
        }
        let Some((endpoint, ..)) = found.pop() else {
            let session = session.as_str();
            return Err(match is_there {
                true => {
                    Error::Conflict(format!("the state of session {session:?} can be read: there is nothing to repair"))
                }
                false => Error::NotFound(format!("there is no session {session:?} with messages or a state")),
            });
        };
        let guard = snapshots.at(self, endpoint)?;
        let id = accept(&guard, ActionKind::MendSession, session, reason, 1, caller).await?;
        self.action(id, Duration::ZERO).await
    }
}

async fn line(endpoint: &EndpointConfig, info: SessionInfo) -> Result<view::SessionLine> {
    let unreadable = || view::BlockedBy { event_id: None, kind: UNREADABLE.to_owned(), since: None };
    let waits_for = |block: Block| view::BlockedBy {
        event_id: Some(block.event_id),
        kind: block.kind.name().to_owned(),
        since: Some(block.since.into()),
    };
    let blocked_by = match SessionState::from_bytes(info.state.as_deref()) {
        Err(_) => Some(unreadable()),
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

pub(crate) fn is_unreadable(line: &view::SessionLine) -> bool {
    line.blocked_by.as_ref().is_some_and(|block| block.kind == UNREADABLE)
}

/// A session as it is at each endpoint that has it, with how many messages are queued in it.
pub(crate) async fn everywhere<'h>(
    host: &'h Host,
    session: &SessionId,
    endpoint: Option<&EndpointName>,
) -> Result<Vec<(&'h EndpointConfig, view::SessionLine, u64)>> {
    let mut found = Vec::new();
    for endpoint in host.directory.selected(endpoint)? {
        if endpoint.engine.settings().await?.requires_session
            && let Some(info) = endpoint.transport.session(&endpoint.source, session).await?
        {
            let queued = info.active;
            found.push((endpoint, line(endpoint, info).await?, queued));
        }
    }
    Ok(found)
}

pub(crate) fn ambiguous(session: &SessionId, found: &[(&EndpointConfig, view::SessionLine, u64)]) -> Error {
    let choices = found.iter().map(|(endpoint, ..)| endpoint.name.to_string()).collect();
    Error::Ambiguous { id: session.to_string(), choices }
}

/// Accepts an action on a whole session.
async fn accept(
    guard: &RaceGuard<'_>,
    kind: ActionKind,
    session: &SessionId,
    reason: &str,
    count: u64,
    caller: &Caller,
) -> Result<ActionId> {
    let (host, endpoint) = (guard.host, guard.endpoint);
    let mut control =
        Message { message_id: Some(fresh_id()?), session_id: Some(session.clone()), ..Message::default() };
    control.set_property(property::MESSAGE_TYPE, Value::string(kind.message_type().name()));
    host.seal.sign(&mut control);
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
    let (target, reason) = (session.to_string(), new.reason.clone());
    let entry = host.audit.entry(Some(&endpoint.name), caller, kind.name(), target, reason, count);
    guard.accept_one(new, entry).await
}
