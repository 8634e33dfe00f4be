//! Writes a worker's notes, with the same checks as its commits.

use std::time::Duration;

use sprag_core::{effect::StoreWrite, message::Delivery};
use sprag_engine::Note;
use sprag_store::Error;
use sprag_transport::Part;
use tokio::time::timeout;

use crate::{commit::Pipeline, parts::Parts};

/// A lock is often lost because the broker is unreachable, so the worker does not wait long for it.
const PEEK_TIME: Duration = Duration::from_secs(1);

pub(crate) async fn write(pipeline: &Pipeline, delivery: &Delivery, note: Note) -> Result<(), Error> {
    let Parts { endpoint, store, endpoint_fence, .. } = &*pipeline.parts;
    let result = match note {
        Note::Tracking(write) => store.write(endpoint, fence(pipeline, delivery, write).await?).await,
        Note::CallReservation(write) => store.reserve_call(endpoint, fence(pipeline, delivery, write).await?).await,
        Note::LostLock(_) if endpoint_fence.is_revoked() || is_gone(&pipeline.parts, delivery).await => return Ok(()),
        Note::LostLock(line) => {
            store.write(endpoint, StoreWrite { history: Some(line), ..StoreWrite::default() }).await
        }
    };
    endpoint_fence.classify(&**store, endpoint, result).await.map(drop)
}

async fn fence(pipeline: &Pipeline, delivery: &Delivery, mut write: StoreWrite) -> Result<StoreWrite, Error> {
    pipeline.parts.endpoint_fence.guard(&mut write);
    if !pipeline.holds_lock().await {
        return Err(Error::Fenced);
    }
    match pipeline.confirm_message(delivery).await {
        Ok(()) => Ok(StoreWrite { fence: pipeline.fence.get().cloned(), ..write }),
        Err(sprag_transport::Error::LockLost) => Err(Error::Fenced),
        Err(error) => Err(Error::Unavailable(error.to_string())),
    }
}

/// Whether the broker confirms that the message has been settled or erased, so that no later delivery needs a note.
async fn is_gone(parts: &Parts, delivery: &Delivery) -> bool {
    let peek = parts.transport.peek(&parts.source, Part::Active, None, delivery.sequence, 1);
    matches!(timeout(PEEK_TIME, peek).await, Ok(Ok(found)) if found.iter().all(|it| it.sequence != delivery.sequence))
}
