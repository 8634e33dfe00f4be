//! Keeps a worker that no longer holds a message from running it or writing about it.

use sprag_core::{
    effect::{HistoryLine, StoreWrite},
    message::Delivery,
    run::Version,
};
use sprag_macros::async_trait;
use sprag_transport::Error;

/// A write about a fetched message that does not settle it.
#[derive(Debug, Clone)]
pub enum Note {
    /// Event and history rows, such as the result and log of a transient failure.
    Tracking(StoreWrite),
    /// The record of a call that is about to run. A power failure may undo it until the next write is durable.
    CallReservation(StoreWrite),
    /// Explains a delivery whose lock was lost, so that no host takes it for a crash. It must hold nothing of the
    /// message but its ids. The atomic engines discard it, because they can tell a lost lock from a crash.
    LostLock(HistoryLine),
}

/// A claim holds a fetched message until the message is settled or erased, or the lock is lost.
#[async_trait]
pub trait Fencing: Send + Sync {
    /// Fails with [`Error::LockLost`] if the claim no longer holds the message. The worker calls this before every
    /// run, so it must be cheap. A remote broker is not asked.
    async fn confirm(&self, delivery: &Delivery) -> Result<(), Error>;

    /// Runs concurrently with the last reads before [`Self::confirm`], so that it needs no round trip of its own.
    async fn confirm_ahead(&self, _delivery: &Delivery) {}

    /// Fails with [`sprag_store::Error::Fenced`], and writes nothing, if the claim no longer holds the message. Only
    /// [`Note::LostLock`] needs no lock.
    async fn note(&self, delivery: &Delivery, note: Note) -> Result<(), sprag_store::Error>;

    /// Writes a [`Note::CallReservation`]. An engine that can save a round trip returns the new version of the key.
    async fn reserve_call(
        &self,
        delivery: &Delivery,
        _key: &str,
        write: StoreWrite,
    ) -> Result<Option<Version>, sprag_store::Error> {
        self.note(delivery, Note::CallReservation(write)).await.map(|()| None)
    }

    /// Whether the lock may not be on disk yet, so that a crash of the database can undo it while its holder runs.
    fn is_unflushed(&self) -> bool {
        false
    }

    /// Waits until the lock is on disk.
    async fn flush(&self) -> Result<(), Error> {
        Ok(())
    }
}
