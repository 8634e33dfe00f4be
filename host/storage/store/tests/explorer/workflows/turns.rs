//! A model of the worker's part in a turn: every way in which one can end.

use std::collections::BTreeMap;

use bytes::Bytes;
use sprag_core::{
    ids::EventType,
    machine::Arrival,
    message::{Message, MessageType},
    outcome::Failure,
    run::{End, StateWrite, TurnReport, UnitOfWork},
    seal::Seal,
    workflow::{
        Action, Blob, CANCEL_TYPE, Document, Entry, Event, History, InputBacklog, OperationId, PinnedVersion,
        ReplayCheck, Replayed, Start, StepTicket, StoredMessage, Trial, Trigger, TryResult, Turn, TurnContext, TurnRun,
        Workflow, control::Control,
    },
};

use super::{
    cart::{Cart, SIGNALS},
    state::{State, WORKFLOW},
};
use crate::world::{Incident, LEDGER};

type Results = Vec<(State, End, UnitOfWork)>;

pub(super) fn take(state: State, arrival: &Arrival, seal: &Seal) -> Results {
    let stored = state.stored();
    let now = state.outside.now;
    let message = StoredMessage {
        event_type: arrival.event_type.clone(),
        event_id: arrival.event_id.clone(),
        message_id: None,
        enqueued_at: now,
        header: Blob::default(),
        body: Blob::default(),
    };
    let durable_at = state.outside.sent.get(arrival.event_id.as_str()).copied().unwrap_or(now);
    let driver = Driver { state, seal: seal.clone(), cart: None, unit: UnitOfWork::default() };
    let Some(mut turn) = Turn::resume(&stored, now) else {
        assert_eq!(arrival.event_type.as_str(), WORKFLOW);
        let start = Start {
            session: "s".into(),
            message,
            seed: "seed",
            payload_digest: None,
            is_repeated: false,
            version: version(false),
            caller: None,
            hops: 0,
            correlation_id: None,
            limit_key: None,
        };
        let turn = Turn::start(&stored, start, now).expect("none is running");
        return driver.run(TurnRun::new(turn, Trigger::Start, arrival.event_id.clone()));
    };
    let discard = End::Discard { reason: "outdated".into() };
    let dead_letter = End::DeadLetter { reason: "not-received".into(), text: String::new() };
    let is_running = turn.workflow().is_running();
    match Control::of(&arrival.message) {
        Some(Control::Wake { .. }) if turn.workflow().is_woken_by(arrival.event_id.as_str()) => {
            let is_resubmitted = arrival.kind == MessageType::Resubmission;
            let trigger = if is_resubmitted { Trigger::Resubmission(None) } else { Trigger::Wake };
            driver.run(TurnRun::new(turn, trigger, arrival.event_id.clone()))
        }
        Some(Control::Rejected(_)) => driver.end(dead_letter),
        Some(_) => driver.end(discard),
        None if arrival.event_type.as_str() == CANCEL_TYPE => {
            if is_running && turn.cancel("no", durable_at) {
                driver.commit(turn)
            } else {
                driver.end(discard)
            }
        }
        None if is_running => {
            turn.keep_signal(message, durable_at, BTreeMap::new()).expect("the mailbox has room");
            driver.commit(turn)
        }
        None => driver.end(dead_letter),
    }
}

fn version(screens: bool) -> PinnedVersion {
    let receives = SIGNALS.map(Into::into).to_vec();
    PinnedVersion { handler: "h".into(), digest: screens.to_string(), receives, unfit: None }
}

#[derive(Clone)]
struct Driver {
    state: State,
    seal: Seal,
    cart: Option<Cart>,
    unit: UnitOfWork,
}

impl Driver {
    fn end(self, end: End) -> Results {
        vec![(self.state, end, self.unit)]
    }

    fn commit(mut self, turn: Turn) -> Results {
        turn.finish(&mut self.unit);
        self.end(End::Done)
    }

