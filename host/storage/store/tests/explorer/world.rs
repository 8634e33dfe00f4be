//! The state of the broker and the store between two steps, and what each effect does to it.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use futures_util::FutureExt as _;
use sprag_core::{
    action::{Action, ActionKind, ActionState},
    call::{self, Record, StoredCall},
    effect::{Commit, Effect, OutcomeWrite, StoreWrite},
    ids::{ActionId, EndpointName, EventId, LeaseOwner, MessageId, SequenceNumber},
    machine::{self, Arrival},
    message::{Delivery, LockToken, Message, Origin, Value, property},
    outcome::Outcome,
    run::Version,
    seal::Seal,
    session_state::SessionState,
    time::Timestamp,
};
use sprag_store::{Answer, Error, Question, Versioned, lease::Leases as _, memory::MemoryStore, prelude::*};

pub(crate) const NOW: Timestamp = Timestamp(10);
/// The state key to which each successful run appends its event's name.
pub(crate) const LEDGER: &str = "ledger";
/// The message id of every event on NimBus's topology.
pub(crate) const SHARED_ID: &str = "shared";

/// Something that may happen at most as often as a scope lists it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Incident {
    Failure,
    Transient,
    Handoff,
    DeadLetter,
    Discard,
    /// The handler cannot read the body.
    BadBody,
    /// No handler claims the type at this delivery.
    Unclaimed,
    Skip,
    SkipSession,
    Resubmit,
    /// An operator resubmits an event that waits for its next try.
    EndBackoff,
    SettleHandoff,
    Crash,
    /// Later messages proceed while a completion is in flight, as in a batch, and that completion is lost.
    LostCompletion,
    /// A host loses its locks after a run, and commits at any later time while a second host continues.
    FrozenHost,
    /// Without sessions, other messages are processed between a run and its commit.
    Overlap,
    /// Another program clears the session's state, or only its block, and may request a drain much later.
    Reset,
    /// A workflow's second version begins to serve.
    Deploy,
    /// A message is durable before it reaches its session's queue.
    LateInput,
}

#[derive(Debug, Clone)]
pub(crate) struct Queued {
    pub(crate) sequence: i64,
    pub(crate) message: Rc<Message>,
    pub(crate) deliveries: u32,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Broker {
    pub(crate) queue: Vec<Queued>,
    /// Committed messages that can return to the head of the queue at any time.
    pub(crate) uncompleted: Vec<Queued>,
    pub(crate) scheduled: Vec<Queued>,
    pub(crate) parked: Vec<(u32, Queued)>,
    pub(crate) state: SessionState,
    /// Another program has written the state.
    pub(crate) is_foreign: bool,
    pub(crate) has_drain_request: bool,
    last_sequence: i64,
}

impl Broker {
    fn number(&mut self, message: Message) -> Queued {
        self.last_sequence += 1;
        Queued { sequence: self.last_sequence, message: Rc::new(message), deliveries: 0 }
    }

    /// There is no duplicate detection: a message that is sent twice is delivered twice.
    pub(crate) fn enqueue(&mut self, mut message: Message) {
        let is_scheduled = message.scheduled_for.take().is_some();
        let queued = self.number(message);
        if is_scheduled { &mut self.scheduled } else { &mut self.queue }.push(queued);
    }
}

#[derive(Clone)]
pub(crate) struct World {
    /// Commits are transactions and parking moves the message, as on the embedded engine.
    pub(crate) atomic: bool,
    pub(crate) broker: Broker,
    store: Rc<MemoryStore>,
    /// The message ids that the store may know.
    pub(crate) ids: BTreeSet<MessageId>,
    pub(crate) actions: Vec<Action>,
    /// What the frozen host will commit.
    pub(crate) late: Option<Commit>,
    /// A message whose run has ended, with the commit that it has not made yet.
    pub(crate) overlapping: Option<(Queued, Commit)>,
    pub(crate) inbox: bool,
    pub(crate) nimbus: bool,
    /// Events that were resubmitted as dead letters, or whose block was reset.
    pub(crate) reopened: BTreeSet<String>,
    /// Events whose last decision scheduled a retry or a deadline.
    pub(crate) awaits_control_message: BTreeSet<String>,
    pub(crate) failed_handoffs: usize,
    pub(crate) budget: Vec<Incident>,
    pub(crate) schedule: String,
}

pub(crate) fn endpoint() -> EndpointName {
    "e".into()
}

pub(crate) fn ready<T>(call: impl Future<Output = Result<T, Error>>) -> T {
    call.now_or_never().expect("the memory store never waits").expect("the store accepts the call")
}

impl World {
    pub(crate) fn new(atomic: bool, inbox: bool, budget: &[Incident]) -> Self {
        Self {
            atomic,
            broker: Broker::default(),
            store: Rc::new({
                let _clock = sprag_clock::VirtualClock::stopped(NOW, 0).inject();
                MemoryStore::new()
            }),
            ids: BTreeSet::new(),
            actions: vec![],
            late: None,
            overlapping: None,
            inbox,
            nimbus: false,
            reopened: BTreeSet::new(),
            awaits_control_message: BTreeSet::new(),
            failed_handoffs: 0,
            budget: budget.to_vec(),
            schedule: format!("\natomic: {atomic}"),
        }
    }

