//! The confirmation of a send.

use sprag_core::ids::SequenceNumber;

/// The confirmation of one sent message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receipt {
    pub sequence: SequenceNumber,
    /// The message was discarded, because it matched no subscription.
    pub is_unmatched: bool,
    /// Duplicate detection has dropped the message, or one of its copies.
    pub is_duplicate: bool,
}
