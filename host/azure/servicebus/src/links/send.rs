//! A send link, and the task that owns its AMQP sender.
//!
//! Several messages go as a batch, in which each data section is one encoded message; the broker takes all or none.
//! A single message goes in the standard format, because a batch is limited to 1 MB even where a message is not.

use std::time::Duration;

use fe2o3_amqp::{Sendable, Sender, link::SendError};
use fe2o3_amqp_types::messaging::{
    Batch, Body, Data, Message as AmqpMessage, MessageAnnotations, MessageId, Outcome, Properties,
    message::__private::Deserializable,
};
use fe2o3_amqp_types::primitives::{LazyValue, Symbol};
use sprag_amqp::message::BATCH_FORMAT;
use sprag_core::message::Message;
use tokio::sync::{mpsc, oneshot};

use crate::{
    connection::amqp::{Connection, start_transfer},
    fault::{Fault, within},
    message,
};

/// Batches that wait to be written.
const QUEUE: usize = 64;
/// How many operation timeouts a send may take. A slow broker still stores a transfer that has timed out, so its retry
/// would be a duplicate. A dead connection ends the wait earlier, at its idle timeout.
const TIMEOUT_FACTOR: u32 = 10;

pub(super) struct SendLink {
    jobs: mpsc::Sender<Job>,
    timeout: Duration,
}

struct Job {
    transfer: Sendable<Body<LazyValue>>,
    done: oneshot::Sender<Result<(), Fault>>,
}

impl SendLink {
    pub(super) async fn open(connection: &Connection, path: &str) -> Result<Self, Fault> {
        let name = connection.names.unique("send");
        let (sender, session) =
            connection.attach(async |session| connection.attach_sender(session, &name, path).await).await?;
        let (jobs, queue) = mpsc::channel(QUEUE);
        tokio::spawn(async move {
            write(sender, queue).await;
            drop(session);
        });
        Ok(Self { jobs, timeout: connection.timeout * TIMEOUT_FACTOR })
    }

    pub(super) fn is_open(&self) -> bool {
        !self.jobs.is_closed()
    }

    /// Returns when the broker has stored the messages. It stores all or none, also if the caller is cancelled.
    pub(super) async fn send(&self, messages: &[Message]) -> Result<(), Fault> {
        let gone = || Fault::gone("the link for sending is closed");
        let (done, outcome) = oneshot::channel();
        let job = Job { transfer: transfer(messages), done };
        let sent = async {
            self.jobs.send(job).await.map_err(|_| gone())?;
            outcome.await.map_err(|_| gone())?
        };
        within(self.timeout, sent).await
    }
}

fn transfer(messages: &[Message]) -> Sendable<Body<LazyValue>> {
    // The AMQP library alters a message that has no body or has a footer. A batch carries those unchanged.
    if let [single] = messages
        && let Ok(Deserializable(decoded)) =
            serde_amqp::from_slice::<Deserializable<AmqpMessage<Body<LazyValue>>>>(&message::encode(single))
        && !decoded.body.is_empty()
        && decoded.footer.is_none()
    {
        return Sendable::builder().message(decoded).build();
    }
    Sendable::builder().message(batch(messages)).message_format(BATCH_FORMAT).build()
}

/// As in the SDKs, the envelope has the first message's id, session and partition key, which select the partition.
fn batch(messages: &[Message]) -> AmqpMessage<Body<LazyValue>> {
    let sections: Vec<_> = messages.iter().map(|one| Data(message::encode(one).into())).collect();
    let mut properties = Properties::new();
    let mut annotations = MessageAnnotations::builder();
    if let Some(first) = messages.first() {
        properties.message_id = first.message_id.as_ref().map(|id| MessageId::String(id.to_string()));
        properties.group_id = first.session_id.as_ref().map(|id| id.to_string());
        if let Some(key) = &first.partition_key {
            let name = Symbol::from(sprag_messages::annotations::PARTITION_KEY.as_str());
            annotations = annotations.insert(name, key.to_string());
        }
    }
    AmqpMessage::builder()
        .message_annotations(Some(annotations.build()))
        .properties(Some(properties))
        .body(Body::Data(Batch::new(sections)))
        .build()
}

async fn write(mut sender: Sender, mut queue: mpsc::Receiver<Job>) {
    let mut is_first = true;
    loop {
        let job = tokio::select! {
            job = queue.recv() => job,
            // The broker detaches idle links. Ending now makes the next send open a new one.
            error = sender.on_detach() => {
                tracing::debug!(%error, "a link for sending is closed");
                return;
            }
        };
        let Some(Job { transfer, done }) = job else { break };
        // The caller has given up, and may send these messages again.
        if done.is_closed() {
            continue;
        }
        match start_transfer(&mut sender, &transfer, std::mem::take(&mut is_first)).await {
            Ok(outcome) => {
                tokio::spawn(async move { drop(done.send(to_result(outcome.await))) });
            }
            Err(error) => {
                let is_closed = !error.recovery().link_is_usable();
                drop(done.send(Err(error.into())));
                if is_closed {
                    return;
                }
            }
        }
    }
    if let Err(error) = sender.close().await {
        tracing::debug!(%error, "a sender link did not close cleanly");
    }
}

fn to_result(outcome: Result<Outcome, SendError>) -> Result<(), Fault> {
    match outcome? {
        Outcome::Accepted(_) => Ok(()),
        Outcome::Rejected(rejected) => Err(match rejected.error {
            Some(error) => error.into(),
            None => Fault::Refused("the broker rejected the message without a reason".to_owned()),
        }),
        // The message itself is valid, so the caller may retry.
        Outcome::Released(_) | Outcome::Modified(_) => {
            Err(Fault::broker("amqp:released", "the broker did not accept the message"))
        }
    }
}
