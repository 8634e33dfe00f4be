//! The work that a connection waits for.

use std::sync::Arc;

use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use sprag_amqp::{
    connection::{IncomingKey, LinkKey, OutgoingKey},
    performative::DeliveryState,
};
use sprag_core::{ids::SessionId, message::LockToken};
use sprag_embedded::client::{ClientMessage, ClientSession, Error};
use tokio::sync::Notify;

use super::replies::ReplyTo;
use crate::amqp::{consumer::Consumer, failure::Failure, management::Outcome};

/// The result of a job. `delivery` of `Sent` and `outcome` of `Settled` are `None` if the client awaits no response.
pub(in crate::amqp) enum Done {
    Sent { link: LinkKey, delivery: Option<IncomingKey>, bytes: usize, result: Result<(), Failure> },
    SessionAccepted { link: LinkKey, session: Result<Option<ClientSession>, Error> },
    Fetched { link: LinkKey, consumer: Consumer, messages: Result<Vec<ClientMessage>, Error> },
    Deleted { link: LinkKey, messages: Vec<ClientMessage> },
    Settled { delivery: OutgoingKey, lock: LockToken, outcome: Option<DeliveryState>, result: Result<(), Error> },
    Executed { executed: Box<(ReplyTo, Outcome)>, bytes: usize },
    SessionLost { link: LinkKey, session: SessionId },
    Nothing,
}

#[derive(Default)]
pub(super) struct Jobs {
    /// Each job also returns whether it was a write.
    running: FuturesUnordered<BoxFuture<'static, (Done, bool)>>,
    writes: usize,
}

impl Jobs {
    /// Starts a job that a shutdown may cancel.
    pub(super) fn wait(&mut self, job: impl Future<Output = Done> + Send + 'static) {
        self.running.push(job.map(|done| (done, false)).boxed());
    }

    /// Starts a job that a shutdown waits for.
    pub(super) fn write(&mut self, job: impl Future<Output = Done> + Send + 'static) {
        self.writes += 1;
        self.running.push(job.map(|done| (done, true)).boxed());
    }

    pub(super) fn has_writes(&self) -> bool {
        self.writes > 0
    }

    pub(super) async fn next(&mut self) -> Option<Done> {
        let (done, is_write) = self.running.next().await?;
        self.writes -= usize::from(is_write);
        Some(done)
    }
}

/// Cancels one job's wait, also if the job has not started to wait yet.
#[derive(Debug, Clone, Default)]
pub(super) struct Cancel(Arc<Notify>);

impl Cancel {
    pub(super) fn cancel(&self) {
        self.0.notify_one();
    }

    pub(super) async fn cancelled(&self) {
        self.0.notified().await;
    }
}
