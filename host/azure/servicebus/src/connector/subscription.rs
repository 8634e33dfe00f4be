//! Joins the chunks of all sessions into batches, so that they share the engine's commits.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use sprag_connector::{BrokerSubscription, SourceBatch};
use sprag_transport::Error;
use tokio::sync::{mpsc, oneshot, watch};

use super::{
    error::SourceError,
    ledger::{Entry, Ledger},
    ownership::Ownership,
    reader::Chunk,
};

/// A batch takes no further chunk beyond either limit, because the handlers' commits wait behind it.
const BATCH_MESSAGES: usize = 1_000;
const BATCH_BYTES: usize = 4 << 20;

pub struct QueueSubscription {
    pub(super) ledger: Arc<Ledger>,
    pub(super) ownership: Option<Arc<Ownership>>,
    /// Closes when the reader has released all its locks.
    pub(super) chunks: mpsc::UnboundedReceiver<Result<Chunk, Error>>,
    pub(super) pausing: watch::Sender<bool>,
    pub(super) has_failed: Arc<AtomicBool>,
}

#[derive(Default)]
pub struct Receipt {
    entries: Vec<Entry>,
    waiters: Vec<oneshot::Sender<()>>,
}

type Batch = SourceBatch<Receipt>;

impl QueueSubscription {
    async fn collect(&mut self) -> Result<Option<Batch>, SourceError> {
        let received = match &self.ownership {
            Some(ownership) => tokio::select! {
                biased;
                received = self.chunks.recv() => ownership.check().map(|()| received)?,
                error = ownership.until_lost() => return Err(error),
            },
            None => self.chunks.recv().await,
        };
        let Some(mut next) = received else { return Ok(None) };
        let mut messages = Vec::new();
        let mut receipt = Receipt::default();
        let mut bytes = 0;
        loop {
            let chunk = next.inspect_err(|_| self.has_failed.store(true, Relaxed))?;
            bytes += chunk.messages.iter().map(|inbound| inbound.message.body.len()).sum::<usize>();
            messages.extend(chunk.messages);
            receipt.entries.extend(chunk.entries);
            receipt.waiters.push(chunk.stored);
            if messages.len() >= BATCH_MESSAGES || bytes >= BATCH_BYTES {
                break;
            }
            let Ok(ready) = self.chunks.try_recv() else { break };
            next = ready;
        }
        let position = Some(self.ledger.write_with(&receipt.entries));
        Ok(Some(SourceBatch { received: messages.len() as u64, messages, position, receipt }))
    }
}

impl BrokerSubscription for QueueSubscription {
    type Error = SourceError;
    type Receipt = Receipt;

    /// The reader's credit bounds what remains.
    const DRAIN_LIMIT: Duration = Duration::MAX;

    async fn next_batch(&mut self) -> Result<Batch, SourceError> {
        self.collect().await?.ok_or(SourceError::Stopped)
    }

    async fn mark_stored(&mut self, receipt: Receipt) -> Result<Option<Batch>, SourceError> {
        self.ledger.add(receipt.entries);
        for waiter in receipt.waiters {
            waiter.send(()).map_err(|()| SourceError::Stopped)?;
        }
        self.ledger.refresh_version().await?;
        Ok(None)
    }

    /// The reader completes each chunk as soon as it is stored.
    async fn acknowledge(&mut self) -> Result<(), SourceError> {
        Ok(())
    }

    async fn withheld_batch(&mut self) -> Result<Option<Batch>, SourceError> {
        Ok(None)
    }

    async fn remaining_batch(&mut self) -> Result<Option<Batch>, SourceError> {
        self.pausing.send_replace(true);
        self.collect().await
    }

    /// Only a shutdown leaves chunks. Dropping one makes the reader release its messages.
    async fn pause(mut self) -> Result<(), SourceError> {
        self.pausing.send_replace(true);
        while self.chunks.recv().await.is_some() {}
        Ok(())
    }
}

/// The reader is not aborted, because locks that it left to expire would use up deliveries.
impl Drop for QueueSubscription {
    fn drop(&mut self) {
        self.pausing.send_replace(true);
    }
}
