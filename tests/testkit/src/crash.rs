//! Simulates a crash between two effects of a commit.

use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use sprag_core::effect::{Commit, Effect};
use sprag_store::{Error, Store, Written};
use sprag_transport::{CommitError, Committer, Held, Transport, ordered::Ordered};

use crate::faulty_store::{Call, FaultyStore};

const CRASHED: &str = "the process ended here";

/// [`Ordered`] with a limit on the number of effects that it applies.
#[derive(Clone)]
pub struct CrashingCommitter {
    store: Arc<dyn Store>,
    transport: Arc<dyn Transport>,
    remaining: Arc<Mutex<Option<usize>>>,
}

impl CrashingCommitter {
    pub fn new(store: Arc<dyn Store>, transport: Arc<dyn Transport>) -> Self {
        Self { store, transport, remaining: Arc::default() }
    }

    /// Applies this many more effects over all commits, then fails every commit. Deleting the stored decision at the
    /// end of a commit counts as an effect. `None` removes the limit.
    pub fn crash_after(&self, effects: Option<usize>) {
        *self.remaining.lock() = effects;
    }

    /// Takes up to `wanted` effects from the limit.
    fn take(&self, wanted: usize) -> usize {
        self.remaining.lock().as_mut().map_or(wanted, |remaining| {
            let taken = wanted.min(*remaining);
            *remaining -= taken;
            taken
        })
    }
}

#[async_trait]
impl Committer for CrashingCommitter {
    async fn commit(&self, held: Held<'_>, mut commit: Commit) -> Result<Written, CommitError> {
        let effects = commit.effects.len();
        let deletes_decision = commit.effects.iter().any(|effect| match effect {
            Effect::Store(write) => write.decision.is_some(),
            other => matches!(other, Effect::Complete | Effect::DeadLetter { .. }),
        });
        let allowed = self.take(effects + usize::from(deletes_decision));
        let store = FaultyStore::new(Arc::clone(&self.store));
        if allowed <= effects {
            commit.effects.truncate(allowed);
            store.faults().fail(Call::DecisionDone, 1, Error::Unavailable(CRASHED.to_owned()));
        }
        let written = Ordered::new(Arc::new(store), Arc::clone(&self.transport)).commit(held, commit).await?;
        match allowed {
            _ if allowed >= effects => Ok(written),
            0 => Err(CommitError::Unavailable(CRASHED.to_owned())),
            _ => Err(CommitError::Partial(CRASHED.to_owned())),
        }
    }
}
