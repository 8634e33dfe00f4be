//! Breadth-first search over all schedules, and the invariants that it checks.

use std::{
    collections::{BTreeSet, HashSet, VecDeque},
    time::Duration,
};

use sprag_core::{
    action::{Action, ActionKind, ActionState},
    call::{Progress, Ticket},
    effect::{Effect, OutcomeWrite},
    machine::{Answer, Arrival, DUPLICATE, PassRule, Rules, mark_next_try_request},
    message::{Message, MessageType, Origin, Value, property},
    outcome::Outcome,
    retry::{Jitter, RetryPolicy, Schedule, Strategy},
    seal::Seal,
    session_state::Block,
};

use crate::world::{Incident, SHARED_ID, World, endpoint};

/// Far more than any scope reaches, so that an endless search fails before it exhausts memory.
pub(crate) const MAX_WORLDS: usize = 200_000;

pub(crate) struct Scope {
    /// One letter per message, which is its id. First occurrences are in alphabetical order. A capital letter is a
    /// copy of the small letter's message with its own event id.
    pub(crate) messages: &'static str,
    pub(crate) incidents: &'static [Incident],
    pub(crate) sessions: bool,
    pub(crate) leases: bool,
    pub(crate) inbox: bool,
    /// Each message is a call, and one with an earlier letter is its caller's repeat.
    pub(crate) calls: bool,
    /// On NimBus's topology, a letter is an event id, and all messages have one message id.
    pub(crate) nimbus: bool,
}

impl Scope {
    pub(crate) fn new(messages: &'static str, incidents: &'static [Incident]) -> Self {
        Self { messages, incidents, sessions: true, leases: false, inbox: true, calls: false, nimbus: false }
    }

    pub(crate) fn explore(&self) {
        for atomic in [true, false] {
            let mut start = World::new(atomic, self.inbox, self.incidents);
            start.nimbus = self.nimbus;
            for (nonce, id) in self.messages.chars().map(String::from).enumerate() {
                let mut message = self.message(&id.to_lowercase());
                if self.nimbus {
                    message.message_id = Some(SHARED_ID.into());
                }
                if self.nimbus || id != id.to_lowercase() {
                    message.set_property(property::EVENT_ID, Value::string(id.as_str()));
                    start.ids.insert(id.as_str().into());
                }
                if self.calls {
                    Ticket::attach(&mut message, &id.as_str().into(), &nonce.to_string());
                }
                start.broker.enqueue(message);
            }
            let mut search = Search {
                scope: self,
                rules: self.rules(),
                former_blockers: vec![],
                seen: HashSet::new(),
                open: VecDeque::new(),
            };
            search.visit(start);
            let mut used_whole_budget = false;
            while let Some(world) = search.open.pop_front() {
                used_whole_budget |= world.budget.is_empty();
                search.expand(&world);
            }
            println!("atomic: {atomic}, {} worlds", search.seen.len());
            assert!(used_whole_budget, "no schedule contains all incidents");
        }
    }

    pub(crate) fn events(&self) -> BTreeSet<String> {
        self.messages.to_lowercase().chars().map(String::from).collect()
    }

    fn message(&self, id: &str) -> Message {
        let mut message = Message {
            message_id: Some(id.into()),
            session_id: self.sessions.then(|| "s".into()),
            ..Message::default()
        };
        message.set_property(property::EVENT_TYPE_ID, Value::string("T"));
        message
    }

    pub(crate) fn rules(&self) -> Rules {
        let base = Duration::from_millis(1);
        let schedule = Schedule { strategy: Strategy::Fixed, base, max: None, attempts: 2, jitter: Jitter::None };
        Rules {
            endpoint: endpoint(),
            sessions: self.sessions,
            inbox: self.inbox,
            pass_rule: if self.nimbus { PassRule::Everything } else { PassRule::Nothing },
            retry: Some(RetryPolicy { schedule, on: vec![], rules: vec![] }),
            backoff: Duration::from_secs(1),
            max_deliveries: 10,
            host_ended_limit: 3,
            keep_bodies: false,
            seal: Seal::new(b"k"),
        }
    }
}

pub(crate) struct Search<'a> {
    pub(crate) scope: &'a Scope,
    pub(crate) rules: Rules,
    /// Those of the current claim.
    pub(crate) former_blockers: Vec<Block>,
    seen: HashSet<u64>,
    open: VecDeque<World>,
}

