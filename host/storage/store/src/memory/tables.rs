//! The maps, and what calls do to them.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    ops::Bound,
    time::Duration,
};

use bytes::Bytes;
use sprag_core::{
    action::{Action, ActionState},
    effect::{ActionResult, ActionWrite, Decision, HistoryLine, OutcomeGuard, OutcomeWrite, StoreWrite},
    ids::{ActionId, EndpointName, EntityName, EventId, LeaseOwner, MessageId, SessionId},
    message::{Message, Value, property},
    outcome::Outcome,
    run::{Outgoing, StateRead, UnitOfWork, Version},
    time::Timestamp,
};

use crate::{
    ActionRefused, Answer, ClaimFilter, Error, EventOwner, EventPurge, NewAction, OutboxRow, Question, Retention,
    StoredOutcome, Try, Versioned, Written,
    query::AuditEntry,
    race::{self, ActionSnapshot, Rivals},
    rules::{self, Facts},
};

#[derive(Debug, Clone, Default)]
pub(super) struct Tables {
    pub(super) endpoints: BTreeMap<EndpointName, Endpoint>,
    pub(super) outbox: BTreeMap<i64, Row>,
    pub(super) actions: BTreeMap<ActionId, Action>,
    by_idempotency_key: HashMap<String, ActionId>,
    pub(super) audit: BTreeMap<i64, (AuditEntry, Vec<ActionId>)>,
    /// One counter for versions and row ids: nothing is ever used twice.
    counter: i64,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Endpoint {
    pub(super) inbox: BTreeMap<MessageId, Record>,
    pub(super) leases: BTreeMap<MessageId, Lease>,
    finals: BTreeMap<MessageId, Timestamp>,
    decisions: BTreeMap<MessageId, (Decision, Timestamp)>,
    pub(super) state: BTreeMap<String, Versioned>,
    /// Token, time and open claims.
    fences: BTreeMap<SessionId, (i64, Timestamp, u32)>,
    pub(super) events: BTreeMap<EventId, Event>,
    pub(super) history: BTreeMap<EventId, Vec<HistoryLine>>,
}

#[derive(Debug, Clone)]
pub(super) struct Record {
    pub(super) at: Timestamp,
    /// Tells apart what was recorded at the same moment.
    pub(super) number: i64,
}

#[derive(Debug, Clone)]
pub(super) struct Lease {
    pub(super) owner: LeaseOwner,
    /// None: handed off.
    pub(super) until: Option<Timestamp>,
    pub(super) at: Timestamp,
    pub(super) number: i64,
}

#[derive(Debug, Clone)]
pub(super) struct Event {
    /// `keep` and `guard` are at their defaults here.
    pub(super) outcome: OutcomeWrite,
    pub(super) message: Option<Message>,
    /// What `message` was when an operator first changed it.
    pub(super) original: Option<Message>,
    pub(super) recording: Option<Bytes>,
    pub(super) ordinal: i64,
}

impl Event {
    fn is_pending(&self) -> bool {
        self.outcome.outcome == Outcome::Pending
    }
}

#[derive(Debug, Clone)]
pub(super) struct Row {
    pub(super) endpoint: EndpointName,
    pub(super) entity: EntityName,
    pub(super) message: Message,
    pub(super) event_id: Option<EventId>,
    pub(super) created_at: Timestamp,
    pub(super) tries: u32,
    pub(super) error: Option<String>,
    pub(super) standing: Standing,
}

/// How an outbox row stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    Waiting,
    Claimed { until: Timestamp },
    Failing { again_at: Timestamp },
    Poison,
}

impl Tables {
    pub(super) fn next(&mut self) -> i64 {
        self.counter += 1;
        self.counter
    }

    pub(super) fn check(&self, question: &Question<'_>) -> Answer {
        let Some(endpoint) = self.endpoints.get(question.endpoint) else { return Answer::default() };
        let recorded = |id: Option<&MessageId>| question.inbox && id.is_some_and(|id| endpoint.inbox.contains_key(id));
        let is_final = |id: Option<&MessageId>| id.is_some_and(|id| endpoint.finals.contains_key(id));
        Answer {
            own_recorded: recorded(question.message_id),
            source_recorded: recorded(question.source_id),
            is_final: is_final(question.message_id) || is_final(question.source_id),
            decision: question
                .message_id
                .and_then(|id| endpoint.decisions.get(id))
                .map(|(decision, _)| decision.clone()),
            outcome: endpoint
                .events
                .get(question.event_id)
                .filter(|event| question.outcome && !event.is_pending())
                .map(|event| StoredOutcome { outcome: event.outcome.outcome, attempts: event.outcome.attempts }),
            owner: endpoint.events.get(question.event_id).filter(|_| question.outcome).map(|event| EventOwner {
                source_id: event.outcome.source_id.clone(),
                session: event.outcome.session.clone(),
                event_type: event.outcome.event_type.clone(),
            }),
        }
    }

