//! Lets an answer's turn also store the answers that are queued directly behind it.
//!
//! Every turn rewrites the list of open calls, so one turn for each answer would cost quadratic time. The later answers
//! are still delivered. They then find their calls answered, and change nothing.

use sprag_core::workflow::{Turn, control::Control};
use sprag_runtime::RunInput;

use super::{
    error::WorkflowError,
    input_backlog::first_durable_at,
    inputs,
    queued_input::{QueuePosition, peek_messages},
    services::WorkflowServices,
};
use crate::shared_commit::MAX_BYTES;

/// A record with fewer open calls costs less to rewrite than the queue does to read.
const MIN_OPEN_CALLS: usize = 32;

impl WorkflowServices {
    /// The delivery must be at the head of its session's queue, with no message parked. Only replies are taken, because
    /// no later message can replace one.
    pub(super) async fn keep_queued_answers(&self, turn: &mut Turn, delivery: &RunInput) -> Result<(), WorkflowError> {
        let mut bytes = delivery.message.body.len();
        // After a large reply, the next ones are probably too large to share a commit.
        if bytes > MAX_BYTES / MIN_OPEN_CALLS || turn.workflow().unanswered_calls().len() < MIN_OPEN_CALLS {
            return Ok(());
        }
        for queued in peek_messages(&self.config, &turn.workflow().session, &mut QueuePosition::default()).await? {
            let message = &queued.message;
            bytes += message.body.len();
            let is_reply = matches!(Control::of(message), Some(Control::Answer { failure: None, .. }));
            let call = message.message_id.as_ref().and_then(|id| turn.workflow().call_answered_by(id.as_str()));
            let Some(call) = call.filter(|_| is_reply && bytes <= MAX_BYTES) else { break };
            turn.keep_answer(call, Ok(inputs::data_of(message)), first_durable_at(message, queued.enqueued_at));
        }
        Ok(())
    }
}
