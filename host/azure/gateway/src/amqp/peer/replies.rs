//! A link on which the client receives the responses to its requests.

use std::collections::VecDeque;

use bytes::Bytes;
use sprag_amqp::{
    connection::{Connection, LinkKey, Outgoing, SessionKey},
    message::{MessageId, Properties, write_application_properties, write_value},
    value::{Map, Value},
};

use crate::amqp::{
    address::{Place, path_of},
    failure::Failure,
    management::Answer,
};

/// A link is detached when more responses than this wait for its credit.
const MAX_WAITING: usize = 1_000;

/// Where a request came from.
pub(in crate::amqp) struct ReplyTo {
    pub(super) session: SessionKey,
    /// `None` for `$cbs`.
    pub(super) place: Option<Place>,
    pub(super) address: Option<String>,
    pub(super) correlation_id: Option<MessageId>,
}

impl ReplyTo {
    pub(super) fn encode(&self, answer: &Result<Answer, Failure>) -> Bytes {
        let mut out = Vec::new();
        let (correlation_id, to) = (self.correlation_id.clone(), self.address.clone());
        Properties { correlation_id, to, ..Properties::default() }.write(&mut out);
        let (status, text, condition, body) = match answer {
            Ok(answer) => (answer.status, answer.text, None, &answer.body),
            Err(failure) => (failure.status, failure.text.as_str(), Some(&failure.condition), &Value::Map(Map::new())),
        };
        // `$cbs` and `$management` spell these keys differently.
        let keys = match self.place {
            None => ["status-code", "status-description", "error-condition"],
            Some(_) => ["statusCode", "statusDescription", "errorCondition"],
        };
        let values = [Value::Int(status), Value::from(text)].into_iter().chain(condition.cloned().map(Value::Symbol));
        write_application_properties(&mut out, &keys.into_iter().map(str::to_owned).zip(values).collect());
        write_value(&mut out, body);
        out.into()
    }
}

pub(super) struct Replies {
    link: LinkKey,
    address: Option<String>,
    waiting: VecDeque<Bytes>,
    sent: u64,
}

impl Replies {
    pub(super) fn new(link: LinkKey, address: Option<String>) -> Self {
        Self { link, address, waiting: VecDeque::new(), sent: 0 }
    }

    /// How well this link, which is attached to `place`, suits a response; `None` if it does not. The criteria are, in
    /// order: the same address, the same path, the same node, the same AMQP session.
    pub(super) fn rank(&self, place: Option<&Place>, to: &ReplyTo) -> Option<[bool; 4]> {
        let addresses = self.address.as_deref().zip(to.address.as_deref());
        let same_address = addresses.is_some_and(|(own, wanted)| own == wanted);
        // azservicebus uses addresses without a path, which differ only in their host.
        let same_path = addresses.is_some_and(|(own, to)| !path_of(own).is_empty() && path_of(own) == path_of(to));
        let rank = [same_address, same_path, place == to.place.as_ref(), self.link.session() == to.session];
        rank[..3].contains(&true).then_some(rank)
    }

    /// Sends a response, or queues it until there is credit. An error means that the link must be detached.
    pub(super) fn send(&mut self, amqp: &mut Connection, response: Bytes) -> Result<(), Failure> {
        if self.waiting.len() == MAX_WAITING {
            return Err(Failure::too_many(format!("{MAX_WAITING} responses are waiting for link credit")));
        }
        self.waiting.push_back(response);
        self.flush(amqp);
        Ok(())
    }

    pub(super) fn handle_credit(&mut self, amqp: &mut Connection, drain: bool) {
        self.flush(amqp);
        if drain {
            // Fails if the client has detached.
            let _ = amqp.drained(self.link);
        }
    }

    fn flush(&mut self, amqp: &mut Connection) {
        while amqp.credit(self.link) > 0
            && let Some(payload) = self.waiting.pop_front()
        {
            self.sent += 1;
            let tag = Bytes::copy_from_slice(&self.sent.to_be_bytes());
            if let Err(error) = amqp.deliver(self.link, Outgoing { tag, payload, format: 0, settled: true }) {
                tracing::debug!(%error, "cannot send a response");
            }
        }
    }
}