    pub(super) fn open_claim(
        &mut self,
        name: &EndpointName,
        session: &SessionId,
        now: Timestamp,
    ) -> crate::OpenedClaim {
        let token = self.next();
        let fences = &mut self.endpoints.entry(name.clone()).or_default().fences;
        let unclosed = fences.get(session).map_or(0, |(.., open)| *open);
        fences.insert(session.clone(), (token, now, unclosed.saturating_add(1)));
        crate::OpenedClaim { token, unclosed }
    }

    pub(super) fn close_claim(&mut self, name: &EndpointName, session: &SessionId) {
        if let Some((.., open)) = self.endpoints.get_mut(name).and_then(|endpoint| endpoint.fences.get_mut(session)) {
            *open = open.saturating_sub(1);
        }
    }

    pub(super) fn write(&mut self, name: &EndpointName, write: StoreWrite, now: Timestamp) -> Result<Written, Error> {
        let standing = self.admit(name, &write, now)?;
        self.put(name, write, standing, now);
        Ok(standing.written())
    }

    pub(super) fn write_all(&mut self, name: &EndpointName, all: Vec<StoreWrite>, now: Timestamp) -> Result<(), Error> {
        all.iter().try_for_each(|write| rules::admit_to_batch(self.admit(name, write, now)))?;
        all.into_iter().for_each(|write| self.put(name, write, rules::Standing::New, now));
        Ok(())
    }

    fn admit(&mut self, name: &EndpointName, write: &StoreWrite, now: Timestamp) -> Result<rules::Standing, Error> {
        let lease_lost = write.lease.as_ref().is_some_and(|end| !self.may_end(name, end));
        let Endpoint { fences, decisions, events, inbox, .. } = &*self.endpoints.entry(name.clone()).or_default();
        let is_taken = |claim: &OutcomeWrite| {
            events.get(&claim.event_id).is_some_and(|Event { outcome: stored, .. }| {
                let source_id = stored.source_id.as_ref().map(MessageId::as_str);
                rules::is_event_taken(source_id, stored.session.as_ref().map(SessionId::as_str), claim)
            })
        };
        let token = |session| fences.get(session).map(|(token, ..)| *token);
        let standing = rules::admit(Facts {
            fenced: write.fence.as_ref().is_some_and(|fence| token(&fence.session) != Some(fence.token)),
            lease_lost,
            decided: write.decision.as_ref().is_some_and(|new| decisions.contains_key(&new.message_id)),
            event_taken: write.claims_event && write.outcome.as_ref().is_some_and(is_taken),
            recorded: write.record.first().is_some_and(|id| inbox.contains_key(id)),
        })?;
        if standing == rules::Standing::New && !write.unit.reads.iter().all(|read| self.still_holds(name, read, now)) {
            return Err(Error::StateConflict);
        }
        Ok(standing)
    }

    fn put(&mut self, name: &EndpointName, write: StoreWrite, standing: rules::Standing, now: Timestamp) {
        let (event_id, recording) = (rules::event_of(&write).cloned(), rules::recording_of(&write).cloned());
        if standing == rules::Standing::New {
            self.apply(name, write.unit, event_id, now);
        }
        if let Some(end) = write.action {
            self.end_action(end);
        }
        let mut number = self.next();
        let endpoint = self.endpoints.entry(name.clone()).or_default();
        if let Some(end) = &write.lease {
            endpoint.end_lease(end, standing == rules::Standing::New);
        }
        if let Some(line) = write.history {
            endpoint.add_line(line, number);
        }
        if standing != rules::Standing::Decided {
            for id in write.record {
                number += 1;
                endpoint.inbox.entry(id).or_insert(Record { at: now, number });
            }
            for id in write.finals {
                endpoint.finals.entry(id).or_insert(now);
            }
            if let Some(decision) = write.decision {
                endpoint.decisions.insert(decision.message_id.clone(), (decision, now));
            }
            if let Some(outcome) = write.outcome {
                endpoint.put_outcome(outcome, recording, number);
            }
        }
        self.counter = number;
    }

