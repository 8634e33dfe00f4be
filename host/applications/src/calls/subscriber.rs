//! One caller's view of a call: it reads the call's record, and waits for changes to it.

use std::time::Duration;

use sprag_api::{
    Error, Result,
    call::{CallState, CallStatus, OpenCall, Repeat, Request},
};
use sprag_clock::Backoff;
use sprag_core::{
    call::{self, Record, StoredCall, Ticket, acceptance},
    effect::StoreWrite,
    ids::{EndpointName, EventId, MessageId},
    outcome::Outcome,
};
use sprag_macros::async_trait;
use sprag_store::Question;
use sprag_transport::{Awaited, CallSupport, Part, Priority, Subscription};
use sprag_worker::EndpointConfig;

use super::{sent, volatile::VolatileSend};

/// Commits wake the caller. These reads only cover a notification that is lost: its host crashed after the commit, or
/// a pooler does not pass it on.
const RECHECK: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));
/// No commit of a sent message wakes the request that waits for it.
const POLL: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
const PENDING: CallState = CallState::Waiting(CallStatus::Pending);
const NOT_A_CALL: &str = "a message that was not a call, or by a call whose answer is past the inbox's retention";

pub(super) struct Subscriber {
    endpoint: EndpointConfig,
    id: MessageId,
    request: Option<Request>,
    /// The request sends nothing.
    only_waits: bool,
    repeat: Option<Repeat>,
    /// The state at the time of opening, until it has been returned.
    initial: Option<CallState>,
    /// This request has sent a message under its caller's id, and has seen no record of that id yet.
    may_collide: bool,
    /// This request has sent its message, and has seen no answer yet.
    awaits_first_answer: bool,
    /// This request's message, while its id has no record.
    volatile: Option<VolatileSend>,
    subscription: Subscription,
    priority: Option<Priority>,
    recheck: Backoff,
    /// Replaces `recheck` while the id may be that of a sent message.
    poll: Option<Backoff>,
}

impl Subscriber {
    pub(super) fn new(endpoint: &EndpointConfig, id: MessageId, request: Option<Request>) -> Result<Self> {
        let name = &endpoint.name;
        let support = endpoint.transport.call_support();
        let support = support.ok_or_else(|| Error::Invalid(format!("endpoint {name} cannot answer calls")))?;
        Ok(Self {
            subscription: support.callers().subscribe(call::notification_key(name, &call::key(id.as_str()))),
            endpoint: endpoint.clone(),
            id,
            request,
            only_waits: false,
            repeat: None,
            initial: None,
            may_collide: false,
            awaits_first_answer: false,
            volatile: None,
            priority: None,
            recheck: RECHECK,
            poll: None,
        })
    }

    pub(super) fn config(&self) -> &EndpointConfig {
        &self.endpoint
    }

    pub(super) fn support(&self) -> &dyn CallSupport {
        self.endpoint.transport.call_support().expect("`new` has checked this")
    }

    /// Puts the call ahead of the endpoint's backlog for as long as this caller waits.
    pub(super) fn prioritize(&mut self, awaited: Awaited) {
        if self.priority.is_none() {
            self.priority = self.support().prioritize(&self.endpoint.source, awaited);
        }
    }

    /// A request that only waits does not name the session of its workflow.
    async fn prioritize_workflow(&mut self, record: &Record) -> Result<()> {
        if self.priority.is_some() || !self.only_waits || !record.is_workflow || !record.is_waiting() {
            return Ok(());
        }
        let owner = self.check_id(&record.event_id).await?.owner;
        if let Some(session) = owner.and_then(|owner| owner.session) {
            self.prioritize(Awaited::Session(session));
        }
        Ok(())
    }

