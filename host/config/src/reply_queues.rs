//! `reply_queues`: the queues that a requester may name, although they are not among the endpoint's destinations.

use sprag_core::ids::EntityName;

use crate::{document::Node, settings::endpoint::Endpoint};

/// RabbitMQ's limit, which is below that of Service Bus.
const MAX_NAME_BYTES: usize = 255;

impl Endpoint {
    /// The destination of its replies in the outbox, if it has `reply_queues` on RabbitMQ. Their `to` is the queue.
    pub fn reply_outbox(&self) -> Option<EntityName> {
        (self.rabbitmq.is_some() && !self.reply_queues.is_empty()).then(|| self.reply_queues_name())
    }

    /// The one name under which the outbox and scenarios show the queues of all requesters.
    pub fn reply_queues_name(&self) -> EntityName {
        format!("{}.reply-queues", self.name).into()
    }

    /// `is_taken` tells whether the file declares a destination with that name.
    pub(crate) fn check_reply_queues(&self, node: &Node<'_>, is_taken: impl Fn(&EntityName) -> bool) {
        if self.kafka.is_some() {
            node.forbid(&["reply_queues"], |key| format!("Kafka has no `{key}`; list the reply topics in `topics`"));
        }
        if let Some(name) = self.reply_outbox().filter(is_taken) {
            node.reject("reply_queues", format!("`reply_queues` needs the name {name:?}; rename that destination"));
        }
    }
}

/// Checks a queue that a requester has named against an endpoint's patterns.
pub fn check_reply_queue(patterns: &[String], queue: &str) -> Result<(), String> {
    // These could make a broker read the name as the address of a queue that no pattern matches.
    let is_delimiter = |character: char| character.is_control() || "?#%\\".contains(character);
    if queue.len() > MAX_NAME_BYTES || queue.contains(is_delimiter) || queue.split('/').any(|part| part == "..") {
        return Err("the reply address is not a valid queue name".to_owned());
    }
    if patterns.iter().any(|pattern| matches(pattern, queue)) {
        return Ok(());
    }
    Err(format!("to allow replies to the queue {queue:?}, add a matching pattern to the endpoint's `reply_queues`"))
}

fn matches(pattern: &str, name: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else { return pattern == name };
    let (middle, end) = rest.rsplit_once('*').unwrap_or(("", rest));
    let between = name.strip_prefix(start).and_then(|name| name.strip_suffix(end));
    between.and_then(|text| middle.split('*').try_fold(text, |text, part| Some(text.split_once(part)?.1))).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_must_match_a_whole_pattern() {
        let patterns = ["amq.gen-*", "*_bus_*", "billing", "a*b*a"].map(str::to_owned);
        for queue in ["amq.gen-lrHMfYQJVz9a2Jh5jcgRJw", "host_app_bus_474oyy8jb134j6izbdxs16hjgx", "billing", "aba"] {
            assert_eq!(check_reply_queue(&patterns, queue), Ok(()));
        }
        for queue in ["payroll", "my.amq.gen-1", "billing2", "a", "aa", "ab"] {
            assert!(check_reply_queue(&patterns, queue).unwrap_err().contains("`reply_queues`"), "{queue}");
        }
        for queue in ["payroll?_bus_", "payroll#_bus_", "_bus_/../payroll", "_bus_\n", &"_bus_".repeat(52)] {
            assert!(check_reply_queue(&patterns, queue).unwrap_err().contains("not a valid queue name"), "{queue}");
        }
    }
}
