//! Tracked events and their retention.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use bytes::Bytes;
use sprag_core::{
    action::ActionState,
    effect::{HistoryKind, HistoryLine},
    ids::{EndpointName, EventId},
    message::Message,
    outcome::Outcome,
};
use sprag_macros::async_trait;

use super::tables::{Event, Kept, MemoryStore, Tables, remove_where};
use crate::{
    Error, EventPurge, Events, Purge, Retention,
    query::{EventFilter, EventRow, FailureGroup, FailureGroups, Listing, Page},
    rules,
};

/// An event's time, endpoint and id.
type Position<'a> = (Reverse<i64>, &'a str, &'a str);

fn parse_cursor(cursor: &str) -> Option<Position<'_>> {
    let (at, rest) = cursor.split_once(':')?;
    let (length, rest) = rest.split_once(':')?;
    let (endpoint, event_id) = rest.split_at_checked(length.parse().ok()?)?;
    Some((Reverse(at.parse().ok()?), endpoint, event_id))
}

fn all_events(tables: &Tables) -> impl Iterator<Item = (&EndpointName, &Event)> {
    tables.endpoints.iter().flat_map(|(name, endpoint)| endpoint.events.values().map(move |event| (name, event)))
}

fn row(tables: &Tables, (endpoint, event): (&EndpointName, &Event)) -> EventRow {
    let duplicates = event.history.iter().filter(|line| line.kind == HistoryKind::Duplicate).count();
    let event_id = Some(&event.outcome.event_id);
    let open_action = tables.open_actions().find(|it| it.endpoint == *endpoint && it.event_id.as_ref() == event_id);
    EventRow {
        endpoint: endpoint.clone(),
        outcome: event.outcome.clone(),
        duplicates: u32::try_from(duplicates).unwrap_or(u32::MAX),
        ordinal: event.ordinal,
        has_message: event.kept.is_some(),
        open_action: open_action.map(|action| action.id),
    }
}

fn kept(store: &MemoryStore, endpoint: &EndpointName, event_id: &EventId) -> Option<Kept> {
    store.tables.lock().event(endpoint, event_id)?.kept.clone()
}

