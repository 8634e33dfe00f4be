//! Predicts where the router stores a message, without storing it.

use std::time::Duration;

use sprag_core::{ids::EntityName, message::Message, time::Timestamp};
use sprag_transport::{Destination, Error};

use crate::{EntityIndex, MAX_HOPS, Placement, Prepared, Router, Sink, Topology, Unmatched};

impl Topology {
    /// Implements [`sprag_transport::CallSupport::destinations`].
    pub fn destinations(&self, entity: &EntityName, message: Option<&Message>) -> Result<Vec<Destination>, Error> {
        let index = self.position(entity).ok_or_else(|| Error::NoSuchEntity(entity.clone()))?;
        let mut dry_run = DryRun { topology: self, found: Vec::new() };
        match message {
            Some(message) => {
                let message = Prepared::exact(message.clone())?;
                self.entities[index].spec.accepts(&message.message, message.size.into())?;
                Router::new(self, Timestamp::default()).send(&mut dry_run, index, &message)?;
            }
            None => dry_run.add_reachable(index, 0),
        }
        Ok(dry_run.found)
    }
}

struct DryRun<'a> {
    topology: &'a Topology,
    found: Vec<Destination>,
}

impl DryRun<'_> {
    fn add(&mut self, entity: EntityIndex, rejection: Option<String>, ttl: Option<Duration>) {
        self.found.push(Destination { entity: self.topology.entities[entity].spec.name.clone(), rejection, ttl });
    }

    fn add_reachable(&mut self, index: EntityIndex, hops: u32) {
        let entity = &self.topology.entities[index];
        if !entity.spec.passes_on() {
            return self.add(index, None, None);
        }
        entity.subscriptions.iter().for_each(|subscription| self.add_reachable(*subscription, hops));
        if let Some(target) = entity.forward_to.filter(|_| hops < MAX_HOPS) {
            self.add_reachable(target, hops + 1);
        }
    }
}

impl Sink for DryRun<'_> {
    type Number = ();
    type Error = Error;

    fn store(&mut self, entity: EntityIndex, _: &Prepared, placement: Placement<'_>) -> Result<(), Error> {
        match placement {
            Placement::Queued { ttl, .. } => self.add(entity, None, ttl),
            Placement::Dead { description, .. } => self.add(entity, Some(description.to_owned()), None),
        }
        Ok(())
    }

    fn discard(&mut self, _: Unmatched) {}

    fn deduplicate(
        &mut self,
        _: EntityIndex,
        _: &Prepared,
        _: Duration,
        route: &dyn Fn(&mut Self) -> Result<(), Error>,
    ) -> Result<(), Error> {
        route(self)
    }

    fn check_room(&self, _: EntityIndex, _: u64) -> Result<(), String> {
        Ok(())
    }
}
