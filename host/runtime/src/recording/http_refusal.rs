//! What the network did to make the host refuse a request.

use serde::{Deserialize, Serialize};

use super::value::{Visitor, visit_text};

/// The cause of a refusal that does not follow from the request and the configuration alone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HttpRefusal {
    /// The name resolved to these addresses, which need their own grant. They are text, so that they can be redacted.
    Addresses(Vec<String>),
    /// The response's body exceeded `limits.http_bytes`.
    TooLarge {
        limit: usize,
        after_decompression: bool,
        /// The handler may have seen the start of the body, which is not recorded.
        is_partly_read: bool,
    },
}

impl HttpRefusal {
    pub(super) fn visit(&mut self, visit: &mut Visitor<'_>) {
        if let Self::Addresses(addresses) = self {
            addresses.iter_mut().for_each(|address| visit_text(address, visit));
        }
    }
}
