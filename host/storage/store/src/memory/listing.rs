//! What operators see of the maps.

use std::collections::{BTreeMap, BTreeSet};

use sprag_core::{
    effect::{HistoryKind, HistoryLine},
    ids::{EndpointName, EventId, SessionId},
    message::Message,
    outcome::Outcome,
    time::Timestamp,
};

use super::tables::{Event, Standing, Tables};
use crate::{
    Error,
    query::{
        AuditEntry, AuditFilter, AuditRow, EventFilter, EventRow, FailureGroup, InboxFilter, InboxRow, LeaseRow,
        Listing, OutboxListRow, OutboxSize, Page,
    },
};

impl Tables {
    pub(super) fn list_events(&self, filter: &EventFilter, page: &Page) -> Result<Listing<EventRow>, Error> {
        let after = page.cursor(parse_place)?;
        let mut places: Vec<_> = self
            .matching(filter)
            .map(|(endpoint, event)| (std::cmp::Reverse(event.outcome.at), endpoint, &event.outcome.event_id))
            .filter(|(at, endpoint, event_id)| {
                after
                    .as_ref()
                    .is_none_or(|(a, e, i)| (at, endpoint.as_str(), event_id.as_str()) > (a, e.as_str(), i.as_str()))
            })
            .collect();
        places.sort_unstable();
        page.cut(places, |(at, endpoint, event_id)| {
            format!("{}:{}:{endpoint}{event_id}", at.0.0, endpoint.as_str().len())
        })
        .map(|part| Listing {
            items: part.items.into_iter().map(|(_, endpoint, id)| self.row(endpoint, id)).collect(),
            next: part.next,
        })
    }

    pub(super) fn find_events(&self, id: &str) -> Vec<EventRow> {
        self.all_events()
            .filter(|(_, event)| {
                let outcome = &event.outcome;
                outcome.event_id.as_str() == id
                    || [&outcome.message_id, &outcome.source_id].into_iter().flatten().any(|found| found.as_str() == id)
            })
            .map(|(endpoint, event)| self.row(endpoint, &event.outcome.event_id))
            .collect()
    }

    pub(super) fn history(&self, endpoint: &EndpointName, event_id: &EventId) -> Vec<HistoryLine> {
        self.endpoints.get(endpoint).and_then(|it| it.history.get(event_id)).cloned().unwrap_or_default()
    }

    pub(super) fn kept(
        &self,
        endpoint: &EndpointName,
        event_id: &EventId,
        which: impl Fn(&Event) -> &Option<Message>,
    ) -> Option<Message> {
        which(self.event(endpoint, event_id)?).clone()
    }

    pub(super) fn failure_groups(&self, filter: &EventFilter) -> Vec<FailureGroup> {
        let mut groups: BTreeMap<String, FailureGroup> = BTreeMap::new();
        for (endpoint, event) in self.matching(filter) {
            let key = FailureGroup::key_of_event(endpoint, &event.outcome);
            let (Some(key), Some((kind, text))) = (key, FailureGroup::cause_of(&event.outcome)) else { continue };
            let at = event.outcome.at;
            let group = groups.entry(key.clone()).or_insert_with(|| FailureGroup {
                key,
                endpoint: endpoint.clone(),
                event_type: event.outcome.event_type.clone(),
                kind: kind.to_owned(),
                first_line: FailureGroup::first_line_of(text),
                count: 0,
                oldest: at,
                newest: at,
                digests: BTreeSet::new(),
            });
            group.digests.extend(event.outcome.digest);
            group.count += 1;
            group.oldest = group.oldest.min(at);
            group.newest = group.newest.max(at);
        }
        let mut groups: Vec<_> = groups.into_values().collect();
        groups.sort_by_key(|group| std::cmp::Reverse((group.newest, group.count)));
        groups
    }

    pub(super) fn blocked_sessions(&self) -> Vec<(EndpointName, u64)> {
        let mut blocked: BTreeMap<&EndpointName, BTreeSet<&SessionId>> = BTreeMap::new();
        for (endpoint, Event { outcome, .. }) in self.all_events() {
            if let (Outcome::Failed | Outcome::Handoff, Some(session)) = (outcome.outcome, &outcome.session) {
                blocked.entry(endpoint).or_default().insert(session);
            }
        }
        blocked.into_iter().map(|(endpoint, sessions)| (endpoint.clone(), sessions.len() as u64)).collect()
    }

