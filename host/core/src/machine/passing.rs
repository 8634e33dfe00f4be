//! Decides whether a session may continue without a message that no handler can process.

use super::{Arrival, Claim, Known, Rules, facts::PassRule};
use crate::{call::Ticket, outcome::kind};

/// Whether a message that no handler claims fails and blocks its session. Otherwise it becomes `unsupported`.
pub(super) fn blocks_if_unclaimed(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> bool {
    let is_unreadable = arrival.decoded.malformed.is_some();
    !is_exempt(rules, arrival, known) && (is_unreadable || rules.pass_rule == PassRule::Nothing)
}

/// Whether a dead letter with this reason fails and blocks its session instead. The SDKs return `bad-body` for any
/// payload that they cannot parse, so that reason is not the handler's decision to pass the message.
pub(super) fn blocks_if_dead_lettered(rules: &Rules, arrival: &Arrival, known: &Known<'_>, reason: &str) -> bool {
    reason == kind::BAD_BODY && !is_exempt(rules, arrival, known)
}

/// A caller gets the error. A workflow keeps waiting for a signal that it has rejected, and a block would park the
/// corrected one.
fn is_exempt(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> bool {
    let is_call = known.call.is_some() && Ticket::of(&arrival.message).is_some();
    let is_for_workflow = known.claim == Claim::UnreadableSignal || arrival.message.is_for_workflow();
    !rules.sessions || rules.pass_rule == PassRule::Everything || is_call || is_for_workflow
}
