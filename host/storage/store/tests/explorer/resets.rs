//! Another program's changes to the session's state, and the worker's recount.

use sprag_core::{
    effect::Effect,
    machine::{self, ParkedCopies, StateEvidence},
    message::Origin,
    outcome::Outcome,
    session_state::SessionState,
};

use crate::{
    search::Search,
    world::{Incident, World},
};

impl Search<'_> {
    pub(crate) fn reset(&mut self, world: &World) {
        let state = &world.broker.state;
        let Some(mut next) = world.with(Incident::Reset).filter(|_| !state.is_idle()) else { return };
        next.reopened.extend(state.block.as_ref().map(|block| block.event_id.to_string()));
        next.broker.has_drain_request = true;
        let counts = SessionState { parked: state.parked, next_sequence: state.next_sequence, ..Default::default() };
        for written in [SessionState::default(), counts] {
            next.broker.is_foreign = !written.is_idle();
            next.broker.state = written;
            self.visit(next.clone());
        }
    }

    /// The request comes as late as possible, so the order cannot depend on it.
    pub(crate) fn request_drain(&mut self, mut world: World) {
        world.note("the drain is requested");
        world.broker.has_drain_request = false;
        world.broker.enqueue(machine::drain_trigger(Some("s".into()), "request".into()));
        self.visit(world);
    }

    pub(crate) fn recount(&mut self, world: &mut World) {
        if !self.scope.incidents.contains(&Incident::Reset) {
            return;
        }
        let mut found = ParkedCopies::default();
        for (number, _) in &world.broker.parked {
            found.add(Some(*number));
        }
        let events = world.events();
        self.former_blockers = machine::former_blockers(&world.broker.state, &events);
        let deferred = events.iter().map(|event| u32::from(event.outcome == Outcome::Deferred)).sum();
        let expected = if world.atomic { found.count } else { deferred };
        let evidence = StateEvidence { is_foreign: world.broker.is_foreign, expected };
        let is_requested = machine::requests_recount(&world.receive(Origin::Main, &self.rules.seal));
        if is_requested || machine::needs_recount(&world.broker.state, evidence) {
            let state = machine::after_recount(&world.broker.state, evidence, found);
            world.apply(&[Effect::SetState(state)], Origin::Main);
        }
    }
}