    /// The unit of work of a run that succeeded.
    fn apply(&mut self, name: &EndpointName, unit: UnitOfWork, event_id: Option<EventId>, now: Timestamp) {
        for write in unit.writes {
            let (version, expires_at) = (Version(self.next()), write.ttl.map(|ttl| now.after(ttl)));
            let state = &mut self.endpoints.entry(name.clone()).or_default().state;
            match write.value {
                Some(value) => state.insert(write.key, Versioned { value, version, expires_at }),
                None => state.remove(&write.key),
            };
        }
        for outgoing in unit.outgoing {
            self.leave(name, outgoing, event_id.clone(), now);
        }
    }

    fn leave(&mut self, name: &EndpointName, outgoing: Outgoing, event_id: Option<EventId>, now: Timestamp) {
        let id = self.next();
        let row = Row {
            endpoint: name.clone(),
            entity: outgoing.entity,
            message: outgoing.message,
            event_id,
            created_at: now,
            tries: 0,
            error: None,
            standing: Standing::Waiting,
        };
        self.outbox.insert(id, row);
    }

    fn still_holds(&self, name: &EndpointName, read: &StateRead, now: Timestamp) -> bool {
        let current = match read {
            StateRead::Key { key, .. } => Vec::from_iter(self.state_get(name, key, now).map(|it| (key.clone(), it))),
            StateRead::Scan { prefix, after, limit, .. } => {
                self.state_scan(name, prefix, after.as_deref(), *limit, now)
            }
        };
        rules::read_holds(read, current.iter().map(|(key, found)| (key.as_str(), found.version)))
    }

    pub(super) fn decision_done(&mut self, name: &EndpointName, message_id: &MessageId) {
        if let Some(endpoint) = self.endpoints.get_mut(name) {
            endpoint.decisions.remove(message_id);
        }
    }

    pub(super) fn state_get(&self, name: &EndpointName, key: &str, now: Timestamp) -> Option<Versioned> {
        self.endpoints.get(name)?.state.get(key).filter(|found| rules::is_live(found.expires_at, now)).cloned()
    }

    pub(super) fn state_scan(
        &self,
        name: &EndpointName,
        prefix: &str,
        after: Option<&str>,
        limit: u32,
        now: Timestamp,
    ) -> Vec<(String, Versioned)> {
        let Some(endpoint) = self.endpoints.get(name) else { return Vec::new() };
        let start = match after {
            Some(after) if after >= prefix => Bound::Excluded(after),
            _ => Bound::Included(prefix),
        };
        endpoint
            .state
            .range::<str, _>((start, Bound::Unbounded))
            .take_while(|(key, _)| key.starts_with(prefix))
            .filter(|(_, found)| rules::is_live(found.expires_at, now))
            .take(limit as usize)
            .map(|(key, found)| (key.clone(), found.clone()))
            .collect()
    }

    pub(super) fn purge_inbox(&mut self, name: &EndpointName, before: Timestamp, limit: u32) -> u32 {
        let Some(endpoint) = self.endpoints.get_mut(name) else { return 0 };
        let mut old: Vec<_> = endpoint
            .inbox
            .iter()
            .filter(|(_, record)| record.at < before)
            .map(|(id, record)| ((record.at, record.number), id.clone()))
            .collect();
        old.sort_unstable();
        old.truncate(limit as usize);
        for (_, id) in &old {
            endpoint.inbox.remove(id);
        }
        let lapsed = endpoint.purge_leases(before, limit as usize - old.len());
        u32::try_from(old.len() + lapsed).expect("no longer than the limit")
    }

    pub(super) fn inbox_size(&self, name: &EndpointName) -> u64 {
        self.endpoints.get(name).map_or(0, |endpoint| endpoint.inbox.len() as u64)
    }

    pub(super) fn purge_tracking(&mut self, keep: &Retention, limit: u32) -> u32 {
        let (bodies, outcomes, audit) =
            (keep.now.before(keep.bodies), keep.now.before(keep.outcomes), keep.now.before(keep.audit));
        let mut room = limit;
        for endpoint in self.endpoints.values_mut() {
            room -= endpoint.purge(bodies, outcomes, room);
            room -= drop_some(&mut endpoint.state, room, |_, found| !rules::is_live(found.expires_at, keep.now));
            room -=
                drop_some(&mut endpoint.fences, room, |_, (_, at, _)| *at < keep.now.before(rules::FENCE_RETENTION));
        }
        let old = self.audit.iter().filter(|(_, (entry, _))| entry.at < audit);
        let old: Vec<i64> = old.map(|(id, _)| *id).take(room as usize).collect();
        for id in old {
            let (_, actions) = self.audit.remove(&id).expect("it was just found");
            let ended: HashSet<_> = actions
                .into_iter()
                .filter(|id| self.actions.get(id).is_some_and(|action| action.state != ActionState::Open))
                .collect();
            self.actions.retain(|id, _| !ended.contains(id));
            self.by_idempotency_key.retain(|_, id| !ended.contains(id));
            room -= 1;
        }
        limit - room
    }

