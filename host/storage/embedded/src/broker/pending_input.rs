//! Finds the input that a session has not processed yet.

use rusqlite::OptionalExtension as _;
use sprag_core::{
    ids::{EntityName, SessionId},
    time::Timestamp,
};
use sprag_transport::{Error, PendingInput};

use crate::shared::Shared;

/// The oldest row decides, because the others wait for it. A poison row waits for an operator, and holds up no timer.
const IS_IN_OUTBOX: &str = "SELECT again_at IS NOT NULL AND created_at <= ?3 FROM outbox \
     WHERE entity = ?1 AND session = ?2 ORDER BY id LIMIT 1";

pub(super) fn read(
    shared: &Shared,
    source: &EntityName,
    session: &SessionId,
    until: Timestamp,
) -> Result<PendingInput, Error> {
    let topology = shared.topology();
    let source = topology.address(source)?.entity;
    let entities = topology.upstream_of(source);
    let names = entities.iter().map(|entity| &topology.entities[*entity].spec.name);
    let local_names = Vec::from_iter(names.filter(|name| !shared.external.read().contains(*name)));
    // The relay deletes a row after its message is in the index, so the outbox is read first.
    let is_in_outbox = shared.read(|connection| {
        let mut query = connection.prepare_cached(IS_IN_OUTBOX)?;
        for name in local_names {
            let oldest = query.query_row((name.as_str(), session.as_str(), until.0), |row| row.get::<_, bool>(0));
            if oldest.optional()? == Some(true) {
                return Ok(true);
            }
        }
        Ok(false)
    })?;
    let index = shared.index.lock();
    let state = &index.entities[source];
    let second_message = state.sessions.get(session).and_then(|it| it.all_active().chain(it.all_parked()).nth(1));
    Ok(PendingInput {
        is_upstream: is_in_outbox || index.has_overdue(&entities, session, until.0),
        is_queued: second_message.is_some(),
        watermark: state.watermark,
    })
}
