//! A link on which the client sends. A transfer is accepted once the engine has committed it.
//!
//! An error from [`send`] or [`acknowledge`] means that the link must be detached.

use bytes::Bytes;
use sprag_amqp::{
    connection::{Delivery, IncomingKey},
    message::{BATCH_FORMAT, batch},
    performative::DeliveryState,
};
use sprag_core::message::Message;
use sprag_embedded::{
    Operation,
    client::{Error, Target},
};

use super::{connection::Connection, jobs::Done};
use crate::amqp::{failure::Failure, message};

pub(super) fn send(conn: &mut Connection, target: Target, transfer: &Delivery) -> Result<(), Failure> {
    let (link, delivery, bytes) = (transfer.link, (!transfer.settled).then_some(transfer.key), transfer.payload.len());
    conn.touch(link);
    let messages = match admit(conn, transfer) {
        Ok(messages) => messages,
        Err(failure) => return acknowledge(conn, delivery, Err(failure)),
    };
    conn.uncommitted_bytes += bytes;
    conn.jobs.write(async move {
        let result = target.send(messages).await.map(drop).map_err(Failure::from);
        Done::Sent { link, delivery, bytes, result }
    });
    Ok(())
}

pub(super) fn acknowledge(
    conn: &mut Connection,
    delivery: Option<IncomingKey>,
    result: Result<(), Failure>,
) -> Result<(), Failure> {
    let Err(failure) = result else {
        conn.settle_incoming(delivery, &DeliveryState::Accepted);
        return Ok(());
    };
    tracing::debug!(condition = %failure.condition, text = %failure.text, "a message was rejected");
    conn.settle_incoming(delivery, &failure.to_rejection());
    if failure.ends_link() { Err(failure) } else { Ok(()) }
}

/// Decodes a transfer, unless it is transactional, is throttled, exceeds the emulated tier's batch size, or has a
/// reply address that the client's keys do not reach.
fn admit(conn: &Connection, transfer: &Delivery) -> Result<Vec<Message>, Failure> {
    let engine = &conn.context.engine;
    if matches!(transfer.state, Some(DeliveryState::Transactional { .. })) {
        return Err(Failure::transactions());
    }
    engine.meter().admit(Operation::Send)?;
    let is_batch = transfer.format == BATCH_FORMAT;
    if let Some(tier) = engine.tier().filter(|_| is_batch) {
        let (size, limit) = (transfer.payload.len() as u64, tier.max_batch_size());
        if size > limit {
            let problem = format!("the batch has {size} bytes; Service Bus {tier:?} allows {limit}");
            return Err(Error::TooLarge(problem).into());
        }
    }
    // Without a copy, the messages would keep the larger read buffer alive.
    let payload = Bytes::copy_from_slice(&transfer.payload);
    let messages: Vec<Message> = match is_batch {
        true => batch(payload)?.messages.into_iter().map(message::read_checked).collect::<Result<_, _>>()?,
        false => vec![message::read_checked(payload)?],
    };
    if messages.iter().any(|message| message.reply_to.is_some()) {
        conn.permissions.reply_scope().check(&messages)?;
    }
    engine.meter().record_messages(Operation::Send, messages.len());
    Ok(messages)
}