    pub(super) fn purge_events(&mut self, request: &EventPurge, limit: u32) -> u32 {
        let Some(Endpoint { events, history, .. }) = self.endpoints.get_mut(&request.endpoint) else { return 0 };
        let mut count = 0;
        events.retain(|id, event| {
            let is_selected = event.outcome.outcome == request.outcome
                && event.outcome.at < request.before
                && (request.history || event.message.is_some());
            if !is_selected || count == limit {
                return true;
            }
            count += 1;
            (event.message, event.original, event.recording) = (None, None, None);
            if request.history {
                history.remove(id);
            }
            !request.history
        });
        count
    }

    pub(super) fn outbox_claim(
        &mut self,
        endpoints: &[EndpointName],
        which: Try,
        max: u32,
        now: Timestamp,
        lease: Duration,
        filter: &ClaimFilter,
    ) -> Vec<OutboxRow> {
        let (mut seen, mut held): (HashSet<(EntityName, SessionId)>, HashSet<_>) = Default::default();
        let (mut claimed, mut bytes) = (Vec::new(), 0);
        for (id, row) in self.outbox.iter_mut().filter(|(_, row)| endpoints.contains(&row.endpoint)) {
            if claimed.len() == max as usize || bytes >= filter.bytes as usize {
                break;
            }
            if !filter.destinations.includes(row.entity.as_str()) {
                continue;
            }
            let place = row.message.session_id.clone().map(|session| (row.entity.clone(), session));
            if place.as_ref().is_some_and(|place| held.contains(place)) {
                continue;
            }
            let due = match row.standing {
                Standing::Waiting => true,
                Standing::Claimed { until } => until <= now,
                Standing::Failing { again_at } => again_at <= now,
                Standing::Poison => false,
            };
            let has_failed = row.tries > 0;
            let is_oldest = place.as_ref().is_none_or(|place| seen.insert(place.clone()));
            if !due || has_failed {
                held.extend(place);
            }
            if due && has_failed == (which == Try::Again) && (is_oldest || !has_failed) {
                row.standing = Standing::Claimed { until: now.after(lease) };
                bytes += row.message.body.len() + sprag_core::limits::header_size(&row.message);
                claimed.push(OutboxRow {
                    id: *id,
                    endpoint: row.endpoint.clone(),
                    entity: row.entity.clone(),
                    message: row.message.clone(),
                    tries: row.tries,
                });
            }
        }
        claimed
    }

    pub(super) fn outbox_sent(&mut self, ids: &[i64]) {
        for id in ids {
            self.outbox.remove(id);
        }
    }

    pub(super) fn outbox_release(&mut self, ids: &[i64]) {
        for id in ids {
            if let Some(row) = self.outbox.get_mut(id).filter(|row| matches!(row.standing, Standing::Claimed { .. })) {
                row.standing = Standing::Waiting;
            }
        }
    }

    pub(super) fn outbox_failed(&mut self, ids: &[i64], error: &str, tries: u32, again_at: Option<Timestamp>) {
        for id in ids {
            let Some(row) = self.outbox.get_mut(id) else { continue };
            row.tries = tries;
            row.error = Some(error.to_owned());
            row.standing = again_at.map_or(Standing::Poison, |again_at| Standing::Failing { again_at });
        }
    }

    pub(super) fn outbox_resolve(&mut self, id: i64, drop: bool, now: Timestamp) -> bool {
        let Some(row) = self.outbox.get_mut(&id).filter(|row| row.standing == Standing::Poison) else { return false };
        if drop {
            self.outbox.remove(&id);
        } else {
            row.standing = Standing::Failing { again_at: now };
        }
        true
    }

    pub(super) fn open_action_on_event(&self, endpoint: &EndpointName, event_id: &EventId) -> Option<&Action> {
        self.actions.values().find(|it| {
            it.state == ActionState::Open && it.endpoint == *endpoint && it.event_id.as_ref() == Some(event_id)
        })
    }

