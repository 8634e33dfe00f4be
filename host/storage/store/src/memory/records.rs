//! Checks, writes and fences.

use sprag_core::{
    action::ActionState,
    effect::{ActionResult, LeaseEnd, LeaseEnding, OutcomeGuard, OutcomeWrite, StoreWrite},
    ids::{EndpointName, EventId, MessageId, SessionId},
    outcome::Outcome,
    run::{StateRead, Version},
    time::Timestamp,
};
use sprag_macros::async_trait;

use super::{
    inbox::held,
    state::{self, StateCopy},
    tables::{Endpoint, Event, MemoryStore, Tables},
};
use crate::{
    Answer, Error, EventOwner, Fences, OpenedClaim, Question, Records, StoredOutcome, Versioned, Written,
    lease::Leases,
    rules::{self, Facts, Standing},
    snapshot::Snapshot,
};

#[async_trait]
impl Records for MemoryStore {
    fn leases(&self) -> Option<&dyn Leases> {
        Some(self)
    }

    async fn now(&self) -> Result<Timestamp, Error> {
        Ok(self.time())
    }

    async fn check(&self, question: Question<'_>) -> Result<Answer, Error> {
        let mut tables = self.tables.lock();
        let Endpoint { inbox, finals, decisions, events, .. } = &*tables.endpoint(question.endpoint);
        let is_recorded = |id: Option<&MessageId>| question.inbox && id.is_some_and(|id| inbox.contains_key(id));
        let event = events.get(question.event_id).filter(|_| question.outcome).map(|event| &event.outcome);
        Ok(Answer {
            own_recorded: is_recorded(question.message_id),
            source_recorded: is_recorded(question.source_id),
            is_final: [question.message_id, question.source_id].into_iter().flatten().any(|id| finals.contains_key(id)),
            decision: question.message_id.and_then(|id| decisions.get(id)).map(|(decision, _)| decision.clone()),
            outcome: event
                .filter(|event| event.outcome != Outcome::Pending)
                .map(|event| StoredOutcome { outcome: event.outcome, attempts: event.attempts }),
            owner: event.map(EventOwner::from),
        })
    }

    async fn write(&self, endpoint: &EndpointName, write: StoreWrite) -> Result<Written, Error> {
        let (mut tables, now) = (self.tables.lock(), self.time());
        let standing = admit(tables.endpoint(endpoint), &write, now)?;
        apply(&mut tables, endpoint, write, standing, now);
        Ok(standing.written())
    }

    async fn write_all(&self, endpoint: &EndpointName, writes: Vec<StoreWrite>) -> Result<(), Error> {
        let (mut tables, now) = (self.tables.lock(), self.time());
        writes.iter().try_for_each(|write| rules::admit_to_batch(admit(tables.endpoint(endpoint), write, now)))?;
        writes.into_iter().for_each(|write| apply(&mut tables, endpoint, write, Standing::New, now));
        Ok(())
    }

    async fn decisions_done(&self, endpoint: &EndpointName, message_ids: &[MessageId]) -> Result<(), Error> {
        let mut tables = self.tables.lock();
        message_ids.iter().for_each(|id| drop(tables.endpoint(endpoint).decisions.remove(id)));
        Ok(())
    }

    async fn snapshot(&self, name: &EndpointName, _: std::time::Instant) -> Result<Option<Box<dyn Snapshot>>, Error> {
        Ok(Some(Box::new(StateCopy(self.tables.lock().endpoint(name).state.clone(), self.time()))))
    }
}

#[async_trait]
impl Fences for MemoryStore {
    async fn open_claim(&self, endpoint: &EndpointName, session: &SessionId) -> Result<OpenedClaim, Error> {
        let mut tables = self.tables.lock();
        let (token, fences) = (tables.next_id(), &mut tables.endpoint(endpoint).fences);
        let unclosed = fences.get(session).map_or(0, |(.., open)| *open);
        fences.insert(session.clone(), (token, self.time(), unclosed.saturating_add(1)));
        Ok(OpenedClaim { token, unclosed })
    }

    async fn close_claim(&self, endpoint: &EndpointName, session: &SessionId) -> Result<(), Error> {
        if let Some((.., open)) = self.tables.lock().endpoint(endpoint).fences.get_mut(session) {
            *open = open.saturating_sub(1);
        }
        Ok(())
    }
}