    /// Whether an earlier request with this id has an answer or will get one. `ttl` is that of the endpoint's source.
    pub(super) async fn find_earlier(&mut self, ttl: Option<Duration>) -> Result<bool> {
        loop {
            let stored = self.read_unless_used().await?;
            let Some(record) = &stored.record else { return Ok(false) };
            self.check_owner(record).await?;
            if !self.has_expired(record, ttl).await? {
                self.initial = Some(self.state_of(record.clone()));
                return Ok(true);
            }
            // Should the earlier message still be running, this makes its commit fail, and only one of the two counts.
            let mut write = StoreWrite::default();
            stored.delete(&mut write);
            match self.endpoint.store.write(&self.endpoint.name, write).await {
                Ok(_) | Err(sprag_store::Error::StateConflict) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    pub(super) fn mark_sent(&mut self, may_collide: bool, volatile: Option<VolatileSend>) {
        self.initial = Some(PENDING);
        self.may_collide = may_collide;
        self.awaits_first_answer = true;
        self.volatile = volatile;
    }

    async fn secure_send(&self) -> Result<()> {
        match &self.volatile {
            Some(send) => send.make_durable(&self.endpoint, &self.id).await,
            None => Ok(()),
        }
    }

    /// Reads the state for a request that only waits.
    pub(super) async fn prefetch(&mut self) -> Result<()> {
        self.only_waits = true;
        self.poll = self.request.is_none().then_some(POLL);
        let state = self.state().await?;
        // An accepted call may still run, whatever else has used its id. Only its record can refuse it.
        if state == PENDING
            && self.endpoint.call_records().read_acceptance(self.id.as_str()).await?.is_none()
            && let Err(error) = self.check_pending().await
        {
            // A sent message may have ended between the reads, or has a copy in the queue.
            if self.poll.is_none() || sent::find_event(&self.endpoint, &self.id).await?.is_none() {
                return Err(error);
            }
        }
        self.initial = Some(state);
        Ok(())
    }

    /// Refuses an id that would stay pending for ever.
    async fn check_pending(&self) -> Result<()> {
        self.read_unless_used().await?;
        if self.poll.is_some() { sent::check_id_from(&self.endpoint, &self.id).await } else { Ok(()) }
    }

    /// The state of an id without a record, for a request that does not name a call's request.
    async fn state_of_sent(&self) -> Result<CallState> {
        let Some(event) = sent::find_event(&self.endpoint, &self.id).await? else { return Ok(PENDING) };
        let records = self.endpoint.call_records();
        // A call that is still queued, or has committed since the last read, gets its answer from its record.
        if records.read_acceptance(self.id.as_str()).await?.is_some()
            || records.read(self.id.as_str()).await?.record.is_some()
        {
            return Ok(PENDING);
        }
        sent::state(&self.endpoint, &self.id, &event).await
    }

    /// Needs no query if this host has committed the answer to this request's own message. Any other offered record may
    /// be older than the request, or may hide a later change.
    async fn read_record(&self) -> Result<Option<Record>> {
        if self.awaits_first_answer
            && let Some(Ok(record)) = self.subscription.offered_record().as_ref().map(Record::decode)
            && !record.is_waiting()
            && self.request.as_ref().is_some_and(|request| request.repeat_of(&record).is_none())
        {
            return Ok(Some(record));
        }
        Ok(self.endpoint.call_records().read(self.id.as_str()).await?.record)
    }

    async fn has_expired(&self, record: &Record, ttl: Option<Duration>) -> Result<bool> {
        let Some(ttl) = ttl.filter(|_| record.queued_since.is_some()) else { return Ok(false) };
        Ok(record.has_expired(ttl, self.endpoint.store.now().await?) && !self.is_in_queue(record).await?)
    }

    /// A message that a worker holds stays in its queue after its time to live, and may still commit.
    async fn is_in_queue(&self, record: &Record) -> Result<bool> {
        let Some(sequence) = record.sequence else { return Ok(false) };
        let EndpointConfig { transport, source, .. } = &self.endpoint;
        let found = transport.peek(source, Part::Active, None, sequence, 1).await?;
        Ok(found.iter().any(|peeked| Ticket::of(&peeked.message).is_some_and(|ticket| ticket.nonce == record.nonce)))
    }

    /// Refuses an id that has no record although the endpoint has handled a message with it.
    async fn read_unless_used(&self) -> Result<StoredCall> {
        let records = self.endpoint.call_records();
        let (stored, is_used) = tokio::join!(biased; records.read(self.id.as_str()), self.is_id_used());
        let stored = stored?;
        if stored.record.is_some() || !is_used? {
            return Ok(stored);
        }
        // The call's own commit may have come between the reads.
        let stored = records.reread(&stored).await?;
        if stored.record.is_none() {
            return Err(self.conflict(NOT_A_CALL));
        }
        Ok(stored)
    }

    async fn is_id_used(&self) -> Result<bool> {
        let known = self.check_id(&self.id.as_str().into()).await?;
        let is_own_event = known.owner.as_ref().is_some_and(|owner| owner.source_id.as_ref() == Some(&self.id));
        Ok(known.is_done() || is_own_event && known.outcome.is_some())
    }

    /// Whether a message that was not a call has put the id into the inbox while the call was running. The store then
    /// drops the call's commit as a duplicate, together with the update of its record.
    async fn is_overtaken(&self, record: &Record) -> Result<bool> {
        // A workflow answers after its event has completed.
        if !record.is_waiting() || record.is_workflow || self.endpoint.inbox.is_none() {
            return Ok(false);
        }
        let known = self.check_id(&record.event_id).await?;
        let has_completed = known.outcome.is_some_and(|stored| stored.outcome == Outcome::Completed);
        if !known.own_recorded || record.queued_since.is_none() && !has_completed {
            return Ok(false);
        }
        // The call's own commit may have come between the reads.
        Ok(self.endpoint.call_records().read(self.id.as_str()).await?.record.as_ref() == Some(record))
    }

    async fn check_id(&self, event_id: &EventId) -> Result<sprag_store::Answer> {
        let EndpointConfig { name, store, inbox, .. } = &self.endpoint;
        let question = Question {
            endpoint: name,
            message_id: Some(&self.id),
            source_id: None,
            event_id,
            inbox: inbox.is_some(),
            outcome: true,
        };
        Ok(store.check(question).await?)
    }

    /// Refuses a record that is, or may be, another caller's.
    async fn check_owner(&self, record: &Record) -> Result<()> {
        if record.is_refused || self.is_overtaken(record).await? {
            return Err(self.conflict(NOT_A_CALL));
        }
        if let Some(request) = &self.request {
            if request.fingerprint != record.fingerprint {
                return Err(self.conflict("a call with another type or session"));
            }
            return Ok(());
        }
        let accepted = self.endpoint.call_records().read_acceptance(self.id.as_str()).await?;
        if acceptance::is_unambiguous(accepted.as_ref().map(|stored| &stored.value[..]), &record.fingerprint) {
            return Ok(());
        }
        Err(Error::Conflict(format!(
            "at endpoint {}, calls with different types or sessions have used the id {:?}, and only one of them \
             can run; repeat your call to learn whether it is yours",
            self.endpoint.name,
            self.id.as_str()
        )))
    }

    fn state_of(&mut self, record: Record) -> CallState {
        self.may_collide = false;
        self.poll = None;
        self.awaits_first_answer &= record.is_waiting();
        self.volatile = None;
        self.repeat = self.request.as_ref().and_then(|request| request.repeat_of(&record));
        record.into_state()
    }

    fn conflict(&self, user: &str) -> Error {
        let endpoint = &self.endpoint.name;
        let id = self.id.as_str();
        Error::Conflict(format!("at endpoint {endpoint}, the id {id:?} was already used by {user}; use a new id"))
    }
}

#[async_trait]
impl OpenCall for Subscriber {
    fn message_id(&self) -> &MessageId {
        &self.id
    }

    fn endpoint(&self) -> &EndpointName {
        &self.endpoint.name
    }

    fn request(&self) -> Option<&Request> {
        self.request.as_ref()
    }

    fn repeat(&self) -> Option<Repeat> {
        self.repeat
    }

    async fn state(&mut self) -> Result<CallState> {
        if let Some(state) = self.initial.take() {
            return Ok(state);
        }
        let Some(record) = self.read_record().await? else {
            // The answer is late, or the database has been unreachable.
            self.secure_send().await?;
            return if self.poll.is_some() { self.state_of_sent().await } else { Ok(PENDING) };
        };
        self.check_owner(&record).await?;
        self.prioritize_workflow(&record).await?;
        Ok(self.state_of(record))
    }

    async fn sync(&self) -> Result<()> {
        self.secure_send().await?;
        if let Some(request) = self.request.as_ref().filter(|_| self.may_collide) {
            self.endpoint.call_records().record_acceptance(self.id.as_str(), &request.fingerprint).await?;
        }
        Ok(self.support().sync_calls().await?)
    }

    async fn changed(&mut self) {
        let delay = self.poll.as_mut().unwrap_or(&mut self.recheck).next_delay();
        tokio::select! {
            biased;
            () = self.subscription.changed() => {}
            () = tokio::time::sleep(delay) => {}
        }
    }
}