    fn open_action_on_session(&self, endpoint: &EndpointName, session: Option<&SessionId>) -> Option<&Action> {
        self.actions.values().find(|it| {
            it.state == ActionState::Open
                && it.endpoint == *endpoint
                && it.event_id.is_none()
                && it.session.as_ref() == session
        })
    }

    pub(super) fn create_actions(
        &mut self,
        wishes: Vec<NewAction>,
        audit: AuditEntry,
        now: Timestamp,
    ) -> Vec<Result<ActionId, ActionRefused>> {
        let after = (Bound::Excluded(race::oldest_snapshot(&wishes)), Bound::Unbounded);
        let recent: Vec<Action> = self.actions.range(after).map(|(_, action)| action.clone()).collect();
        let rivals = Rivals::new(&recent);
        let answers: Vec<_> = wishes.into_iter().map(|wish| self.create_action(wish, &rivals, audit.at, now)).collect();
        let accepted = answers.iter().filter_map(|answer| answer.as_ref().ok().copied()).collect();
        self.add_audit(audit, accepted);
        answers
    }

    fn create_action(
        &mut self,
        wish: NewAction,
        rivals: &Rivals<'_>,
        at: Timestamp,
        now: Timestamp,
    ) -> Result<ActionId, ActionRefused> {
        if let Some(first) = wish.idempotency_key.as_ref().and_then(|key| self.by_idempotency_key.get(key)) {
            return Ok(*first);
        }
        let open = match &wish.event_id {
            Some(event_id) => {
                if self.event(&wish.endpoint, event_id).is_none_or(Event::is_pending) {
                    return Err(ActionRefused::NoSuchEvent);
                }
                self.open_action_on_event(&wish.endpoint, event_id)
            }
            None => self.open_action_on_session(&wish.endpoint, wish.session.as_ref()),
        };
        if let Some(open) = open {
            return Err(ActionRefused::Open { id: open.id, kind: open.kind, by: open.by.clone() });
        }
        if let Some(refusal) = rivals.refusal(&wish) {
            return Err(refusal);
        }
        if let Some(event_id) = wish.event_id.as_ref().filter(|_| wish.is_edit) {
            self.keep_original(&wish.endpoint, event_id);
        }
        let id = ActionId(self.next());
        if let Some(key) = wish.idempotency_key {
            self.by_idempotency_key.insert(key, id);
        }
        let mut message = wish.control;
        message.set_property(property::ACTION_ID, Value::Long(id.0));
        let outgoing = Outgoing { entity: wish.source, message };
        self.leave(&wish.endpoint, outgoing, wish.event_id.clone(), now);
        let action = Action {
            id,
            kind: wish.kind,
            endpoint: wish.endpoint,
            event_id: wish.event_id,
            session: wish.session,
            reason: wish.reason,
            by: wish.by,
            at,
            state: ActionState::Open,
        };
        self.actions.insert(id, action);
        Ok(id)
    }

    pub(super) fn event(&self, endpoint: &EndpointName, event_id: &EventId) -> Option<&Event> {
        self.endpoints.get(endpoint)?.events.get(event_id)
    }

    /// Only the first time: what an operator changes again is no original.
    fn keep_original(&mut self, endpoint: &EndpointName, event_id: &EventId) {
        let event = self.endpoints.get_mut(endpoint).and_then(|it| it.events.get_mut(event_id));
        if let Some(Event { message, original: original @ None, .. }) = event {
            original.clone_from(message);
        }
    }

    fn end_action(&mut self, end: ActionWrite) {
        let Some(action) = self.actions.get_mut(&end.id).filter(|action| action.state == ActionState::Open) else {
            return;
        };
        action.state = match end.result {
            ActionResult::Applied { text } => ActionState::Applied { text, at: end.at },
            ActionResult::Conflict { text } => ActionState::Conflict { text, at: end.at },
        };
    }

    pub(super) fn skip_record(&mut self, name: &EndpointName, seen: &OutcomeWrite, line: HistoryLine) -> bool {
        let Some(endpoint) = self.endpoints.get_mut(name) else { return false };
        let Some(Event { outcome, .. }) = endpoint.events.get_mut(&seen.event_id) else { return false };
        if (outcome.outcome, outcome.at, outcome.attempts) != (Outcome::Deferred, seen.at, seen.attempts) {
            return false;
        }
        (outcome.outcome, outcome.reason, outcome.error) = (Outcome::Skipped, line.reason.clone(), None);
        outcome.at = line.at;
        endpoint.history.entry(line.event_id.clone()).or_default().push(line);
        true
    }

