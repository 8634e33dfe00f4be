//! Deletes the decisions of settled messages. Concurrent callers share one store commit.

use std::sync::Arc;

use parking_lot::Mutex;
use sprag_core::ids::MessageId;
use tokio::sync::OnceCell;

use crate::parts::Parts;

#[derive(Default)]
pub(crate) struct Cleanup {
    /// The ids for the next commit, and the cell that is set when it has ended.
    next: Mutex<(Vec<MessageId>, Arc<OnceCell<()>>)>,
    turn: tokio::sync::Mutex<()>,
}

impl Cleanup {
    /// Waits for the deletion: until then, a new message that reuses an id would be mistaken for a redelivery.
    pub(crate) async fn delete(&self, parts: &Parts, ids: Vec<MessageId>) {
        if ids.is_empty() {
            return;
        }
        let done = {
            let mut next = self.next.lock();
            next.0.extend(ids);
            Arc::clone(&next.1)
        };
        let delete = || async {
            let _turn = self.turn.lock().await;
            let (ids, _) = std::mem::take(&mut *self.next.lock());
            if let Err(error) = parts.store.decisions_done(&parts.endpoint, &ids).await {
                let (endpoint, count) = (&parts.endpoint, ids.len());
                tracing::warn!(%endpoint, count, %error, "cannot delete applied decisions; retention will purge them");
            }
        };
        done.get_or_init(delete).await;
    }
}
