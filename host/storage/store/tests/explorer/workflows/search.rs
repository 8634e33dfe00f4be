//! The search over a workflow's schedules, and its invariants.

use std::{
    collections::{BTreeSet, HashSet, VecDeque},
    time::Duration,
};

use sprag_core::{
    action::{ActionKind, ActionState},
    effect::{Commit, Effect},
    ids::Digest,
    machine::{self, Arrival, Claim, Concluded, Ended, Known, Lease, Next, Rules},
    message::{Message, Origin},
    session_state::SessionState,
    workflow::{
        CANCEL_TYPE, Entry, Phase, Resolution, Workflow,
        control::{RejectedSignal, unmarked_message},
    },
};
use sprag_store::Records as _;

use super::{
    state::{Outside, State, WORKFLOW},
    turns,
};
use crate::{
    search::{MAX_WORLDS, Scope},
    world::{Incident, NOW, World, endpoint, ready},
};

struct Search {
    /// The types of the messages that follow the start.
    messages: &'static [&'static str],
    rules: Rules,
    seen: HashSet<String>,
    open: VecDeque<State>,
}

pub(super) fn explore(messages: &'static [&'static str], incidents: &'static [Incident]) {
    let rules = Rules { retry: None, ..Scope::new("", incidents).rules() };
    let mut search = Search { messages, rules, seen: HashSet::new(), open: VecDeque::new() };
    let mut world = World::new(true, true, incidents);
    world.broker.enqueue(message("start", WORKFLOW));
    search.visit(State { world, outside: Outside { now: NOW, ..Outside::default() } });
    let mut used_whole_budget = false;
    while let Some(state) = search.open.pop_front() {
        used_whole_budget |= state.world.budget.is_empty();
        search.expand(&state);
    }
    println!("{} worlds", search.seen.len());
    assert!(used_whole_budget, "no schedule contains all incidents");
}

fn message(id: &str, event_type: &str) -> Message {
    unmarked_message(id.into(), &"s".into(), if event_type == "Cancel" { CANCEL_TYPE } else { event_type }, None)
}

impl Search {
    fn visit(&mut self, state: State) {
        let State { world, outside } = &state;
        let names = BTreeSet::from_iter(outside.requests.iter().map(|(name, _)| name));
        let keys = BTreeSet::from_iter(outside.requests.iter().map(|(_, key)| key));
        assert_eq!(names.len(), outside.requests.len(), "a step has two keys{}", world.schedule);
        assert_eq!(keys.len(), outside.requests.len(), "two steps share a key{}", world.schedule);
        let broker = &world.broker;
        let queued = broker.queue.iter().chain(broker.parked.iter().map(|(_, parked)| parked));
        let ids = Vec::from_iter(queued.map(|queued| &queued.message.message_id));
        let fingerprint = format!("{:?}", (ids, &broker.state, &world.budget, outside, state.stored().workflow));
        if self.seen.insert(fingerprint) {
            assert!(self.seen.len() < MAX_WORLDS, "the scope is too large{}", world.schedule);
            self.open.push_back(state);
        }
    }

    fn expand(&mut self, state: &State) {
        let State { world, outside } = state;
        let with = |incident| Some(State { world: world.with(incident)?, outside: outside.clone() });
        let running = state.stored().workflow.filter(Workflow::is_running);
        if !world.broker.queue.is_empty() {
            let mut next = state.clone();
            next.world.broker.queue[0].deliveries += 1;
            self.handle(next, &world.broker.state, false, Origin::Main);
        }
        let has_unsent = outside.sent.len() < self.messages.len();
        if has_unsent {
            self.send(state.clone(), !outside.upstream.is_empty());
            with(Incident::LateInput).into_iter().for_each(|next| self.send(next, true));
        }
        if !outside.upstream.is_empty() {
            let mut next = state.clone();
            next.world.note("upstream input arrives");
            next.outside.upstream.drain(..).for_each(|message| next.world.broker.enqueue(message));
            self.visit(next);
        }
        // Upstream input arrives within the bound: here, before the timer looks a second time.
        let may_pass = outside.upstream.is_empty() || outside.now == NOW;
        let wake = running.as_ref().and_then(|it| it.wake.as_ref()).filter(|_| !world.broker.scheduled.is_empty());
        if let Some(wake) = wake.filter(|_| may_pass) {
            let mut next = state.clone();
            next.world.note("the wake is due");
            next.outside.now = outside.now.max(wake.at).after(Duration::from_millis(1));
            next.world.broker.queue.append(&mut next.world.broker.scheduled);
            self.visit(next);
        }
        if let Some(mut next) = with(Incident::Deploy).filter(|_| running.is_some()) {
            next.outside.is_deployed = true;
            self.visit(next);
        }
        let is_idle = world.broker.queue.is_empty() && !has_unsent && outside.upstream.is_empty() && wake.is_none();
        let has_open_action = world.actions.iter().any(|action| action.state == ActionState::Open);
        match running.filter(|workflow| workflow.failure.is_some() && !has_open_action) {
            Some(workflow) if is_idle => self.resubmit(state.clone(), &workflow),
            Some(workflow) => with(Incident::Resubmit).into_iter().for_each(|next| self.resubmit(next, &workflow)),
            None if is_idle => self.check_end(state),
            None => {}
        }
    }

    fn send(&mut self, mut state: State, is_late: bool) {
        let index = state.outside.sent.len();
        state.world.note(format_args!("send {}", self.messages[index]));
        state.outside.sent.insert(index.to_string(), state.outside.now);
        let message = message(&index.to_string(), self.messages[index]);
        if is_late {
            state.outside.upstream.push(message);
        } else {
            state.world.broker.enqueue(message);
        }
        self.visit(state);
    }