    fn run(mut self, mut run: TurnRun) -> Results {
        loop {
            let action = run.next_action(&self);
            let workflow = run.turn().workflow();
            let event = match action {
                Action::Replay => {
                    let replayed =
                        self.replay(workflow, self.state.outside.is_deployed).or_else(|| self.replay(workflow, false));
                    Event::Replayed(Box::new(replayed.expect("its own version fits")))
                }
                Action::Resume { resolution, .. } => {
                    let response =
                        self.cart.as_mut().expect("only a live instance is resumed").respond(Some(&resolution));
                    self.cart.take_if(|_| response.is_err());
                    Event::Responded(response)
                }
                Action::TryStep(ticket) => return self.try_step(&run, &ticket),
                Action::ReadSignal(slot) => {
                    Event::SignalRead(slot.clone(), self.state.data(&workflow.signal_key(&slot)))
                }
                Action::CheckInput { .. } => Event::InputChecked(self.backlog()),
                Action::Trial { workflow, replacement: None } => {
                    let fits =
                        [false, true].into_iter().any(|screens| self.clone().replay(&workflow, screens).is_some());
                    assert!(!fits, "only a cancellation leads to the cart's compensation");
                    Event::TrialEnded(Trial::Differs)
                }
                Action::Commit => return self.commit(run.into_turn().0),
                Action::Fail(error, details) => {
                    assert!(self.unit.writes.is_empty(), "a step's result is lost{}", self.state.world.schedule);
                    self.unit.workflow = Some(Box::new(TurnReport { failure: Some(details), ..TurnReport::default() }));
                    return self.end(error.end);
                }
                other => panic!("a function without calls or joins needs no {other:?}"),
            };
            run.handle(event, &self);
        }
    }

    fn backlog(&self) -> InputBacklog {
        let broker = &self.state.world.broker;
        if !self.state.outside.upstream.is_empty() {
            InputBacklog::Upstream
        } else if broker.queue.len() + broker.parked.len() > 1 {
            InputBacklog::Queued
        } else {
            InputBacklog::None
        }
    }

    /// `None` if that version does not fit.
    fn replay(&mut self, workflow: &Workflow, screens: bool) -> Option<Replayed> {
        let mut cart = Cart::new(screens);
        let mut check = ReplayCheck::default();
        let mut replayed = Replayed { version: version(cart.screens), history: History::default(), unrecorded: None };
        for (position, entry) in self.state.journal(workflow) {
            check.entry(&entry).ok()?;
            replayed.history.note_entry(position, &entry);
            let response = match &entry {
                Entry::Started { .. } => cart.respond(None),
                Entry::Finished { resolution, .. } => cart.respond(Some(resolution)),
                Entry::Opened { .. } | Entry::Abandoned { .. } | Entry::Cancelled { .. } => continue,
            };
            if workflow.journal.is_behind && position == workflow.journal.entries {
                replayed.unrecorded = Some(response);
            } else {
                let commands = response.ok()?;
                replayed.history.note_commands(&commands);
                check.respond(commands);
            }
        }
        check.finish().ok()?;
        self.cart = Some(cart);
        Some(replayed)
    }

    fn try_step(mut self, run: &TurnRun, ticket: &StepTicket) -> Results {
        self.state.world.note(format_args!("try {}", ticket.name));
        self.state.outside.requests.insert((ticket.name.clone(), ticket.key.clone()));
        let mut tries = Vec::new();
        for (incident, result) in [
            (Incident::Failure, TryResult::Failed(Failure::new("declined", "no funds").into())),
            (Incident::Transient, TryResult::Error { text: "503".into(), retry_after: None }),
        ] {
            if let Some(world) = self.state.world.with(incident) {
                let mut other = self.clone();
                other.state.world = world;
                tries.push((other, result));
            }
        }
        let ledger = format!("{}{};", self.state.world.ledger().0, ticket.name);
        self.unit.writes.push(StateWrite { key: LEDGER.into(), value: Some(ledger.into()), ttl: None });
        tries.push((self, TryResult::Returned(None)));
        let now = run.turn().now();
        let mut results = Vec::new();
        for (driver, result) in tries {
            let mut run = run.clone();
            run.handle(Event::Tried { ticket: ticket.clone(), began: now, ended: now, result }, &driver);
            results.extend(driver.run(run));
        }
        results
    }
}

impl TurnContext for Driver {
    fn seal(&self) -> &Seal {
        &self.seal
    }

    fn can_continue(&self) -> bool {
        self.cart.is_some()
    }

    fn may_save(&self) -> bool {
        false
    }

    fn may_run_ahead(&self) -> bool {
        false
    }

    fn may_overlap(&self) -> bool {
        false
    }

    fn ready_result(&self) -> Option<OperationId> {
        None
    }

    fn has_started(&self, _: &EventType) -> bool {
        false
    }

    fn decode(&self, _: &StoredMessage) -> Result<Message, Failure> {
        Ok(Message::default())
    }

    fn payload(&self, stored: &StoredMessage) -> Result<Bytes, Failure> {
        Ok(stored.body.0.clone())
    }

    fn with_payload(&self, stored: &StoredMessage, payload: Document, _: &Control) -> Result<StoredMessage, Failure> {
        Ok(StoredMessage { body: payload.body, ..stored.clone() })
    }
}