    pub(crate) fn note(&mut self, step: impl std::fmt::Display) {
        self.schedule += &format!("\n  {step}");
    }

    /// A copy in which the incident happens, if the budget allows it.
    pub(crate) fn with(&self, incident: Incident) -> Option<Self> {
        let index = self.budget.iter().position(|allowed| *allowed == incident)?;
        let mut next = self.clone();
        next.budget.remove(index);
        next.note(format_args!("{incident:?}"));
        Some(next)
    }

    pub(crate) fn store_mut(&mut self) -> &MemoryStore {
        Rc::make_mut(&mut self.store)
    }

    /// The host that is processing messages.
    pub(crate) fn host(&self) -> LeaseOwner {
        if self.budget.contains(&Incident::FrozenHost) { "first" } else { "second" }.into()
    }

    pub(crate) fn check(
        &self,
        message_id: Option<&MessageId>,
        source_id: Option<&MessageId>,
        event_id: &EventId,
    ) -> Answer {
        ready(self.store.check(Question {
            endpoint: &endpoint(),
            message_id,
            source_id,
            event_id,
            inbox: self.inbox,
            outcome: true,
        }))
    }

    pub(crate) fn receive(&self, origin: Origin, seal: &Seal) -> Arrival {
        let (queued, parked_as) = match origin {
            Origin::Main => (&self.broker.queue[0], None),
            // A copy carries its position in a property.
            Origin::Parked => (&self.broker.parked[0].1, self.atomic.then_some(self.broker.parked[0].0)),
        };
        let delivery = Delivery {
            sequence: SequenceNumber(queued.sequence),
            origin,
            lock: LockToken(1),
            delivery_count: queued.deliveries,
            max_delivery_count: 100,
            enqueued_at: Timestamp(1),
            parked_as,
            id_assigned: false,
            message: Arc::new(Message::clone(&queued.message)),
        };
        Arrival { on_nimbus_topology: self.nimbus, ..Arrival::read(&"q".into(), &delivery, seal, &Default::default()) }
    }

    /// Opens an operator's action, and sends `control` as its message.
    pub(crate) fn request(&mut self, kind: ActionKind, event: Option<&str>, mut control: Message, seal: &Seal) {
        self.note(format_args!("request {kind:?} of {}", event.unwrap_or("the session")));
        let id = ActionId(self.actions.last().map_or(1, |last| last.id.0 + 1));
        control.message_id = Some(format!("action-{id}").into());
        machine::set_kind(&mut control, kind.message_type());
        control.set_property(property::ACTION_ID, Value::Long(id.0));
        if let Some(event) = event {
            control.set_property(property::EVENT_ID, Value::string(event));
            control
                .set_property(property::INBOX_MESSAGE_ID, Value::string(if self.nimbus { SHARED_ID } else { event }));
        }
        seal.sign(&mut control);
        self.actions.push(Action {
            id,
            kind,
            endpoint: endpoint(),
            event_id: event.map(Into::into),
            session: control.session_id.clone(),
            reason: Some("reason".into()),
            by: "operator".into(),
            at: NOW,
            state: ActionState::Open,
        });
        self.broker.enqueue(control);
    }

    pub(crate) fn state(&self, key: &str) -> Option<Versioned> {
        ready(self.store.state_get(&endpoint(), key))
    }

    pub(crate) fn call(&self, id: &str) -> StoredCall {
        let key = call::key(id);
        let stored = ready(self.store.state_get(&endpoint(), &key));
        let record = stored.as_ref().map(|stored| Record::decode(&stored.value).expect("the machine wrote it"));
        let version = stored.map(|stored| stored.version).unwrap_or_default();
        StoredCall { key, record, version, retention: Duration::from_secs(3_600) }
    }

    pub(crate) fn outcome(&self, event: &str) -> Option<Outcome> {
        self.check(None, None, &event.into()).outcome.map(|stored| stored.outcome)
    }

    pub(crate) fn events(&self) -> Vec<OutcomeWrite> {
        let listing = ready(self.store.events(&Default::default(), &Default::default()));
        listing.items.into_iter().map(|row| row.outcome).collect()
    }

    pub(crate) fn is_resolved(&self, event: &str) -> bool {
        self.outcome(event).is_some_and(Outcome::is_final)
    }

