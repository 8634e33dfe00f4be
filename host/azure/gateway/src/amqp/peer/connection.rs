//! The state that all links of a connection share.

use std::{collections::HashMap, sync::Arc};

use sprag_amqp::{
    connection::{self as protocol, IncomingKey, LinkKey, OutgoingKey},
    performative::{AmqpError, DeliveryState},
};
use sprag_core::message::LockToken;
use tokio::time::Instant;

use super::{
    idle::{Idle, Limits},
    jobs::Jobs,
};
use crate::amqp::{context::Context, permission::Permissions};

/// Reading and fetching pause while this many bytes wait to be written to the client.
const OUTPUT_LIMIT: usize = 1 << 20;

/// A locked message that the client holds.
pub(super) struct Unsettled {
    pub(super) link: LinkKey,
    pub(super) delivery: OutgoingKey,
    /// A settlement is in flight, and will report whether the lock was lost.
    pub(super) is_settling: bool,
}

pub(super) struct Connection {
    pub(super) context: Arc<Context>,
    pub(super) amqp: protocol::Connection,
    pub(super) jobs: Jobs,
    pub(super) idle: Idle<LinkKey>,
    pub(super) permissions: Permissions,
    pub(super) unsettled: HashMap<LockToken, Unsettled>,
    /// Receivers that paused because the output buffer was full.
    pub(super) awaiting_output: Vec<LinkKey>,
    /// The size of the transfers that the engine has yet to commit.
    pub(super) uncommitted_bytes: usize,
    /// Jobs that are deleting messages for receive-and-delete links.
    pub(super) deletions: usize,
    pub(super) is_stopping: bool,
}

// The protocol's commands fail only if the link or connection is already gone, and then no client awaits the frame.
impl Connection {
    pub(super) fn new(context: Arc<Context>) -> Self {
        let (config, now) = (&context.config, Instant::now());
        Self {
            amqp: protocol::Connection::new(Arc::clone(&context.protocol), now.into_std()),
            jobs: Jobs::default(),
            idle: Idle::new(Limits { link: config.link_idle, connection: config.connection_idle }, now),
            permissions: Permissions::new(config.access.clone()),
            unsettled: HashMap::new(),
            awaiting_output: Vec::new(),
            uncommitted_bytes: 0,
            deletions: 0,
            is_stopping: false,
            context,
        }
    }

    pub(super) fn is_output_full(&self) -> bool {
        self.amqp.output_len() >= OUTPUT_LIMIT
    }

    /// Restarts a link's idle timeout.
    pub(super) fn touch(&mut self, link: LinkKey) {
        self.idle.touch(link, Instant::now());
    }

    /// Sends the outcome of a client's transfer. `delivery` is `None` if the client sent it settled.
    pub(super) fn settle_incoming(&mut self, delivery: Option<IncomingKey>, state: &DeliveryState) {
        if let Some(delivery) = delivery {
            let _ = self.amqp.settle_incoming(delivery, state);
        }
    }

    pub(super) fn settle_outgoing(&mut self, delivery: OutgoingKey, state: &DeliveryState) {
        let _ = self.amqp.settle_outgoing(delivery, Some(state));
    }

    pub(super) fn close(&mut self, error: AmqpError) {
        let _ = self.amqp.close(Some(error));
    }
}
