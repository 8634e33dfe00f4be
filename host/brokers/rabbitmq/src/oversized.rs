//! Moves a message that exceeds `max_message_size` to a side queue on RabbitMQ.
//!
//! Rejecting the message would discard it unless its queue has a dead-letter exchange, which AMQP cannot reveal.

use std::time::Duration;

use lapin::{
    BasicProperties, Confirmation,
    message::Delivery,
    options::{BasicPublishOptions, ConfirmSelectOptions},
    types::{AMQPValue, FieldTable, ShortString},
};
use sprag_connector::TOO_LARGE;
use sprag_core::message::Message;
use sprag_engine::{Inbound, Rejection};
use tokio::time::sleep;

use crate::{
    Broker, Error, SourceOptions,
    connection::short,
    mapping::ROUTING_HEADERS,
    publisher::BLOCKED,
    topology::{Entity, Existence, TopologyClient},
};

const TIMEOUT: Duration = Duration::from_secs(60);
const ALARM_POLL: Duration = Duration::from_secs(2);
const PERSISTENT: u8 = 2;

pub(crate) fn side_queue(options: &SourceOptions) -> String {
    format!("{}.sprag-oversized", options.queue)
}

/// Returns once RabbitMQ has confirmed the copy. It has its own connection, which a resource alarm may block.
pub(crate) async fn copy(broker: &Broker, options: &SourceOptions, delivery: &Delivery) -> Result<(), Error> {
    let client = TopologyClient::connect(broker).await?;
    // The alarm may last until this source has emptied its queue.
    let alarm = async {
        while !client.0.status().blocked() {
            sleep(ALARM_POLL).await;
        }
    };
    let result = tokio::select! {
        biased;
        result = publish(&client, options, delivery) => result,
        () = alarm => Err(Error::Unavailable(BLOCKED.to_owned())),
        () = sleep(TIMEOUT) => Err(Error::Unavailable(format!("RabbitMQ did not confirm it within {TIMEOUT:?}"))),
    };
    client.close().await;
    result
}

async fn publish(client: &TopologyClient, options: &SourceOptions, delivery: &Delivery) -> Result<(), Error> {
    let name = side_queue(options);
    let queue = Entity::Queue { name: name.clone(), kind: options.queue_type.clone(), is_ordered: false };
    if client.inspect(&queue).await? == Existence::Missing {
        client.create(&queue).await?;
    }
    let channel = client.0.channel().await?;
    channel.confirm_select(ConfirmSelectOptions::default()).await?;
    let mandatory = BasicPublishOptions { mandatory: true, immediate: false };
    let confirm = channel.basic_publish("".into(), short(&name)?, mandatory, &delivery.data, properties(delivery));
    match confirm.await?.await? {
        Confirmation::Ack(None) => Ok(()),
        _ => Err(Error::Unavailable("the queue is full or unavailable".to_owned())),
    }
}

/// Moves into headers whatever RabbitMQ would act on: it would expire the copy, route it elsewhere or refuse its user.
fn properties(Delivery { exchange, routing_key, properties: original, .. }: &Delivery) -> BasicProperties {
    type Setter = fn(BasicProperties, ShortString) -> BasicProperties;
    let renamed = |name: &str| ShortString::from(format!("sprag-original-{name}"));
    let mut headers = FieldTable::default();
    for (name, value) in original.headers().iter().flatten() {
        let is_routing = ROUTING_HEADERS.contains(&name.as_str());
        headers.insert(if is_routing { renamed(name.as_str()) } else { name.clone() }, value.clone());
    }
    for (name, text) in [
        ("exchange", Some(exchange)),
        ("routing-key", Some(routing_key)),
        ("expiration", original.expiration().as_ref()),
        ("user-id", original.user_id().as_ref()),
    ] {
        if let Some(text) = text {
            headers.insert(renamed(name), AMQPValue::LongString(text.as_str().into()));
        }
    }
    let mut copy = BasicProperties::default().with_delivery_mode(PERSISTENT).with_headers(headers);
    let texts: [(&Option<ShortString>, Setter); 7] = [
        (original.message_id(), BasicProperties::with_message_id),
        (original.kind(), BasicProperties::with_type),
        (original.content_type(), BasicProperties::with_content_type),
        (original.content_encoding(), BasicProperties::with_content_encoding),
        (original.correlation_id(), BasicProperties::with_correlation_id),
        (original.reply_to(), BasicProperties::with_reply_to),
        (original.app_id(), BasicProperties::with_app_id),
    ];
    for (text, set) in texts {
        if let Some(text) = text {
            copy = set(copy, text.clone());
        }
    }
    if let Some(priority) = original.priority() {
        copy = copy.with_priority(*priority);
    }
    if let Some(timestamp) = original.timestamp() {
        copy = copy.with_timestamp(*timestamp);
    }
    copy
}

/// `outcome` says where the message is now.
pub(crate) fn rejection(size: u64, options: &SourceOptions, outcome: &str) -> Rejection {
    let limit = options.max_message_size;
    let description = format!("the message has {size} bytes and `max_message_size` is {limit}; {outcome}");
    Rejection { reason: TOO_LARGE.to_owned(), description }
}

/// The dead letter for a message that was moved. It has its own id and type: if it is replayed, no handler may take it
/// for the message, and the inbox must not record the message's id.
pub(crate) fn notice(Delivery { properties, .. }: Delivery, rejection: Rejection) -> Inbound {
    let message = Message {
        message_id: properties.message_id().as_ref().map(|id| format!("{id}:oversized").into()),
        subject: Some("sprag.oversized".into()),
        ..Message::default()
    };
    Inbound { message: message.into(), rejection: Some(rejection) }
}