    pub(crate) fn ledger(&self) -> (String, Version) {
        let stored = ready(self.store.state_get(&endpoint(), LEDGER));
        stored.map(|stored| (String::from_utf8_lossy(&stored.value).into_owned(), stored.version)).unwrap_or_default()
    }

    pub(crate) fn published(&self) -> u64 {
        ready(self.store.outbox_size()).iter().map(|(_, size)| size.waiting).sum()
    }

    /// Covers what can influence a later step, and so leaves out the history and the store's row numbers.
    pub(crate) fn fingerprint(&self, leases: bool) -> u64 {
        let answers = self.ids.iter().map(|id| (id, self.check(Some(id), None, &id.as_str().into())));
        let answers: Vec<_> = answers.filter(|(_, answer)| *answer != Answer::default()).collect();
        let lease = |id| {
            let probe = MemoryStore::clone(&self.store);
            let owners =
                ["first", "second"].map(|host| ready(probe.renew(&endpoint(), id, &host.into(), Duration::ZERO)));
            (owners, ready(probe.acquire(&endpoint(), id, &self.host(), Duration::ZERO)))
        };
        let leases: Vec<_> = self.ids.iter().filter(|_| leases).map(lease).collect();
        let state = (
            &self.broker,
            answers,
            leases,
            self.ledger().0,
            &self.actions,
            &self.late,
            (&self.overlapping, &self.reopened),
            self.ids.iter().filter_map(|id| self.call(id.as_str()).record).collect::<Vec<_>>(),
            &self.budget,
            self.failed_handoffs,
        );
        let mut hasher = DefaultHasher::new();
        format!("{state:?}").hash(&mut hasher);
        hasher.finish()
    }

    /// Returns whether a committer would continue with the next effect.
    pub(crate) fn write(&mut self, write: &StoreWrite) -> bool {
        let outcome = |world: &Self| world.outcome(write.outcome.as_ref()?.event_id.as_str());
        let before = outcome(self);
        match self.store_mut().write(&endpoint(), write.clone()).now_or_never().expect("the memory store never waits") {
            Ok(_) => {}
            Err(Error::StateConflict | Error::EventChanged | Error::LeaseLost) => return false,
            Err(error) => panic!("{error}{}", self.schedule),
        }
        if let Some(line) =
            write.history.as_ref().filter(|line| line.outcome.is_some() && outcome(self) == line.outcome)
        {
            // Each handoff in these scopes has a deadline, except on NimBus's topology.
            if line.retry_at.is_some() || line.outcome == Some(Outcome::Handoff) && !self.nimbus {
                self.awaits_control_message.insert(line.event_id.to_string());
            } else {
                self.awaits_control_message.remove(line.event_id.as_str());
            }
        }
        self.failed_handoffs += usize::from(
            before == Some(Outcome::Handoff) && matches!(outcome(self), Some(Outcome::Failed | Outcome::DeadLettered)),
        );
        if let Some(action) =
            self.actions.iter_mut().find(|it| write.action.as_ref().is_some_and(|end| end.id == it.id))
        {
            action.state = ActionState::Applied { text: String::new(), at: NOW };
        }
        write.decision.as_ref().is_none_or(|own| {
            self.check(Some(&own.message_id), None, &"".into()).decision.is_none_or(|first| first == *own)
        })
    }

    /// Applies effects for the first message of `origin`. Returns false if the store rejected one.
    pub(crate) fn apply(&mut self, effects: &[Effect], origin: Origin) -> bool {
        for effect in effects {
            let broker = &mut self.broker;
            match effect {
                Effect::Store(write) => {
                    if !self.write(write) {
                        return false;
                    }
                }
                Effect::Enqueue(message) => broker.enqueue((**message).clone()),
                // Cancellation is best effort on a remote broker.
                Effect::CancelScheduled(id) => {
                    broker.scheduled.retain(|queued| !self.atomic || queued.message.message_id.as_ref() != Some(id));
                }
                Effect::SetState(state) => {
                    broker.is_foreign = false;
                    broker.state = SessionState::from_bytes(state.to_bytes().as_deref()).expect("it was just encoded");
                }
                Effect::Park { .. } if origin == Origin::Parked => {}
                Effect::Park { sequence, copy } => {
                    let parked = if self.atomic { broker.queue[0].clone() } else { broker.number((**copy).clone()) };
                    broker.parked.push((*sequence, Queued { deliveries: 0, ..parked }));
                    broker.parked.sort_by_key(|(number, _)| *number);
                }
                Effect::Complete | Effect::DeadLetter { .. } => match origin {
                    Origin::Main => drop(broker.queue.remove(0)),
                    Origin::Parked => drop(broker.parked.remove(0)),
                },
            }
        }
        true
    }
}
