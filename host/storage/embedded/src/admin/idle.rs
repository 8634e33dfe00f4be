//! Entities that go by themselves when nobody uses them any more ([`EntitySpec::auto_delete_on_idle`](crate::EntitySpec)).
//!
//! As on Azure, an entity is used by who sends to it, receives from it or waits for that, holds a session, looks at its messages, or changes
//! it; by messages that are scheduled there; and by forwarding what it gets. A topic is used with its subscriptions; a subscription is not with
//! its topic.
//!
//! The last use is in memory. Each look writes down what has changed since the one before, as `accessed:` and the entity's number among the
//! counters, so that a restart does not begin the time anew.

use sprag_core::{ids::EntityName, time::Timestamp};
use sprag_entities::{DeclareError, EntityIndex, Topology};

use crate::Engine;

impl Engine {
    /// Removes entities that nobody has used for as long as they say. To be called every minute or so; answers which have gone.
    pub async fn remove_idle(&self) -> Result<Vec<EntityName>, DeclareError> {
        let (now, topology) = (sprag_clock::now(), self.shared.topology());
        let (mut idle, mut used) = (Vec::new(), Vec::new());
        for (at, entity) in topology.entities.iter().enumerate().filter(|(_, entity)| !entity.is_gone()) {
            let Some(limit) = entity.spec.auto_delete_on_idle else { continue };
            let last = self.last_use(&topology, at, now);
            if last.after(limit) <= now {
                idle.push(entity.spec.name.clone());
            } else if entity.live.note(last) {
                used.push((entity.id, last));
            }
        }
        if !used.is_empty() {
            let written = self.shared.write(0, move |tx| {
                for (id, last) in &used {
                    let sql = "INSERT OR REPLACE INTO counter (name, value) VALUES ('accessed:' || ?1, ?2)";
                    tx.execute(sql, (id, last.0))?;
                }
                Ok(())
            });
            written.await.map_err(|stop| DeclareError::Store(stop.into()))?;
        }
        let mut gone = Vec::new();
        for name in idle {
            match self.remove_entity(&name).await {
                Ok(()) => gone.push(name),
                // With its topic, or by an administrator.
                Err(DeclareError::NoSuchEntity(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(gone)
    }

    fn last_use(&self, topology: &Topology, at: EntityIndex, now: Timestamp) -> Timestamp {
        let entity = &topology.entities[at];
        let scheduled = || self.shared.with_index(|index| index.entities[at].counts.scheduled > 0);
        if entity.live.is_in_use() || entity.forward_to.is_some() || scheduled() {
            return now;
        }
        let of_subscriptions = entity.subscriptions.iter().map(|at| self.last_use(topology, *at, now));
        of_subscriptions.chain([entity.accessed_at()]).max().unwrap_or(now)
    }
}
