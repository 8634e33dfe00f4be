//! Keeps a session from continuing without a message that its source could not read or store.

use std::sync::Arc;

use sprag_core::{
    message::Message,
    unreadable::{self, check_size, mark},
};
use sprag_engine::{Inbound, Rejection};

/// The reason that the engines give for a message over a queue's `max_message_size`.
pub const TOO_LARGE: &str = "MessageSizeExceeded";

/// Adds a converted message to a batch. If it was rejected and has a session, it is queued with a mark instead, so that
/// it fails in its turn and blocks the session. One that the queue would refuse stays a dead letter, and a
/// [`placeholder`] is queued for it. The engine does the same for a message without a rejection that its queue refuses.
pub fn push_in_order(batch: &mut Vec<Inbound>, inbound: Inbound, max_size: u64) {
    let (Some(rejection), Some(_)) = (&inbound.rejection, &inbound.message.session_id) else {
        return batch.push(inbound);
    };
    let marked = mark(Message::clone(&inbound.message), &rejection.reason, &rejection.description);
    if rejection.reason != TOO_LARGE && check_size(&marked, max_size).is_ok() {
        batch.push(Inbound { message: Arc::new(marked), rejection: None });
    } else {
        batch.push(placeholder(&inbound.message, rejection, max_size));
        batch.push(inbound);
    }
}

/// See [`unreadable::placeholder`].
pub fn placeholder(message: &Message, Rejection { reason, description }: &Rejection, max_size: u64) -> Inbound {
    Inbound { message: Arc::new(unreadable::placeholder(message, reason, description, max_size)), rejection: None }
}

#[cfg(test)]
mod tests {
    use sprag_core::message::{Body, Value, property};

    use super::*;

    const MAX_SIZE: u64 = 1_024;

    fn pushed(reason: &str, change: impl FnOnce(&mut Message)) -> Vec<Inbound> {
        let mut message = Message {
            message_id: Some("m".into()),
            session_id: Some("s".into()),
            body: Body::Data("body".into()),
            ..Message::default()
        };
        change(&mut message);
        let rejection = Some(Rejection { reason: reason.to_owned(), description: "why".to_owned() });
        let mut batch = Vec::new();
        push_in_order(&mut batch, Inbound { message: Arc::new(message), rejection }, MAX_SIZE);
        batch
    }

    #[test]
    fn an_unreadable_message_is_queued_whole_if_its_session_is_known() {
        let [queued] = &pushed("UnreadableRecord", |_| {})[..] else { panic!("expected one message") };
        assert_eq!((&queued.rejection, queued.message.body.len()), (&None, 4));
        assert_eq!(queued.message.text_property(property::UNREADABLE), Some("UnreadableRecord: why"));

        let [letter] = &pushed("NoSessionId", |it| it.session_id = None)[..] else { panic!("expected one message") };
        assert!(letter.rejection.is_some());
    }

    #[test]
    fn a_placeholder_fits_whichever_part_is_too_large() {
        let changes: [fn(&mut Message); 3] = [
            |message| message.body = Body::Data(vec![0; 2_000].into()),
            |message| message.set_property("large", Value::string("x".repeat(2_000))),
            |message| message.subject = Some("x".repeat(2_000).into()),
        ];
        for (change, reason) in changes.into_iter().flat_map(|it| [(it, TOO_LARGE), (it, "UnreadableRecord")]) {
            let batch = pushed(reason, |message| {
                message.set_property("small", Value::Int(1));
                change(message);
            });
            let [placeholder, letter] = &batch[..] else { panic!("expected two messages: {batch:?}") };
            assert_eq!((&placeholder.rejection, check_size(&placeholder.message, MAX_SIZE)), (&None, Ok(())));
            assert_eq!(placeholder.message.message_id, Some("m:placeholder".into()));
            assert_eq!(placeholder.message.property("small"), Some(&Value::Int(1)));
            assert!(letter.rejection.is_some() && !letter.message.body.is_empty());
        }
    }
}
