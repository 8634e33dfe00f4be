//! A model of the worker's loop: every way in which one delivery, with the drain before it, can end.

use std::time::Duration;

use sprag_core::{
    effect::{Commit, Effect, StoreWrite},
    ids::Digest,
    machine::{self, Arrival, Claim, Concluded, Ended, Known, Lease, Next},
    message::{Message, MessageType, Origin},
    outcome::Outcome,
    run::{End, Outgoing, StateRead, StateWrite, UnitOfWork},
    session_state::SessionState,
    time::Timestamp,
};
use sprag_store::{
    Records as _,
    lease::{Leased, Leases as _},
};

use crate::{
    search::Search,
    world::{Incident, LEDGER, NOW, World, endpoint, ready},
};

impl Search<'_> {
    pub(crate) fn deliver(&mut self, mut world: World) {
        world.broker.queue[0].deliveries += 1;
        self.recount(&mut world);
        let state = world.broker.state.clone();
        self.handle(world, &state, false, Origin::Main);
    }

    fn handle(&mut self, mut world: World, state: &SessionState, state_changed: bool, origin: Origin) {
        assert!(world.schedule.len() < 4_000, "processing does not terminate{}", world.schedule);
        let mut arrival = world.receive(origin, &self.rules.seal);
        if let Some(block) =
            state.block.as_ref().filter(|it| arrival.kind == MessageType::Event && arrival.is_copy_of(it))
        {
            arrival.event_id = block.event_id.clone();
        }
        world.note(format_args!("receive {:?} {:.8} from {origin:?}", arrival.kind, arrival.event_id.as_str()));
        world.ids.extend(arrival.decision_id());
        let event = arrival.event_id.as_str();
        if arrival.kind == MessageType::Resubmission && world.outcome(event) == Some(Outcome::DeadLettered) {
            world.reopened.insert(event.to_owned());
        }
        let lease = self.take_lease(&mut world, &arrival);
        let call = machine::call_id(&arrival, state).map(|id| world.call(id));
        let decision_id = arrival.decision_id();
        let answer =
            arrival.own_answer(world.check(decision_id.as_ref(), arrival.queried_source_id(), &arrival.event_id));
        let action = world.actions.iter().find(|action| Some(action.id) == arrival.action).cloned();
        let former_blockers = self.former_blockers.clone();
        let known = Known {
            now: NOW,
            state,
            state_changed,
            answer: &answer,
            action: action.as_ref(),
            call: call.as_ref(),
            workflow: None,
            claim: Claim::Handler,
            host_ended: 0,
            lease,
            too_large: None,
            former_blockers: &former_blockers,
        };
        match machine::decide(&self.rules, &arrival, &known) {
            Next::Commit(commit) => self.commit(world, &arrival, &known, &commit),
            Next::Drain => self.drain(world, state, state_changed),
            Next::Run { attempt } => {
                if let Some(reservation) = machine::reserve_call(&self.rules, &arrival, &known) {
                    assert!(world.write(&reservation), "the store rejected a reservation{}", world.schedule);
                    return self.handle(world, state, state_changed, origin);
                }
                self.check_run(&world, &arrival, &answer);
                if let Some(unclaimed) = world.with(Incident::Unclaimed) {
                    let known = Known { claim: Claim::Nobody, ..known.clone() };
                    let Next::Commit(commit) = machine::decide(&self.rules, &arrival, &known) else {
                        panic!("a message without a handler is not decided{}", world.schedule);
                    };
                    self.commit(unclaimed, &arrival, &known, &commit);
                }
                for (world, end) in results(world) {
                    self.conclude(world, &arrival, &known, end, attempt);
                }
            }
            Next::PutBack => panic!("a message waits although its handler is loaded{}", world.schedule),
        }
    }

    /// Leases expire at once, which is the worst case: the other host can always take one over.
    fn take_lease(&self, world: &mut World, arrival: &Arrival) -> Lease {
        if !self.scope.leases {
            return Lease::Off;
        }
        let Some(id) = arrival.leased_as() else { return Lease::NotTaken };
        let host = world.host();
        match ready(world.store_mut().acquire(&endpoint(), id, &host, Duration::ZERO)) {
            Leased::Acquired => Lease::Held(host),
            Leased::HandedOff => Lease::HandedOff,
            Leased::InProgress { .. } => panic!("an expired lease is still held{}", world.schedule),
        }
    }

    fn drain(&mut self, world: World, state: &SessionState, state_changed: bool) {
        if world.broker.parked.is_empty() {
            self.handle(world, &machine::after_drain(state), true, Origin::Main);
        } else {
            self.handle(world, state, state_changed, Origin::Parked);
        }
    }

    fn conclude(&mut self, mut world: World, arrival: &Arrival, known: &Known<'_>, end: End, attempt: u32) {
        let succeeded = matches!(end, End::Done | End::Handoff { .. });
        let ended = Ended {
            end,
            unit: if succeeded { unit_of_work(&world, arrival) } else { UnitOfWork::default() },
            reply: None,
            attempt,
            handler: &"h".into(),
            digest: Digest([0; 32]),
            started_at: NOW,
            took: Duration::ZERO,
            random: 0.5,
            must_park: false,
            is_outage: false,
            is_in_doubt: false,
        };
        match machine::conclude(&self.rules, arrival, known, ended) {
            Concluded::Commit(commit) => {
                if let Some(mut frozen) = world.with(Incident::FrozenHost) {
                    // A transaction checks the lock itself.
                    frozen.late = (!world.atomic).then(|| commit.clone());
                    self.visit(frozen);
                }
                if let Some(mut overlapped) = world.with(Incident::Overlap) {
                    overlapped.overlapping = Some((overlapped.broker.queue.remove(0), without_reads(commit.clone())));
                    self.visit(overlapped);
                }
                self.commit(world, arrival, known, &commit);
            }
            Concluded::PutBack { note, postpone, .. } => {
                assert!(world.write(&note), "the store rejected a note{}", world.schedule);
                match postpone {
                    Some(commit) => self.commit(world, arrival, known, &commit),
                    None => self.visit(world),
                }
            }
        }
    }

    pub(crate) fn commit_overlapping(&mut self, mut world: World, commit: &Commit) {
        let mut commit = commit.clone();
        let id = world.broker.queue[0].message.message_id.clone().expect("each message has an id");
        if let Some(Effect::Store(write)) = commit.effects.first_mut()
            && let Some(change) = write.unit.writes.iter_mut().find(|change| change.key == LEDGER)
        {
            let event = write.outcome.as_ref().expect("a run has an outcome").event_id.as_str();
            change.value = Some((world.ledger().0 + event).into());
        }
        if world.apply(&commit.effects, Origin::Main) {
            ready(world.store_mut().decision_done(&endpoint(), &id));
        }
        self.visit(world);
    }

    fn commit(&mut self, mut world: World, arrival: &Arrival, known: &Known<'_>, commit: &Commit) {
        let (effects, origin) = (&commit.effects, arrival.origin);
        for applied in (0..=effects.len()).filter(|count| !world.atomic || [0, effects.len()].contains(count)) {
            if let Some(mut crashed) = world.with(Incident::Crash) {
                crashed.note(format_args!("after {applied} of {} effects", effects.len()));
                crashed.apply(&effects[..applied], origin);
                self.visit(crashed);
            }
        }
        let is_pipelined = machine::may_run_ahead(arrival, known.state) && machine::may_share_commit(commit);
        if let Some((write, lost)) = commit.write().filter(|_| is_pipelined).zip(world.with(Incident::LostCompletion)) {
            // An engine may omit the decision where an inbox record stands for it.
            for decision in [write.decision.clone(), write.decision.clone().filter(|_| write.record.is_empty())] {
                let mut lost = lost.clone();
                assert!(lost.write(&StoreWrite { decision, ..write.clone() }), "rejected{}", lost.schedule);
                lost.broker.uncompleted.push(lost.broker.queue.remove(0));
                self.visit(lost);
            }
        }
        assert!(world.apply(effects, origin), "the store rejected the lock holder's commit{}", world.schedule);
        let settles = effects.iter().any(|effect| matches!(effect, Effect::Complete | Effect::DeadLetter { .. }));
        if let Some(id) = arrival.decision_id().filter(|_| settles) {
            ready(world.store_mut().decision_done(&endpoint(), &id));
        }
        let (state, state_changed) = machine::after_commit(known, arrival, commit);
        match origin {
            Origin::Main => self.visit(world),
            Origin::Parked if settles && state.block.is_none() => self.drain(world, &state, state_changed),
            Origin::Parked => self.handle(world, &state, state_changed, Origin::Main),
        }
    }
}

