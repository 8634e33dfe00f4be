//! Reply addresses that a framework keeps in its envelope or headers, instead of the message's reply-to field.

use std::sync::Arc;

/// The sender has chosen it, so it is only used if the endpoint's `reply_queues` allows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplyTo {
    /// The framework's URL.
    pub address: Arc<str>,
    /// The queue in that URL. Its host is ignored: a reply stays on the broker that the endpoint reads.
    pub queue: Arc<str>,
    /// Whether the sender waits for a reply. Wolverine puts an address on every message.
    pub is_awaited: bool,
}

impl ReplyTo {
    /// `path` is the part of `address` that names the queue.
    pub(super) fn new(address: &str, path: &str, is_awaited: bool) -> Option<Self> {
        let queue = percent_encoding::percent_decode_str(path).decode_utf8().ok()?;
        (!queue.is_empty()).then(|| Self { address: address.into(), queue: queue.into(), is_awaited })
    }
}
