//! Writes a worker's note under the lock of its message.

use sprag_core::{ids::EndpointName, message::LockToken};
use sprag_engine::Note;
use sprag_store::Error;

use crate::{
    receiver::Receiver,
    tracking::{self, PreparedWrite},
    writer::Queued,
};

pub(super) async fn write(
    receiver: &Receiver,
    endpoint: EndpointName,
    lock: LockToken,
    note: Note,
) -> Result<(), Error> {
    let is_provisional = matches!(note, Note::CallReservation(_));
    let (Note::Tracking(write) | Note::CallReservation(write)) = note else { return Ok(()) };
    let prepared = PreparedWrite::new(write, true).map_err(|error| Error::Invalid(error.to_string()))?;
    let Receiver { shared, scope, .. } = receiver;
    shared.refuse_when_closed()?;
    // The pin keeps the lock from ending, and an erasure from finishing, until the write has committed.
    let pinned = shared.with_index(|index| index.confirm(scope, lock.0).and_then(|()| index.pin(scope, lock.0)));
    let Ok(pinned) = pinned else { return Err(Error::Fenced) };
    let (mut queued, reply) = Queued::new(prepared.bytes(), move |tx| {
        let standing = tracking::examine(tx, &endpoint, &prepared, false)?;
        tracking::write(tx, &endpoint, &prepared, standing, false)
    });
    queued.is_provisional = is_provisional;
    shared.queue.push_now(queued.with_pins(vec![pinned.pin]));
    shared.result(reply).await?;
    Ok(())
}