    pub(super) fn action_snapshot(&self) -> ActionSnapshot {
        let newest = self.actions.keys().next_back().copied().unwrap_or(ActionId(0));
        let open = self.actions.values().filter(|it| {
            it.state == ActionState::Open && (it.event_id.is_none() || it.id.0 > newest.0 - race::SNAPSHOT_IDS)
        });
        ActionSnapshot { newest, open: open.cloned().collect() }
    }

    pub(super) fn open_actions(&self, endpoint: &EndpointName, session: &SessionId) -> Vec<Action> {
        let open = self.actions.values().filter(|it| it.state == ActionState::Open);
        open.filter(|it| it.endpoint == *endpoint && it.session.as_ref() == Some(session)).cloned().collect()
    }

    pub(super) fn action(&self, id: ActionId) -> Option<Action> {
        self.actions.get(&id).cloned()
    }

    pub(super) fn action_of_key(&self, key: &str) -> Option<ActionId> {
        self.by_idempotency_key.get(key).copied()
    }

    pub(super) fn add_audit(&mut self, entry: AuditEntry, actions: Vec<ActionId>) {
        let id = self.next();
        self.audit.insert(id, (entry, actions));
    }
}

impl Endpoint {
    /// An event of which nothing else is known is pending.
    fn event_or_pending(&mut self, id: &EventId, at: Timestamp, ordinal: i64) -> &mut Event {
        self.events.entry(id.clone()).or_insert_with(|| {
            let outcome = OutcomeWrite { guard: OutcomeGuard::default(), ..OutcomeWrite::pending(id.clone(), at) };
            Event { outcome, message: None, original: None, recording: None, ordinal }
        })
    }

    fn add_line(&mut self, line: HistoryLine, ordinal: i64) {
        let (id, at) = (line.event_id.clone(), line.at);
        let event = self.event_or_pending(&id, at, ordinal);
        if event.is_pending() {
            event.outcome.at = event.outcome.at.max(at);
        }
        self.history.entry(id).or_default().push(line);
    }

    fn put_outcome(&mut self, mut new: OutcomeWrite, recording: Option<Bytes>, ordinal: i64) {
        let event = self.event_or_pending(&new.event_id, new.at, ordinal);
        if rules::may_replace(Some((event.outcome.outcome, event.outcome.attempts)), &new) {
            event.message = new.keep.take().map(|message| *message).or(event.message.take());
            event.recording = recording.or(event.recording.take());
            event.outcome =
                rules::merge_outcome(OutcomeWrite { guard: OutcomeGuard::default(), ..new }, &event.outcome);
        }
    }

    /// Deletes at most `room` bodies and outcomes that were final before the given times, and events of which nothing was heard since.
    fn purge(&mut self, bodies: Timestamp, outcomes: Timestamp, room: u32) -> u32 {
        let mut gone = 0;
        let mut whole = Vec::new();
        let may_go = |event: &Event| {
            matches!(
                event.outcome.outcome,
                Outcome::Completed | Outcome::Skipped | Outcome::DeadLettered | Outcome::Pending
            )
        };
        for (id, event) in self.events.iter_mut().filter(|(_, event)| may_go(event)) {
            if gone == room {
                break;
            }
            if event.outcome.at < outcomes {
                whole.push(id.clone());
                gone += 1;
            } else if event.outcome.at < bodies && event.message.take().is_some() {
                (event.original, event.recording) = (None, None);
                gone += 1;
            }
        }
        for id in whole {
            self.events.remove(&id);
            self.history.remove(&id);
        }
        // What belongs to no event that is kept: ids that were final, decisions that nobody came back for.
        gone += drop_some(&mut self.finals, room - gone, |_, at| *at < outcomes);
        gone += drop_some(&mut self.decisions, room - gone, |_, (_, at)| *at < outcomes);
        gone
    }
}

/// Drops at most `room` of those that are old, and says how many.
fn drop_some<K: Ord + Clone, V>(map: &mut BTreeMap<K, V>, room: u32, is_old: impl Fn(&K, &V) -> bool) -> u32 {
    let old: Vec<K> =
        map.iter().filter(|(key, value)| is_old(key, value)).map(|(key, _)| key.clone()).take(room as usize).collect();
    for key in &old {
        map.remove(key);
    }
    u32::try_from(old.len()).expect("no more than there is room for")
}
