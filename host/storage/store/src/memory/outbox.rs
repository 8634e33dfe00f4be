//! The outbox.

use std::{collections::BTreeMap, time::Duration};

use sprag_core::{
    ids::{EndpointName, SessionId},
    limits::header_size,
    run::Outgoing,
};
use sprag_macros::async_trait;

use super::tables::{MemoryStore, OutboxEntry};
use crate::{
    ClaimFilter, ClaimSelector, Error, Outbox, OutboxRow, Try,
    query::{Listing, OutboxListRow, OutboxSize, Page},
};

fn update(store: &MemoryStore, ids: &[i64], change: impl Fn(&mut OutboxEntry)) -> Result<(), Error> {
    let outbox = &mut store.tables.lock().outbox;
    ids.iter().for_each(|id| outbox.get_mut(id).into_iter().for_each(&change));
    Ok(())
}

#[async_trait]
impl Outbox for MemoryStore {
    async fn outbox_claim_filtered(
        &self,
        endpoints: &[EndpointName],
        which: Try,
        max: u32,
        lease: Duration,
        filter: &ClaimFilter,
    ) -> Result<Vec<OutboxRow>, Error> {
        let (mut selector, mut claimed, now) = (ClaimSelector::new(which, max, filter), Vec::new(), self.time());
        for (&id, row) in self.tables.lock().outbox.iter_mut().filter(|(_, row)| endpoints.contains(&row.endpoint)) {
            if selector.is_full() {
                break;
            }
            let Outgoing { entity, message } = &row.outgoing;
            let is_due = row.due_at.is_some_and(|at| at <= now) && row.claimed_until.is_none_or(|until| until <= now);
            let session = message.session_id.as_ref().map(SessionId::as_str);
            let bytes = message.body.len() + header_size(message);
            if selector.select(entity.as_str(), session, is_due, row.due_at.is_none(), row.tries, bytes) {
                row.claimed_until = Some(now.after(lease));
                let (endpoint, entity, message) = (row.endpoint.clone(), entity.clone(), message.clone());
                claimed.push(OutboxRow { id, endpoint, entity, message, created_at: row.created_at, tries: row.tries });
            }
        }
        Ok(claimed)
    }

    async fn outbox_sent(&self, ids: &[i64]) -> Result<(), Error> {
        let outbox = &mut self.tables.lock().outbox;
        ids.iter().for_each(|id| drop(outbox.remove(id)));
        Ok(())
    }

    async fn outbox_extend(&self, ids: &[i64], lease: Duration) -> Result<(), Error> {
        let now = self.time();
        update(self, ids, |row| {
            if row.claimed_until.is_some_and(|until| until > now) {
                row.claimed_until = Some(now.after(lease));
            }
        })
    }

    async fn outbox_release(&self, ids: &[i64]) -> Result<(), Error> {
        update(self, ids, |row| row.claimed_until = None)
    }

    async fn outbox_failed(&self, ids: &[i64], error: &str, tries: u32, again: Option<Duration>) -> Result<(), Error> {
        let due_at = again.map(|delay| self.time().after(delay));
        update(self, ids, |row| {
            (row.tries, row.error, row.due_at, row.claimed_until) = (tries, Some(error.to_owned()), due_at, None);
        })
    }

    async fn outbox_resolve(&self, id: i64, discard: bool) -> Result<bool, Error> {
        let outbox = &mut self.tables.lock().outbox;
        let Some(row) = outbox.get_mut(&id).filter(|row| row.due_at.is_none()) else { return Ok(false) };
        row.due_at = Some(self.time());
        if discard {
            outbox.remove(&id);
        }
        Ok(true)
    }

    async fn outbox_size(&self) -> Result<Vec<(EndpointName, OutboxSize)>, Error> {
        let mut sizes: BTreeMap<EndpointName, OutboxSize> = BTreeMap::new();
        for row in self.tables.lock().outbox.values() {
            let size = sizes.entry(row.endpoint.clone()).or_default();
            size.waiting += u64::from(row.due_at.is_some());
            size.poison += u64::from(row.due_at.is_none());
        }
        Ok(sizes.into_iter().collect())
    }

    async fn outbox(&self, page: &Page) -> Result<Listing<OutboxListRow>, Error> {
        let (above, tables) = (page.after_id()?.unwrap_or(i64::MIN), self.tables.lock());
        let rows = tables.outbox.iter().filter(|(id, _)| **id > above).map(|(&id, row)| OutboxListRow {
            id,
            endpoint: row.endpoint.clone(),
            entity: row.outgoing.entity.clone(),
            message_id: row.outgoing.message.message_id.clone(),
            session: row.outgoing.message.session_id.clone(),
            created_at: row.created_at,
            tries: row.tries,
            error: row.error.clone(),
            poison: row.due_at.is_none(),
            event_id: row.event_id.clone(),
        });
        page.cut(rows.map(|row| (row.id, row)), i64::to_string)
    }
}