    fn resubmit(&mut self, mut state: State, workflow: &Workflow) {
        assert!(state.world.actions.len() < 3, "the workflow stays failed{}", state.world.schedule);
        let wake = workflow.copy_of_wake(&"q".into()).expect("a failed wake stays valid").message;
        let event = wake.message_id.clone().expect("a wake has an id");
        state.world.request(ActionKind::Resubmit, Some(event.as_str()), wake, &self.rules.seal);
        self.visit(state);
    }

    fn handle(&mut self, mut state: State, session: &SessionState, state_changed: bool, origin: Origin) {
        if origin == Origin::Parked && state.world.broker.parked.is_empty() {
            return self.handle(state, &machine::after_drain(session), true, Origin::Main);
        }
        assert!(state.world.schedule.len() < 4_000, "processing does not terminate{}", state.world.schedule);
        let arrival = state.world.receive(origin, &self.rules.seal);
        state.world.note(format_args!("receive {:?} {} from {origin:?}", arrival.kind, arrival.event_type));
        let answer = state.world.check(arrival.message_id.as_ref(), arrival.stands_for.as_ref(), &arrival.event_id);
        let action = state.world.actions.iter().find(|action| Some(action.id) == arrival.action).cloned();
        let workflow = machine::workflow_slot(&arrival, session).map(|_| state.stored());
        let known = Known {
            now: state.outside.now,
            state: session,
            state_changed,
            answer: &answer,
            action: action.as_ref(),
            call: None,
            workflow: workflow.as_ref(),
            claim: Claim::Handler,
            host_ended: 0,
            lease: Lease::Off,
            too_large: None,
            former_blockers: &[],
        };
        match machine::decide(&self.rules, &arrival, &known) {
            Next::Commit(commit) => self.commit(state, &arrival, &known, commit),
            Next::Drain => self.handle(state, session, state_changed, Origin::Parked),
            Next::Run { attempt } => self.run(state, &arrival, &known, attempt),
            Next::PutBack => panic!("a message waits although its handler is loaded{}", state.world.schedule),
        }
    }

    fn run(&mut self, state: State, arrival: &Arrival, known: &Known<'_>, attempt: u32) {
        for (state, end, unit) in turns::take(state, arrival, &self.rules.seal) {
            if let Some(world) = state.world.with(Incident::Crash) {
                self.visit(State { world, outside: state.outside.clone() });
            }
            let handler = &"h".into();
            let ended = Ended {
                end,
                unit,
                reply: None,
                attempt,
                handler,
                digest: Digest([0; 32]),
                started_at: NOW,
                took: Duration::ZERO,
                random: 0.5,
                must_park: false,
                is_outage: false,
                is_in_doubt: false,
            };
            let Concluded::Commit(commit) = machine::conclude(&self.rules, arrival, known, ended) else {
                panic!("a turn is transient{}", state.world.schedule)
            };
            self.commit(state, arrival, known, commit);
        }
    }

    fn commit(&mut self, mut state: State, arrival: &Arrival, known: &Known<'_>, mut commit: Commit) {
        let world = &mut state.world;
        if let Some(Effect::Store(write)) = commit.effects.first_mut() {
            write.unit.outgoing.drain(..).for_each(|outgoing| world.broker.enqueue(outgoing.message));
        }
        assert!(world.apply(&commit.effects, arrival.origin), "the store rejected a commit{}", world.schedule);
        ready(world.store_mut().decision_done(&endpoint(), arrival.message_id.as_ref().expect("each has an id")));
        if commit.effects.iter().any(|effect| matches!(effect, Effect::DeadLetter { .. })) {
            let signal =
                RejectedSignal::of(&arrival.message).map_or(arrival.event_id.clone(), |signal| signal.event_id);
            state.outside.dead_letters.push(signal.to_string());
            state.outside.dead_letters.sort();
        }
        let (session, state_changed) = machine::after_commit(known, arrival, &commit);
        match arrival.origin {
            Origin::Main => self.visit(state),
            Origin::Parked if session.block.is_none() => self.handle(state, &session, state_changed, Origin::Parked),
            Origin::Parked => self.handle(state, &session, state_changed, Origin::Main),
        }
    }

    fn check_end(&self, state: &State) {
        let State { world: world @ World { schedule, .. }, outside } = state;
        let workflow = state.stored().workflow.expect("it has started");
        assert!(!workflow.is_running() && world.broker.parked.is_empty(), "the session is stuck{schedule}");
        let mut signals = Vec::new();
        for (_, entry) in state.journal(&workflow) {
            match entry {
                Entry::Finished { resolution: Resolution::Received(signal), .. } => {
                    signals.push(signal.event_id.to_string())
                }
                Entry::Finished { resolution: Resolution::Elapsed, at, .. } => {
                    let in_time = outside.sent.values().filter(|sent| **sent <= at).count();
                    assert_eq!(signals.len(), in_time, "a message loses to a later timeout{schedule}");
                }
                _ => {}
            }
        }
        signals.extend(outside.dead_letters.clone());
        let sent = (0..self.messages.len()).filter(|index| self.messages[*index] != "Cancel");
        assert_eq!(
            signals,
            Vec::from_iter(sent.map(|index| index.to_string())),
            "received, then dead-lettered{schedule}"
        );
        let allowed: &[&str] = match workflow.phase {
            Phase::Cancelled(_) => &["step release;"],
            _ => &["", "step charge;", "step screen;step charge;"],
        };
        let (ledger, _) = world.ledger();
        assert!(allowed.contains(&ledger.as_str()), "{:?} after {ledger:?}{schedule}", workflow.phase);
    }
}
