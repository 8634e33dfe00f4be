//! Erasing a session's records.

use sprag_core::ids::{EndpointName, EventId, SessionId};
use sprag_macros::async_trait;

use super::tables::{MemoryStore, Tables};
use crate::{
    Error,
    erase::{Erase, RecordingRow, RecordingScope},
    paging::{Listing, Page},
};

#[async_trait]
impl Erase for MemoryStore {
    async fn erase_events(&self, endpoint: &EndpointName, ids: &[EventId]) -> Result<(), Error> {
        self.tables.lock().endpoint(endpoint).events.retain(|id, _| !ids.contains(id));
        Ok(())
    }

    async fn recordings(&self, _: RecordingScope, page: &Page) -> Result<Listing<RecordingRow>, Error> {
        let mut rows = Vec::new();
        for (endpoint, tables) in &self.tables.lock().endpoints {
            for (event_id, event) in &tables.events {
                let Some(recording) = event.kept.as_ref().and_then(|kept| kept.recording.clone()) else { continue };
                let position = format!("{}:{endpoint}{event_id}", endpoint.as_str().len());
                let session = event.outcome.session.clone();
                let row = RecordingRow { endpoint: endpoint.clone(), event_id: event_id.clone(), session, recording };
                rows.push((position, row));
            }
        }
        rows.retain(|(position, _)| page.after.as_ref().is_none_or(|after| position > after));
        rows.sort_by(|left, right| left.0.cmp(&right.0));
        page.cut(rows, String::clone)
    }

    async fn find_call_records(&self, _: &EndpointName, _: &[String]) -> Result<Option<Vec<String>>, Error> {
        Ok(None)
    }

    async fn erase_recordings(&self, endpoint: &EndpointName, ids: &[EventId]) -> Result<(), Error> {
        let mut tables = self.tables.lock();
        for id in ids {
            if let Some(kept) = tables.event(endpoint, id).and_then(|event| event.kept.as_mut()) {
                kept.recording = None;
            }
        }
        Ok(())
    }

    async fn count_actions(&self, session: &SessionId, endpoints: &[EndpointName]) -> Result<u64, Error> {
        let tables = self.tables.lock();
        Ok(tables.actions.values().filter(|action| is_selected(action, session, endpoints)).count() as u64)
    }

    async fn erase_actions(&self, session: &SessionId, endpoints: &[EndpointName]) -> Result<u64, Error> {
        let Tables { actions, idempotency_keys, audit, .. } = &mut *self.tables.lock();
        let count = actions.extract_if(.., |_, action| is_selected(action, session, endpoints)).count();
        idempotency_keys.retain(|_, id| actions.contains_key(id));
        audit.values_mut().for_each(|(_, accepted)| accepted.retain(|id| actions.contains_key(id)));
        Ok(count as u64)
    }

    async fn erase_outbox(&self, ids: &[i64]) -> Result<u64, Error> {
        let (now, mut tables) = (self.time(), self.tables.lock());
        let erased =
            tables.outbox.extract_if(.., |id, row| ids.contains(id) && row.claimed_until.is_none_or(|at| at <= now));
        Ok(erased.count() as u64)
    }
}

fn is_selected(action: &sprag_core::action::Action, session: &SessionId, endpoints: &[EndpointName]) -> bool {
    action.session.as_ref() == Some(session) && (endpoints.is_empty() || endpoints.contains(&action.endpoint))
}