impl Search<'_> {
    pub(crate) fn visit(&mut self, world: World) {
        self.check_effects(&world);
        if self.seen.insert(world.fingerprint(self.scope.leases)) {
            assert!(self.seen.len() < MAX_WORLDS, "the scope is too large{}", world.schedule);
            self.open.push_back(world);
        }
    }

    fn expand(&mut self, world: &World) {
        // Without sessions, deliveries are processed in any order.
        let deliverable = world.broker.queue.len().min(if self.scope.sessions { 1 } else { usize::MAX });
        for index in 0..deliverable {
            let mut next = world.clone();
            next.broker.queue[..=index].rotate_right(1);
            self.deliver(next);
        }
        if !world.broker.scheduled.is_empty() {
            let mut next = world.clone();
            next.note("a scheduled message is due");
            next.broker.queue.push(next.broker.scheduled.remove(0));
            self.visit(next);
        }
        if !world.broker.uncompleted.is_empty() {
            let mut next = world.clone();
            next.note("uncompleted messages are redelivered");
            next.broker.queue.splice(..0, next.broker.uncompleted.drain(..));
            self.visit(next);
        }
        if let Some(commit) = &world.late {
            let mut next = world.clone();
            next.note("the frozen host commits");
            next.late = None;
            let needs_no_lock = |effect: &&Effect| matches!(effect, Effect::Store(_) | Effect::Enqueue(_));
            next.apply(&commit.effects[..commit.effects.iter().take_while(needs_no_lock).count()], Origin::Main);
            self.visit(next);
        }
        if let Some((queued, commit)) = &world.overlapping {
            let mut next = world.clone();
            next.note("the overlapping run commits");
            next.overlapping = None;
            // If the store refuses the commit, the message is decided again.
            next.broker.queue.insert(0, queued.clone());
            self.commit_overlapping(next, commit);
        }
        self.reset(world);
        let has_open_action = world.actions.iter().any(|action| action.state == ActionState::Open);
        if !has_open_action {
            self.operate(world);
        }
        if deliverable == 0 && world.broker.scheduled.is_empty() && world.overlapping.is_none() {
            if world.broker.has_drain_request {
                return self.request_drain(world.clone());
            }
            // A resubmission waits behind another event's block (P13), which `finish` then removes.
            let is_parked = |action: &Action| {
                let id = Value::Long(action.id.0);
                world.broker.parked.iter().any(|(_, parked)| parked.message.property(property::ACTION_ID) == Some(&id))
            };
            let mut open = world.actions.iter().filter(|action| action.state == ActionState::Open);
            assert!(open.all(is_parked), "an action never ends{}", world.schedule);
            self.finish(world);
        }
    }

    /// The actions that the budget allows, at any moment.
    fn operate(&mut self, world: &World) {
        let choices: [(_, _, &[Outcome]); 5] = [
            (Incident::Skip, ActionKind::Skip, &[Outcome::Failed, Outcome::Handoff, Outcome::Deferred]),
            (Incident::SkipSession, ActionKind::SkipSession, &[Outcome::Failed, Outcome::Handoff]),
            (Incident::Resubmit, ActionKind::Resubmit, &[Outcome::Failed, Outcome::DeadLettered]),
            (Incident::SettleHandoff, ActionKind::HandoffComplete, &[Outcome::Handoff]),
            (Incident::SettleHandoff, ActionKind::HandoffFail, &[Outcome::Handoff]),
        ];
        for event in self.scope.events() {
            let Some(outcome) = world.outcome(&event) else { continue };
            for (incident, kind, _) in choices.iter().filter(|(.., outcomes)| outcomes.contains(&outcome)) {
                if let Some(next) = world.with(*incident) {
                    self.act(next, *kind, &event);
                }
            }
            let is_waiting =
                outcome == Outcome::Deferred && world.broker.state.is_backing_off_for(&event.as_str().into());
            if let Some(mut next) = world.with(Incident::EndBackoff).filter(|_| is_waiting) {
                let mut control = self.scope.message("action");
                mark_next_try_request(&mut control);
                next.request(ActionKind::Resubmit, Some(&event), control, &self.rules.seal);
                self.visit(next);
            }
        }
    }

    /// The broker is idle: an operator skips what has failed, after which nothing may remain.
    fn finish(&mut self, world: &World) {
        let (events, schedule) = (self.scope.events(), &world.schedule);
        let blocker = world.broker.state.block.as_ref().map(|block| block.event_id.to_string());
        let has_failed = |event: &&String| matches!(world.outcome(event), Some(Outcome::Failed | Outcome::Handoff));
        // On NimBus's topology, a resubmission can fail under another event's block.
        let may_lack_block = self.scope.nimbus || self.scope.incidents.contains(&Incident::Reset);
        let has_no_block = |event: &&String| !self.scope.sessions || may_lack_block && world.reopened.contains(*event);
        if let Some(event) = blocker.as_ref().or_else(|| events.iter().filter(has_no_block).find(has_failed)) {
            assert!(
                !world.awaits_control_message.contains(event),
                "the retry or deadline of {event} is lost{schedule}"
            );
            assert!(world.actions.len() < 6, "skipping {event} has no effect{schedule}");
            return self.act(world.clone(), ActionKind::Skip, event);
        }
        assert!(events.iter().all(|event| world.is_resolved(event)), "an event is lost{schedule}");
        assert!(world.broker.parked.is_empty(), "a message stays parked{schedule}");
        assert_eq!(world.broker.state.to_bytes(), None, "an idle session keeps state{schedule}");
    }

    fn act(&mut self, mut world: World, kind: ActionKind, event: &str) {
        let event = Some(event).filter(|_| kind != ActionKind::SkipSession);
        let mut control = self.scope.message("action");
        // A resubmission is a copy of the event's kept message.
        let record = event.and_then(|event| world.call(event).record).filter(|_| kind == ActionKind::Resubmit);
        if let Some(record) = record {
            Ticket::attach(&mut control, &record.event_id.as_str().into(), &record.nonce);
        }
        world.request(kind, event, control, &self.rules.seal);
        self.visit(world);
    }

    pub(crate) fn check_run(&self, world: &World, arrival: &Arrival, answer: &Answer) {
        let (event, schedule) = (arrival.event_id.as_str(), &world.schedule);
        assert!(arrival.kind != MessageType::Resubmission || arrival.follows == 0, "an empty request runs{schedule}");
        assert!(!answer.own_recorded && !answer.source_recorded, "a recorded message runs{schedule}");
        assert!(self.scope.events().contains(event), "a copy runs as a second event{schedule}");
        let is_reopened = world.reopened.contains(event) && arrival.kind != MessageType::Event;
        // There, the final id may be another event's.
        let is_final = if self.scope.nimbus { world.is_resolved(event) } else { answer.is_final };
        assert!(!is_final || is_reopened, "a message with a final outcome runs{schedule}");
        for earlier in self.scope.events().iter().filter(|other| self.scope.sessions && other.as_str() < event) {
            assert!(
                world.is_resolved(earlier) || world.reopened.contains(earlier),
                "{event} overtakes {earlier}{schedule}"
            );
        }
    }

    fn check_effects(&self, world: &World) {
        let ((ledger, _), schedule) = (world.ledger(), &world.schedule);
        assert_eq!(world.published(), ledger.len() as u64, "a unit of work is applied in part{schedule}");
        // A resubmitted dead letter runs after its successors.
        let in_order = ledger.chars().filter(|event| !world.reopened.contains(&event.to_string()));
        assert!(!self.scope.sessions || in_order.is_sorted(), "effects are out of order: {ledger}{schedule}");
        // A handoff commits its effects, and the handler runs again if the external job fails.
        let repeats = ledger.len() - ledger.chars().collect::<BTreeSet<_>>().len();
        assert!(repeats <= world.failed_handoffs, "effects are applied twice: {ledger}{schedule}");
        for event in self.scope.events().iter().filter(|event| world.outcome(event) == Some(Outcome::Completed)) {
            assert!(ledger.contains(event), "{event} completed without its effects{schedule}");
        }
        if self.scope.sessions && !self.scope.incidents.contains(&Incident::DeadLetter) {
            let is_passed =
                |event: &OutcomeWrite| matches!(event.outcome, Outcome::DeadLettered | Outcome::Unsupported);
            assert!(!world.events().iter().any(is_passed), "an event is passed without a decision{schedule}");
        }
        if self.scope.nimbus {
            let is_dropped = |event: &OutcomeWrite| event.reason.as_deref() == Some(DUPLICATE);
            assert!(!world.events().iter().any(is_dropped), "an event is taken for another's copy{schedule}");
        }
        if self.scope.calls {
            self.scope.events().iter().for_each(|event| check_answer(world, event));
        }
    }
}

/// The call's record alone says what has become of the event and its effects.
fn check_answer(world: &World, event: &str) {
    let schedule = &world.schedule;
    let progress = world.call(event).record.map(|record| record.progress);
    let outcome = world.outcome(event);
    let agrees = match &progress {
        None => outcome.is_none(),
        Some(Progress::Waiting(_)) => !world.is_resolved(event),
        Some(Progress::Completed) => outcome == Some(Outcome::Completed),
        Some(Progress::Failed { outcome: answered, .. }) => outcome == Some(*answered),
    };
    assert!(agrees, "{event} is {outcome:?}, but its caller is told {progress:?}{schedule}");
    let has_effects = world.ledger().0.contains(event);
    assert_eq!(has_effects, progress == Some(Progress::Completed), "{event} has the wrong answer{schedule}");
}
