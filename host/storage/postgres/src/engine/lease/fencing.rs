//! Checks that a lease still holds a fetched message, which an erasure on any host can delete.

use std::{sync::Arc, time::Duration};

use sprag_core::message::{Delivery, LockToken, Origin};
use sprag_sql::{common::write::Prepared, sql_store::calls::Call as _};
use sprag_transport::Error;
use tokio::time::Instant;

use super::Lease;
use crate::{
    connections::Value,
    engine::{
        calls::IsHeld,
        change::{Change, MessageKey},
        lane::part,
        queues::transport_error,
        read_back,
    },
};

/// A fetch, commit or query that found the lane's messages is trusted for this long, so that an ordinary run costs no
/// further round trip.
const CONFIRMED_FOR: Duration = Duration::from_millis(100);
/// The result of [`Lease::confirm_ahead`] is trusted for at least this long after it has arrived.
const AHEAD_GRACE: Duration = Duration::from_millis(20);
/// How long an erasure waits before it reports that it has stopped a held lane.
pub(in crate::engine) const ERASURE_WAIT: Duration = CONFIRMED_FOR.saturating_add(AHEAD_GRACE);

/// Only a transaction that has written waits for the disk, and its flush includes all earlier commits.
const FLUSH: &str = "UPDATE sprag_lane SET token = token WHERE lane = $1 AND token = $2 RETURNING token";

impl Lease {
    pub(in crate::engine) fn key_of(&self, delivery: &Delivery) -> MessageKey {
        let part = if delivery.origin == Origin::Parked { part::PARKED } else { part::ACTIVE };
        MessageKey { entity: self.entity.id, part, seq: delivery.sequence.0 }
    }

    /// An erasure deletes all messages of a lane at once, so evidence for one of them holds for the others.
    pub(in crate::engine) async fn confirm(&self, lock: LockToken) -> Result<(), Error> {
        if self.remaining().is_zero() {
            return Err(Error::LockLost);
        }
        if self.is_confirmed_within(CONFIRMED_FOR) { Ok(()) } else { self.query_hold(lock).await }
    }

    /// Renews evidence that would be too old after another round trip like the one that brought it.
    pub(in crate::engine) async fn confirm_ahead(&self, lock: LockToken) {
        if self.is_confirmed_within(CONFIRMED_FOR / 2) {
            return;
        }
        let result = self.query_hold(lock).await;
        let mut held = self.held.lock();
        held.confirmed_at = match result {
            Ok(()) => held.confirmed_at.max(Instant::now().checked_sub(CONFIRMED_FOR.saturating_sub(AHEAD_GRACE))),
            Err(error) => {
                tracing::debug!(%error, "cannot confirm a lease; it is checked again before the run");
                None
            }
        };
    }

    fn is_confirmed_within(&self, age: Duration) -> bool {
        self.held.lock().confirmed_at.is_some_and(|at| at.elapsed() < age)
    }

    async fn query_hold(&self, lock: LockToken) -> Result<(), Error> {
        let message = self.key_of(self.held.lock().unsettled.iter().find(|it| it.lock == lock).ok_or(Error::LockLost)?);
        let inner = &self.queues.0;
        let question = IsHeld { lane: self.lane.clone(), token: self.token, message };
        let began = Instant::now();
        if !question.submit(&inner.confirmations, &inner.pool).await.map_err(transport_error)? {
            return Err(Error::LockLost);
        }
        self.held.lock().confirmed_at = Some(began);
        Ok(())
    }

    pub(in crate::engine) fn is_unflushed(&self) -> bool {
        self.held.lock().is_unflushed
    }

    pub(in crate::engine) async fn flush(&self) -> Result<(), Error> {
        let values: Vec<Value<'static>> = vec![Box::new(self.lane.0.clone()), Box::new(self.token)];
        if self.queues.rows(FLUSH, values).await.map_err(transport_error)?.is_empty() {
            return Err(Error::LockLost);
        }
        self.held.lock().is_unflushed = false;
        Ok(())
    }

    /// Only the database judges the lease, because a note has to explain a commit whose outcome is in doubt.
    pub(in crate::engine) async fn note(
        &self,
        delivery: &Delivery,
        mut write: Prepared,
        read_back: Option<Arc<read_back::Request>>,
    ) -> Result<(), sprag_store::Error> {
        let hold = Some((self.lane.clone(), self.token));
        let requires = Some(self.key_of(delivery));
        write.queues = Some(Box::new(Change { hold, requires, read_back, ..Change::default() }));
        let began = Instant::now();
        self.queues.0.store.commit_with(vec![write], None).await?;
        self.held.lock().confirmed_at = Some(began);
        Ok(())
    }
}