fn results(mut world: World) -> Vec<(World, End)> {
    world.note("run");
    let ends = [
        (Incident::Failure, End::failed("kind", "text")),
        (Incident::Transient, End::transient("short")),
        (Incident::Transient, End::Transient { text: "long".into(), retry_after: Some(Duration::from_secs(60)) }),
        (
            Incident::Handoff,
            End::Handoff { reason: "job".into(), external_id: None, expected_by: Some(Timestamp(1_000)) },
        ),
        (Incident::DeadLetter, End::DeadLetter { reason: "reason".into(), text: "text".into() }),
        (Incident::BadBody, End::DeadLetter { reason: "bad-body".into(), text: "text".into() }),
        (Incident::Discard, End::Discard { reason: "reason".into() }),
    ];
    let mut results: Vec<_> =
        ends.into_iter().filter_map(|(incident, end)| Some((world.with(incident)?, end))).collect();
    results.push((world, End::Done));
    results
}

/// A handler need not read any state, so a conflict on the ledger must not be what keeps two runs apart.
fn without_reads(mut commit: Commit) -> Commit {
    if let Some(Effect::Store(write)) = commit.effects.first_mut() {
        write.unit.reads.retain(|read| !matches!(read, StateRead::Key { key, .. } if key == LEDGER));
    }
    commit
}

/// Appends the event to the ledger and publishes one message.
fn unit_of_work(world: &World, arrival: &Arrival) -> UnitOfWork {
    let (ledger, version) = world.ledger();
    UnitOfWork {
        reads: vec![StateRead::Key { key: LEDGER.into(), version }],
        writes: vec![StateWrite {
            key: LEDGER.into(),
            value: Some((ledger + arrival.event_id.as_str()).into()),
            ttl: None,
        }],
        outgoing: vec![Outgoing { entity: "out".into(), message: Message::default() }],
        ..UnitOfWork::default()
    }
}
