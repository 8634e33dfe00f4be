//! Publishes persistent 1 KB messages for `guests/test/counter`, with confirms, to the sessions in turn.

use std::{collections::VecDeque, ops::Range};

use lapin::{
    BasicProperties, Channel, Confirmation,
    options::{BasicPublishOptions, ConfirmSelectOptions},
    types::{AMQPValue, FieldTable},
};

use crate::{Result, SESSION_HEADER};

const MAX_UNCONFIRMED: usize = 1000;
const PERSISTENT: u8 = 2;

pub(crate) async fn run(channel: &Channel, queue: &str, sessions: u64, numbers: Range<u64>) -> Result {
    channel.confirm_select(ConfirmSelectOptions::default()).await?;
    let options = BasicPublishOptions { mandatory: true, ..BasicPublishOptions::default() };
    let mut unconfirmed = VecDeque::new();
    for number in numbers {
        let mut headers = FieldTable::default();
        headers.insert(SESSION_HEADER.into(), AMQPValue::LongString(format!("s{}", number % sessions).into()));
        let properties = BasicProperties::default()
            .with_message_id(format!("m{number}").into())
            .with_type("Count".into())
            .with_delivery_mode(PERSISTENT)
            .with_headers(headers);
        let mut body = format!("{}\n", number / sessions + 1).into_bytes();
        body.resize(1024, b'x');
        unconfirmed.push_back(channel.basic_publish("".into(), queue.into(), options, &body, properties).await?);
        if unconfirmed.len() == MAX_UNCONFIRMED
            && let Some(oldest) = unconfirmed.pop_front()
        {
            check(oldest.await?)?;
        }
    }
    for confirm in unconfirmed {
        check(confirm.await?)?;
    }
    Ok(())
}

fn check(confirmation: Confirmation) -> Result {
    match confirmation {
        Confirmation::Ack(None) => Ok(()),
        other => Err(format!("RabbitMQ did not accept a message: {other:?}").into()),
    }
}