fn admit(endpoint: &mut Endpoint, write: &StoreWrite, now: Timestamp) -> Result<Standing, Error> {
    let lease_lost =
        matches!(&write.lease, Some(LeaseEnd { id, owner: Some(owner), .. }) if held(endpoint, id, owner).is_none());
    let Endpoint { fences, decisions, events, inbox, state, .. } = &*endpoint;
    let is_taken = |claim: &OutcomeWrite| {
        events.get(&claim.event_id).is_some_and(|Event { outcome, .. }| rules::is_event_taken(&outcome.into(), claim))
    };
    let token = |session| fences.get(session).map(|(token, ..)| *token);
    let is_claim_lost = write.claims_event && write.outcome.as_ref().is_some_and(is_taken);
    let recorded = write.record.first().is_some_and(|id| inbox.contains_key(id));
    let event = rules::event_of(write).and_then(|id| events.get(id));
    let stored = event.map(|event| (event.outcome.outcome, event.outcome.attempts));
    let standing = rules::admit(Facts {
        fenced: write.fence.as_ref().is_some_and(|fence| token(&fence.session) != Some(fence.token)),
        lease_lost,
        decided: write.decision.as_ref().is_some_and(|new| decisions.contains_key(&new.message_id)),
        event_changed: is_claim_lost || rules::is_event_changed(write.expects, stored, recorded),
        recorded,
    })?;
    let still_holds = |read: &StateRead| {
        let current = match read {
            StateRead::Key { key, .. } => Vec::from_iter(state::get(state, key, now).map(|it| (key.clone(), it))),
            StateRead::Scan { prefix, after, limit, .. } => state::scan(state, prefix, after.as_deref(), *limit, now),
        };
        rules::read_holds(read, current.iter().map(|(key, found)| (key.as_str(), found.version)))
    };
    if standing == Standing::New && !write.unit.reads.iter().all(still_holds) {
        return Err(Error::StateConflict);
    }
    Ok(standing)
}

fn apply(tables: &mut Tables, name: &EndpointName, write: StoreWrite, standing: Standing, now: Timestamp) {
    let (event_id, recording) = (rules::event_of(&write).cloned(), rules::recording_of(&write).cloned());
    if standing == Standing::New {
        for change in write.unit.writes {
            let (version, expires_at) = (Version(tables.next_id()), change.ttl.map(|ttl| now.after(ttl)));
            let state = &mut tables.endpoint(name).state;
            match change.value {
                Some(value) => state.insert(change.key, Versioned { value, version, expires_at }),
                None => state.remove(&change.key),
            };
        }
        write.unit.outgoing.into_iter().for_each(|outgoing| tables.send(name, outgoing, event_id.clone(), now));
    }
    if let Some(end) = write.action
        && let Some(action) = tables.actions.get_mut(&end.id).filter(|action| action.state == ActionState::Open)
    {
        action.state = match end.result {
            ActionResult::Applied { text } => ActionState::Applied { text, at: end.at },
            ActionResult::Conflict { text } => ActionState::Conflict { text, at: end.at },
        };
    }
    if let Some(end) = &write.lease {
        end_lease(tables.endpoint(name), end, standing);
    }
    if let Some(line) = write.history {
        let event = event_or_pending(tables, name, &line.event_id, line.at);
        if event.outcome.outcome == Outcome::Pending {
            event.outcome.at = event.outcome.at.max(line.at);
        }
        event.history.push(line);
    }
    if standing == Standing::Decided {
        return;
    }
    for message_id in write.record {
        let id = tables.next_id();
        tables.endpoint(name).inbox.entry(message_id).or_insert((now, id));
    }
    for message_id in write.finals {
        tables.endpoint(name).finals.entry(message_id).or_insert(now);
    }
    tables.endpoint(name).decisions.extend(write.decision.map(|it| (it.message_id.clone(), (it, now))));
    let Some(mut new) = write.outcome else { return };
    let event = event_or_pending(tables, name, &new.event_id, new.at);
    if rules::may_replace(Some((event.outcome.outcome, event.outcome.attempts)), &new) {
        if let Some(message) = new.keep.take() {
            let kept = event.kept.get_or_insert_default();
            (kept.message, kept.recording) = (*message, recording.or(kept.recording.take()));
        }
        event.outcome = rules::merge_outcome(OutcomeWrite { guard: OutcomeGuard::default(), ..new }, &event.outcome);
    }
}

fn end_lease(endpoint: &mut Endpoint, end: &LeaseEnd, standing: Standing) {
    let Some(lease) = endpoint.leases.get_mut(&end.id) else { return };
    match end.owner {
        Some(_) if standing == Standing::New && end.how == LeaseEnding::HandedOff => lease.expires_at = None,
        // A settlement has no owner, and ends only a lease that was handed off.
        None if lease.expires_at.is_some() => {}
        _ => drop(endpoint.leases.remove(&end.id)),
    }
}

fn event_or_pending<'a>(tables: &'a mut Tables, name: &EndpointName, id: &EventId, at: Timestamp) -> &'a mut Event {
    let ordinal = tables.next_id();
    tables.endpoint(name).events.entry(id.clone()).or_insert_with(|| {
        let outcome = OutcomeWrite { guard: OutcomeGuard::default(), ..OutcomeWrite::pending(id.clone(), at) };
        Event { outcome, history: Vec::new(), kept: None, ordinal }
    })
}
