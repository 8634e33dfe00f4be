//! Wraps the engine, so that the simulator decides when the worker gets a claim and learns when it has finished.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use sprag_core::{
    effect::Effect, ids::SessionId, message::Delivery, run::Outgoing, sql_savepoints::without_rolled_back,
};
use sprag_engine::{
    Claim, CommitError, Committed, Decided, Engine, EntitySettings, Error, Fencing, Note, Parked, ParkedMessages,
    Provenance, Written,
};
use sprag_macros::async_trait;
use tokio::sync::{mpsc, oneshot};

use crate::{effects, journal::Probe, schedule::Schedule};

/// Handlers that keep each other busy fail the scenario instead of hanging it.
pub(crate) const MAX_MESSAGES: usize = 10_000;

pub(crate) struct GatedEngine {
    pub inner: Arc<dyn Engine>,
    pub offers: tokio::sync::Mutex<mpsc::UnboundedReceiver<Arc<dyn Claim>>>,
}

#[async_trait]
impl Engine for GatedEngine {
    async fn settings(&self) -> Result<EntitySettings, Error> {
        self.inner.settings().await
    }

    fn is_atomic(&self) -> bool {
        self.inner.is_atomic()
    }

    fn keep_exhausted(&self) {
        self.inner.keep_exhausted();
    }

    async fn claim(&self, _: usize, _: Duration) -> Result<Vec<Arc<dyn Claim>>, Error> {
        let offer = self.offers.lock().await.recv().await;
        offer.map(|claim| vec![claim]).ok_or_else(|| Error::Unavailable("the scenario has ended".to_owned()))
    }
}

/// The end of a claim, which the simulator applies once the delay has passed in virtual time.
#[derive(Default)]
pub(crate) struct Release {
    pub delay: Duration,
    /// A message without a session, and whether its delivery counts.
    pub put_back: Option<(Delivery, bool)>,
}

pub(crate) struct ProbedClaim {
    pub inner: Arc<dyn Claim>,
    pub broker: sprag_embedded::Engine,
    pub probe: Arc<Probe>,
    pub release: Mutex<Release>,
    pub finished: Option<oneshot::Sender<Release>>,
}

impl Drop for ProbedClaim {
    fn drop(&mut self) {
        if let Some(finished) = self.finished.take() {
            // After a crash, the simulator no longer listens.
            let _ = finished.send(std::mem::take(self.release.get_mut()));
        }
    }
}

impl ProbedClaim {
    /// An endpoint on a remote broker may publish to entities that `sprag.toml` does not declare.
    fn is_deliverable(&self, outgoing: &Outgoing) -> bool {
        outgoing.message.is_direct() || self.broker.target(&outgoing.entity).is_ok()
    }

    /// Returns the crash point that follows this commit.
    fn record(&self, batch: &[Decided], written: Written) -> Schedule {
        let mut journal = self.probe.journal.lock();
        journal.commits += 1;
        let (step, point) = (journal.step, Schedule::CrashAfterCommit(journal.commits));
        for Decided { commit, delivery, .. } in batch {
            let when = format!("after {} commits {}", commit.endpoint, effects::event_type(&delivery.message));
            journal.add_crash_point(point.clone(), &when);
            for effect in &commit.effects {
                let Effect::Store(write) = effect else { continue };
                journal.touched.extend(write.outcome.iter().map(|it| (commit.endpoint.clone(), it.event_id.clone())));
                if written != Written::Done {
                    continue;
                }
                if write.unit.transaction.is_some() {
                    let statements = std::mem::take(&mut journal.open_sql);
                    for statement in without_rolled_back(statements, |statement| &statement.text) {
                        journal.committed_sql.push(format!("{} {:?}", statement.text, statement.parameters));
                    }
                }
                for outgoing in &write.unit.outgoing {
                    if outgoing.message.is_direct() {
                        journal.direct_messages.push(outgoing.clone());
                        continue;
                    }
                    journal.published.push(effects::published(outgoing));
                    journal.sent.extend(self.is_deliverable(outgoing).then(|| (step, outgoing.clone())));
                }
            }
        }
        point
    }
}

#[async_trait]
impl Fencing for ProbedClaim {
    async fn confirm(&self, delivery: &Delivery) -> Result<(), Error> {
        self.inner.confirm(delivery).await
    }

    async fn note(&self, delivery: &Delivery, note: Note) -> Result<(), sprag_store::Error> {
        self.inner.note(delivery, note).await
    }
}

#[async_trait]
impl ParkedMessages for ProbedClaim {
    async fn fetch_parked(&self) -> Result<Parked, Error> {
        self.inner.fetch_parked().await
    }
}

#[async_trait]
impl Claim for ProbedClaim {
    fn session(&self) -> Option<&SessionId> {
        self.inner.session()
    }

    async fn state(&self) -> Result<Option<Bytes>, Error> {
        self.inner.state().await
    }

    async fn set_state(&self, state: Option<Bytes>) -> Result<(), Error> {
        self.inner.set_state(state).await
    }

    /// One at a time, so that there is a crash point between any two messages.
    async fn fetch(&self, _: usize) -> Result<Vec<Delivery>, Error> {
        if self.probe.journal.lock().commits > MAX_MESSAGES {
            return Ok(Vec::new());
        }
        self.inner.fetch(1).await
    }

    fn provenance(&self, delivery: &Delivery) -> Provenance {
        self.inner.provenance(delivery)
    }

    async fn renew(&self) -> Result<Duration, Error> {
        self.inner.renew().await
    }

    async fn commit(&self, batch: Vec<Decided>) -> Result<Committed, CommitError> {
        let mut deliverable = batch.clone();
        for effect in deliverable.iter_mut().flat_map(|decided| &mut decided.commit.effects) {
            if let Effect::Store(write) = effect {
                write.unit.outgoing.retain(|outgoing| self.is_deliverable(outgoing));
            }
        }
        let committed = match &self.probe.postgres {
            Some(postgres) => postgres.commit(&*self.inner, deliverable).await?,
            None => self.inner.commit(deliverable).await?,
        };
        if self.record(&batch, committed.written) == self.probe.schedule {
            self.probe.crash().await;
        }
        Ok(committed)
    }

    async fn hold(&self, delay: Duration) {
        self.release.lock().delay = delay;
    }

    async fn put_back(&self, delivery: &Delivery, counts_as_delivery: bool) -> Result<(), Error> {
        if self.session().is_some() {
            return self.inner.put_back(delivery, counts_as_delivery).await;
        }
        self.release.lock().put_back = Some((delivery.clone(), counts_as_delivery));
        Ok(())
    }

    fn can_delay(&self) -> bool {
        self.inner.can_delay()
    }

    async fn release(&self, delay: Duration) -> Result<(), Error> {
        let mut release = self.release.lock();
        release.delay = release.delay.max(delay);
        Ok(())
    }
}