#[async_trait]
impl Events for MemoryStore {
    async fn events(&self, filter: &EventFilter, page: &Page) -> Result<Listing<EventRow>, Error> {
        let (after, tables) = (page.cursor(parse_cursor)?, self.tables.lock());
        let mut found: Vec<(Position<'_>, _)> = all_events(&tables)
            .filter(|(name, event)| filter.matches(name, &event.outcome))
            .map(|(name, it)| ((Reverse(it.outcome.at.0), name.as_str(), it.outcome.event_id.as_str()), (name, it)))
            .filter(|(position, _)| after.is_none_or(|after| *position > after))
            .collect();
        found.sort_unstable_by_key(|(position, _)| *position);
        let rows = found.into_iter().map(|(position, event)| (position, row(&tables, event)));
        page.cut(rows, |(at, endpoint, event_id)| format!("{}:{}:{endpoint}{event_id}", at.0, endpoint.len()))
    }

    async fn find_events(&self, id: &str) -> Result<Vec<EventRow>, Error> {
        let tables = self.tables.lock();
        let found = all_events(&tables).filter(|(_, Event { outcome, .. })| {
            outcome.event_id.as_str() == id
                || [&outcome.message_id, &outcome.source_id].into_iter().flatten().any(|it| it.as_str() == id)
        });
        Ok(found.map(|event| row(&tables, event)).collect())
    }

    async fn history(&self, endpoint: &EndpointName, event_id: &EventId) -> Result<Vec<HistoryLine>, Error> {
        Ok(self.tables.lock().event(endpoint, event_id).map(|event| event.history.clone()).unwrap_or_default())
    }

    async fn kept_message(&self, endpoint: &EndpointName, event_id: &EventId) -> Result<Option<Message>, Error> {
        Ok(kept(self, endpoint, event_id).map(|kept| kept.message))
    }

    async fn original_message(&self, endpoint: &EndpointName, event_id: &EventId) -> Result<Option<Message>, Error> {
        Ok(kept(self, endpoint, event_id).and_then(|kept| kept.original))
    }

    async fn recording(&self, endpoint: &EndpointName, event_id: &EventId) -> Result<Option<Bytes>, Error> {
        Ok(kept(self, endpoint, event_id).and_then(|kept| kept.recording))
    }

    async fn failure_groups(&self, filter: &EventFilter) -> Result<Vec<FailureGroup>, Error> {
        let (mut groups, tables) = (FailureGroups::default(), self.tables.lock());
        for (name, event) in all_events(&tables).filter(|(name, event)| filter.matches(name, &event.outcome)) {
            groups.add_event(name, &event.outcome);
        }
        Ok(groups.into_sorted())
    }

    async fn blocked_sessions(&self) -> Result<Vec<(EndpointName, u64)>, Error> {
        let (mut blocked, tables) = (BTreeMap::<_, BTreeSet<_>>::new(), self.tables.lock());
        for (name, Event { outcome, .. }) in all_events(&tables) {
            if let (Outcome::Failed | Outcome::Handoff, Some(session)) = (outcome.outcome, &outcome.session) {
                blocked.entry(name).or_default().insert(session);
            }
        }
        Ok(blocked.into_iter().map(|(name, sessions)| (name.clone(), sessions.len() as u64)).collect())
    }
}

/// Deletes the kept messages of matching events while `budget` lasts.
fn remove_messages(events: &mut BTreeMap<EventId, Event>, budget: &mut u32, matches: impl Fn(&Event) -> bool) {
    for event in events.values_mut().filter(|event| event.kept.is_some() && matches(event)).take(*budget as usize) {
        event.kept = None;
        *budget -= 1;
    }
}

#[async_trait]
impl Purge for MemoryStore {
    async fn purge_tracking(&self, keep: &Retention, limit: u32) -> Result<u32, Error> {
        let (mut budget, now) = (limit, keep.now);
        let Tables { endpoints, actions, idempotency_keys, audit, .. } = &mut *self.tables.lock();
        let is_expired = |Event { outcome, .. }: &Event, retention| {
            matches!(outcome.outcome, Outcome::Completed | Outcome::Skipped | Outcome::DeadLettered | Outcome::Pending)
                && outcome.at < now.before(retention)
        };
        for endpoint in endpoints.values_mut() {
            remove_where(&mut endpoint.events, &mut budget, |event| is_expired(event, keep.outcomes));
            remove_messages(&mut endpoint.events, &mut budget, |event| is_expired(event, keep.bodies));
            remove_where(&mut endpoint.finals, &mut budget, |at| *at < now.before(keep.outcomes));
            remove_where(&mut endpoint.decisions, &mut budget, |(_, at)| *at < now.before(keep.outcomes));
            remove_where(&mut endpoint.state, &mut budget, |found| !rules::is_live(found.expires_at, now));
            remove_where(&mut endpoint.fences, &mut budget, |(_, at, _)| *at < now.before(rules::FENCE_RETENTION));
        }
        let old = audit.extract_if(.., |_, (entry, _)| entry.at < now.before(keep.audit)).take(budget as usize);
        for (_, (_, accepted)) in old {
            actions.retain(|id, action| action.state == ActionState::Open || !accepted.contains(id));
            budget -= 1;
        }
        idempotency_keys.retain(|_, id| actions.contains_key(id));
        Ok(limit - budget)
    }

    async fn purge_events(&self, request: &EventPurge, limit: u32) -> Result<u32, Error> {
        let (mut tables, mut budget) = (self.tables.lock(), limit);
        let events = &mut tables.endpoint(&request.endpoint).events;
        let is_selected = |it: &Event| it.outcome.outcome == request.outcome && it.outcome.at < request.before;
        if request.history {
            remove_where(events, &mut budget, is_selected);
        } else {
            remove_messages(events, &mut budget, is_selected);
        }
        Ok(limit - budget)
    }
}
