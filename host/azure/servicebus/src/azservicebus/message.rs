//! Converts between the crate's messages and Sprag's. They use different AMQP libraries, so it goes through bytes.

use ::azservicebus::{ServiceBusMessage, ServiceBusReceivedMessage, receiver::DeadLetterOptions};
use bytes::Bytes;
use fe2o3_amqp_types_014::messaging::{
    Body, Data, Message as AmqpMessage,
    message::__private::{Deserializable, Serializable},
};
use serde_amqp_014::Value;
use sprag_core::message::{Delivery, LockToken, Message, Origin};
use sprag_transport::Error;

use crate::{
    config::EntitySettings,
    fault::Fault,
    message::{self, Received},
};

/// The crate can send only a body of one data section.
pub(super) fn to_crate(message: &Message) -> Result<ServiceBusMessage, Error> {
    let bytes = message::encode(message);
    let decoded: Result<Deserializable<AmqpMessage<Data>>, _> = serde_amqp_014::from_slice(&bytes);
    decoded.map(|message| ServiceBusMessage::from_raw_amqp_message(message.0)).map_err(|error| {
        Error::Refused(format!("the client `azservicebus` sends bodies of one section of data only: {error}"))
    })
}

pub(super) fn to_delivery(
    message: &ServiceBusReceivedMessage,
    lock: LockToken,
    source: &EntitySettings,
) -> Result<Delivery, Fault> {
    let raw: &AmqpMessage<Body<Value>> = message.raw_amqp_message();
    let unreadable = |problem: String| Fault::Refused(format!("a message cannot be read: {problem}"));
    let bytes = serde_amqp_014::to_vec(&Serializable(raw)).map_err(|error| unreadable(error.to_string()))?;
    let mut received = Received::read(Bytes::from(bytes)).map_err(|error| unreadable(error.to_string()))?;
    Ok(received.take_delivery(lock, Origin::Main, source.max_delivery_count))
}

pub(super) fn dead_letter_options(reason: String, description: String) -> DeadLetterOptions {
    DeadLetterOptions {
        dead_letter_reason: Some(reason),
        dead_letter_error_description: Some(description),
        properties_to_modify: None,
    }
}
