//! The dead-letter reasons of brokers and connectors.

use super::entry::{Group, Kind};

pub(super) const BROKERS: Group = Group {
    title: "Dead letters of brokers",
    page: "repair/failures.md",
    kinds: &[
        Kind {
            name: "MaxDeliveryCountExceeded",
            meaning: "The message was delivered `max_delivery_count` times without being settled.",
            advice: "Fix the receiver, then run `sprag dead-letters replay`.",
        },
        Kind {
            name: "TTLExpiredException",
            meaning: "The message's time to live expired before it was processed.",
            advice: "Replay the dead letter if it is still needed, or drop it. Raise the time to live, or process the \
                     backlog sooner.",
        },
        Kind {
            name: "MessageSizeExceeded",
            meaning: "The message is larger than the `max_message_size` of its source or forwarding target. A Kafka \
                      record is measured after decoding, and its dead letter keeps a value of up to 100 MiB.",
            advice: "Raise the limit, or have the producer send a smaller message. If the event `ID:placeholder` blocks \
                     its session, resubmit that with the message's `--body`, or skip it.",
        },
        Kind {
            name: "HeaderSizeExceeded",
            meaning: "Azure Service Bus found that the message's properties exceed its limit.",
            advice: "Send the message again with fewer or smaller properties, and drop the dead letter.",
        },
        Kind {
            name: "Session ID is null",
            meaning: "A message without a session id reached an entity that requires sessions.",
            advice: "Send the message again with a session id, and drop the dead letter.",
        },
        Kind {
            name: "InvalidMessage",
            meaning: "The entity does not accept the message, or its stored form cannot be read.",
            advice: "The description has the cause. Send a corrected message, and drop the dead letter.",
        },
        Kind {
            name: "RuleActionFailed",
            meaning: "The action of a subscription's rule failed for this message.",
            advice: "Correct the rule's action, or the property that it reads.",
        },
        Kind {
            name: "MaxTransferHopCountExceeded",
            meaning: "The message was forwarded too many times.",
            advice: "Remove the forwarding loop, or shorten the chain.",
        },
        Kind {
            name: "MessagingEntityNotFound",
            meaning: "The forwarding target does not exist.",
            advice: "Create the target or correct the forwarding, then replay the transfer dead letter.",
        },
        Kind {
            name: "MessagingEntityDisabled",
            meaning: "The forwarding target's status does not allow sends.",
            advice: "Enable the target, then replay the transfer dead letter.",
        },
        Kind {
            name: "QuotaExceeded",
            meaning: "The forwarding target is full.",
            advice: "Free space or raise `max_size`, then replay the transfer dead letter.",
        },
        Kind {
            name: "ForwardingFailed",
            meaning: "The forwarding target does not accept the message.",
            advice: "The description has the cause. Send a corrected message, and drop the transfer dead letter.",
        },
    ],
};

pub(super) const CONNECTORS: Group = Group {
    title: "Dead letters of connectors and NimBus",
    page: "repair/failures.md",
    kinds: &[
        Kind {
            name: "NoSessionId",
            meaning: "A Kafka record or RabbitMQ message lacks the value of `session_from`.",
            advice: "It cannot be replayed. Send it again with `--session` and the same id, type and body, then drop \
                     the dead letter.",
        },
        Kind {
            name: "UnreadableRecord",
            meaning: "A Kafka record has a key, value or envelope that cannot be decoded. A record without a type gets \
                      this reason if `type_from` is set or its value needs a schema registry.",
            advice: "Correct the producer, or the source's format and registry settings.",
        },
        Kind {
            name: "UnreadableHeader",
            meaning: "A Kafka record's headers cannot be parsed, or a RabbitMQ header is nested over 16 levels.",
            advice: "Correct the producer's headers.",
        },
        Kind {
            name: "UnreadableProperties",
            meaning: "A RabbitMQ message's AMQP properties cannot be parsed. Their bytes are in the property \
                      `unreadable-properties`.",
            advice: "Make the producer use UTF-8 for ids and header names.",
        },
        Kind {
            name: "UndecodableMessage",
            meaning: "A message from Azure Service Bus cannot be decoded. If its session id is readable, it fails as \
                      `bad-body` instead, with its encoded form as the body.",
            advice: "The description has the cause. Correct the producer, and send the message again.",
        },
        Kind {
            name: "RetryFromDirectMode",
            meaning: "An endpoint on Azure Service Bus scheduled this retry in direct mode, before its mode changed.",
            advice: "Drop the dead letter. Its event was resolved before the change.",
        },
        Kind {
            name: "RoutingKeyRejectedException",
            meaning: "A NimBus event's routing key is missing, differs from its payload, or is not accepted by the \
                      endpoint. The full reason starts with `Permanent failure:`.",
            advice: "Drop the dead letter if another endpoint owns the key. Otherwise, correct `routing_keys` and \
                     resubmit the event.",
        },
        Kind {
            name: "No SessionId",
            meaning: "A `ProcessDeferredRequest` from NimBus names no session.",
            advice: "Drop the dead letter, and repeat the request with a session id.",
        },
    ],
};