    pub(super) fn list_inbox(&self, filter: &InboxFilter, page: &Page) -> Result<Listing<InboxRow>, Error> {
        let below = page.after_id()?;
        let mut rows: Vec<_> = self
            .endpoints
            .iter()
            .filter(|(name, _)| filter.endpoint.as_ref().is_none_or(|wanted| wanted == *name))
            .flat_map(|(name, endpoint)| {
                let records = endpoint.inbox.iter().map(move |(id, record)| (record.number, name, id, record.at, None));
                let leases = endpoint.leases.iter().map(move |(id, lease)| {
                    let row = LeaseRow { owner: lease.owner.clone(), expires_at: lease.until };
                    (lease.number, name, id, lease.at, Some(row))
                });
                records.chain(leases)
            })
            .filter(|(number, _, id, at, _)| {
                below.is_none_or(|below| *number < below)
                    && filter.since.is_none_or(|since| *at >= since)
                    && filter.until.is_none_or(|until| *at < until)
                    && filter.message_id.as_ref().is_none_or(|wanted| wanted == *id)
            })
            .collect();
        rows.sort_unstable_by_key(|(number, ..)| std::cmp::Reverse(*number));
        let part = page.cut(rows, |(number, ..)| number.to_string())?;
        let items = part
            .items
            .into_iter()
            .map(|(_, endpoint, id, at, lease)| InboxRow {
                endpoint: endpoint.clone(),
                message_id: id.clone(),
                recorded_at: at,
                lease,
            })
            .collect();
        Ok(Listing { items, next: part.next })
    }

    pub(super) fn list_audit(&self, filter: &AuditFilter, page: &Page) -> Result<Listing<AuditRow>, Error> {
        let below = page.after_id()?;
        let wanted = |id: i64, entry: &AuditEntry| {
            below.is_none_or(|below| id < below)
                && filter.endpoint.as_ref().is_none_or(|endpoint| entry.endpoint.as_ref() == Some(endpoint))
                && filter.by.as_ref().is_none_or(|by| entry.by == *by)
                && filter.verb.as_ref().is_none_or(|verb| entry.verb == *verb)
                && filter.target.as_ref().is_none_or(|start| entry.target.starts_with(start))
                && filter.since.is_none_or(|since| entry.at >= since)
                && filter.until.is_none_or(|until| entry.at < until)
        };
        let rows =
            self.audit.iter().rev().filter(|(id, (entry, _))| wanted(**id, entry)).map(|(id, (entry, actions))| {
                AuditRow {
                    id: *id,
                    entry: entry.clone(),
                    actions: actions.iter().filter_map(|id| self.action(*id)).collect(),
                }
            });
        page.cut(rows.collect(), |row| row.id.to_string())
    }

    pub(super) fn list_outbox(&self, page: &Page) -> Result<Listing<OutboxListRow>, Error> {
        let above = page.after_id()?;
        let rows = self.outbox.iter().filter(|(id, _)| above.is_none_or(|above| **id > above)).map(|(id, row)| {
            OutboxListRow {
                id: *id,
                endpoint: row.endpoint.clone(),
                entity: row.entity.clone(),
                message_id: row.message.message_id.clone(),
                session: row.message.session_id.clone(),
                created_at: row.created_at,
                tries: row.tries,
                error: row.error.clone(),
                poison: row.standing == Standing::Poison,
                event_id: row.event_id.clone(),
            }
        });
        page.cut(rows.collect(), |row| row.id.to_string())
    }

    pub(super) fn outbox_size(&self) -> Vec<(EndpointName, OutboxSize)> {
        let mut sizes: BTreeMap<&EndpointName, OutboxSize> = BTreeMap::new();
        for row in self.outbox.values() {
            let size = sizes.entry(&row.endpoint).or_default();
            match row.standing {
                Standing::Poison => size.poison += 1,
                _ => size.waiting += 1,
            }
        }
        sizes.into_iter().map(|(endpoint, size)| (endpoint.clone(), size)).collect()
    }

    fn all_events(&self) -> impl Iterator<Item = (&EndpointName, &Event)> {
        self.endpoints.iter().flat_map(|(name, endpoint)| endpoint.events.values().map(move |event| (name, event)))
    }

    fn matching<'a>(&'a self, filter: &'a EventFilter) -> impl Iterator<Item = (&'a EndpointName, &'a Event)> {
        self.all_events().filter(|(endpoint, event)| filter.matches(endpoint, &event.outcome))
    }

    fn row(&self, endpoint: &EndpointName, event_id: &EventId) -> EventRow {
        let tables = &self.endpoints[endpoint];
        let event = &tables.events[event_id];
        let lines = tables.history.get(event_id).map(Vec::as_slice).unwrap_or_default();
        let duplicates = lines.iter().filter(|line| line.kind == HistoryKind::Duplicate).count();
        EventRow {
            endpoint: endpoint.clone(),
            outcome: event.outcome.clone(),
            duplicates: u32::try_from(duplicates).unwrap_or(u32::MAX),
            ordinal: event.ordinal,
            has_message: event.message.is_some(),
            open_action: self.open_action_on_event(endpoint, event_id).map(|action| action.id),
        }
    }
}

/// The time, the endpoint and the event of an event's cursor.
fn parse_place(cursor: &str) -> Option<(std::cmp::Reverse<Timestamp>, String, String)> {
    let (at, rest) = cursor.split_once(':')?;
    let (len, rest) = rest.split_once(':')?;
    let (endpoint, event_id) = rest.split_at_checked(len.parse().ok()?)?;
    Some((std::cmp::Reverse(Timestamp(at.parse().ok()?)), endpoint.to_owned(), event_id.to_owned()))
}
