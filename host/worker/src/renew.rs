//! Keeps locks alive while something is done under them: on monotonic time, each by its own token (cases A15, A17).

use std::{sync::Arc, time::Duration};

use sprag_engine::{Claim, Error};
use tokio::{task::JoinSet, time::Instant};
use tracing::{debug, warn};

use crate::{
    registry::{Registered, Registry},
    signal::Counters,
};

/// The locks that an endpoint holds. One task renews them all; a lock that is held briefly costs an entry in a map.
#[derive(Default)]
pub(crate) struct Renewals {
    held: Registry<Entry>,
    counters: Arc<Counters>,
}

pub(crate) struct Entry {
    lock: Arc<dyn Claim>,
    renewed_at: Instant,
    /// It was asked for, and the answer is not there yet.
    asked: bool,
}

impl Renewals {
    pub(crate) fn counted(counters: Arc<Counters>) -> Self {
        Self { counters, ..Self::default() }
    }

    /// Renews the claim until the result is dropped.
    pub(crate) fn add(&self, claim: &Arc<dyn Claim>) -> Registered<'_, Entry> {
        self.held.add(Entry { lock: Arc::clone(claim), renewed_at: Instant::now(), asked: false })
    }

    /// Renews for ever what is older than a third of the lock's duration. All at once, each lock once: one whose broker does not answer holds up
    /// nobody else's, and there are no more than are held.
    pub(crate) async fn keep(self: Arc<Self>, lock_duration: Duration) {
        let mut tick =
            tokio::time::interval((lock_duration / 6).clamp(Duration::from_millis(100), Duration::from_secs(10)));
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut asking = JoinSet::new();
        loop {
            tick.tick().await;
            while asking.try_join_next().is_some() {}
            let is_due = |entry: &Entry| !entry.asked && entry.renewed_at.elapsed() >= lock_duration / 3;
            for (number, entry) in self.held.entries.lock().iter_mut().filter(|(_, entry)| is_due(entry)) {
                entry.asked = true;
                asking.spawn(Arc::clone(&self).renew(*number, entry.lock.clone()));
            }
        }
    }

    async fn renew(self: Arc<Self>, number: u64, lock: Arc<dyn Claim>) {
        let began = Instant::now();
        let renewed = lock.renew().await;
        let session = lock.session().map(|id| id.as_str());
        if let Some(entry) = self.held.entries.lock().get_mut(&number) {
            entry.asked = false;
            if renewed.is_ok() {
                entry.renewed_at = began;
            }
        }
        match renewed {
            Ok(_) => Counters::add(&self.counters.lock_renewed),
            // Its holder finds out at its commit, which then changes nothing; asking again and again would not bring it back (A07).
            Err(Error::LockLost) => {
                if self.held.entries.lock().remove(&number).is_some() {
                    warn!(session, "a lock was lost; its uncommitted work will be discarded");
                }
            }
            Err(error) => debug!(session, %error, "cannot renew a lock; retrying"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        future::pending,
        sync::atomic::{AtomicU64, Ordering},
    };

    use bytes::Bytes;
    use sprag_core::{ids::SessionId, message::Delivery};
    use sprag_engine::{CommitError, Committed, Decided, Fencing, Note, Parked, ParkedMessages};

    use super::*;

    /// A session whose broker answers to renewals, or never does.
    struct Held {
        id: SessionId,
        answers: bool,
        renewals: AtomicU64,
    }

    #[sprag_macros::async_trait]
    impl Fencing for Held {
        async fn confirm(&self, _: &Delivery) -> Result<(), Error> {
            unreachable!("only its lock is renewed")
        }

        async fn note(&self, _: &Delivery, _: Note) -> Result<(), sprag_store::Error> {
            unreachable!("only its lock is renewed")
        }
    }

    #[sprag_macros::async_trait]
    impl ParkedMessages for Held {
        async fn fetch_parked(&self) -> Result<Parked, Error> {
            unreachable!("only its lock is renewed")
        }
    }

    #[sprag_macros::async_trait]
    impl Claim for Held {
        fn session(&self) -> Option<&SessionId> {
            Some(&self.id)
        }

        async fn renew(&self) -> Result<Duration, Error> {
            self.renewals.fetch_add(1, Ordering::Relaxed);
            if self.answers { Ok(Duration::from_secs(30)) } else { pending().await }
        }

        async fn state(&self) -> Result<Option<Bytes>, Error> {
            unreachable!("only its lock is renewed")
        }

        async fn set_state(&self, _: Option<Bytes>) -> Result<(), Error> {
            unreachable!("only its lock is renewed")
        }

        async fn fetch(&self, _: usize) -> Result<Vec<Delivery>, Error> {
            unreachable!("only its lock is renewed")
        }

        async fn put_back(&self, _: &Delivery, _: bool) -> Result<(), Error> {
            unreachable!("only its lock is renewed")
        }

        async fn commit(&self, _: Vec<Decided>) -> Result<Committed, CommitError> {
            unreachable!("only its lock is renewed")
        }

        async fn release(&self, _: Duration) -> Result<(), Error> {
            unreachable!("only its lock is renewed")
        }
    }

    /// A12, A17: a connection that is half open costs the sessions on it, and no others.
    #[tokio::test(start_paused = true)]
    async fn a_renewal_without_an_answer_holds_up_no_other() {
        let sessions: Vec<Arc<Held>> = [false, true, false, true]
            .map(|answers| Arc::new(Held { id: "s".into(), answers, renewals: AtomicU64::new(0) }))
            .into();
        let renewals = Arc::new(Renewals::default());
        let held: Vec<_> =
            sessions.iter().map(|session| renewals.add(&(Arc::clone(session) as Arc<dyn Claim>))).collect();
        let keeping = tokio::spawn(Arc::clone(&renewals).keep(Duration::from_secs(30)));
        tokio::time::sleep(Duration::from_secs(61)).await;
        for session in &sessions {
            let renewed = session.renewals.load(Ordering::Relaxed);
            match session.answers {
                true => assert!(renewed >= 4, "renewed {renewed} times in two of its lock's durations"),
                false => assert_eq!(renewed, 1, "it is not asked again before it has answered"),
            }
        }
        drop(held);
        keeping.abort();
    }
}
