//! Looks up an endpoint's stored events, and the messages that their runs published.

use sprag_api::Result;
use sprag_core::{
    effect::HistoryLine,
    identity::{outgoing_id, shared_source},
    ids::{EventId, MessageId},
    seal::Seal,
};
use sprag_store::{
    Store,
    query::{EventFilter, EventRow, Page},
};
use sprag_worker::EndpointConfig;

pub async fn find_row(endpoint: &EndpointConfig, event: &EventId) -> Result<Option<EventRow>> {
    let rows = endpoint.store.find_events(event.as_str()).await?;
    Ok(rows.into_iter().find(|row| row.endpoint == endpoint.name && row.outcome.event_id == *event))
}

/// The newest `limit` matching events. Unlike one page of a listing, the result is short only if no more match.
pub async fn newest_events(store: &dyn Store, filter: &EventFilter, limit: u32) -> Result<Vec<EventRow>> {
    let mut found = Vec::new();
    let mut page = Page { after: None, limit };
    loop {
        let listing = store.events(filter, &page).await?;
        found.extend(listing.items);
        page.after = listing.next;
        if page.after.is_none() || found.len() >= limit as usize {
            found.truncate(limit as usize);
            return Ok(found);
        }
    }
}

/// Whether `is_wanted` holds for the default id of a message that a run has published, and that its entry counts but
/// does not list.
pub fn has_unlisted(seal: &Seal, event: &EventRow, run: &HistoryLine, is_wanted: impl Fn(&MessageId) -> bool) -> bool {
    let Some(source) = &event.outcome.source_id else { return false };
    let Some(handler) = &run.handler else { return false };
    let Some(published) = &run.published else { return false };
    let on_nimbus_topology = seal.id_seed(&shared_source(source.as_str(), &event.outcome.event_id));
    // The outgoing ids of old events have the source id itself as their seed.
    [seal.id_seed(source.as_str()), on_nimbus_topology, source.to_string()].iter().any(|seed| {
        let mut ordinals = (0..published.count).skip(published.first.len());
        ordinals.any(|ordinal| is_wanted(&outgoing_id(&event.endpoint, seed, handler.as_str(), ordinal)))
    })
}
