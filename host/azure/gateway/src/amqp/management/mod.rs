//! Requests to an entity (`$management`): what links cannot do.
//!
//! Start at [`carry_out`]. A request is a map, and so is its answer; the names in them are Azure's. Each group of operations has its file.

mod body;
mod messages;
mod request;
mod rules;
mod sessions;

use sprag_core::message::LockToken;
use sprag_embedded::Operation;

use super::{context::Context, failure::Failure};
use crate::access::Right;
pub(crate) use request::{Answer, Request};

/// What has become of a request.
pub(crate) struct Outcome {
    pub(crate) answer: Result<Answer, Failure>,
    /// Messages that were settled. A failure has some too, where others could not be.
    pub(crate) settled: Vec<LockToken>,
}

/// The operation without its vendor.
fn name(operation: &str) -> &str {
    operation.strip_prefix("com.microsoft:").unwrap_or(operation)
}

/// The right that an operation needs. Rules need no more than receiving does, as on Azure.
pub(crate) fn right(operation: &str) -> Right {
    match name(operation) {
        "schedule-message" | "cancel-scheduled-message" => Right::Send,
        _ => Right::Listen,
    }
}

pub(crate) async fn carry_out(context: &Context, request: Request) -> Outcome {
    let mut settled = Vec::new();
    let answer = answer(context, request, &mut settled).await;
    Outcome { answer, settled }
}

async fn answer(context: &Context, request: Request, settled: &mut Vec<LockToken>) -> Result<Answer, Failure> {
    let admit = |operation| context.engine.meter().admit(operation).map(|()| &request);
    match name(&request.operation) {
        "peek-message" => messages::peek(context, admit(Operation::Peek)?).await,
        "receive-by-sequence-number" => messages::receive_deferred(context, admit(Operation::ReceiveDeferred)?).await,
        "update-disposition" => {
            messages::update_disposition(context, admit(Operation::UpdateDisposition)?, settled).await
        }
        "batch-delete-messages" => messages::delete(context, admit(Operation::DeleteMessages)?).await,
        "renew-lock" => messages::renew(context, admit(Operation::RenewLock)?),
        "schedule-message" => messages::schedule(context, admit(Operation::Schedule)?).await,
        "cancel-scheduled-message" => messages::cancel(context, admit(Operation::CancelScheduled)?).await,
        "renew-session-lock" => sessions::renew(admit(Operation::RenewSessionLock)?),
        "get-session-state" => sessions::state(admit(Operation::GetSessionState)?),
        "set-session-state" => sessions::set_state(admit(Operation::SetSessionState)?).await,
        "get-message-sessions" => sessions::list(context, admit(Operation::ListSessions)?),
        "add-rule" => rules::add(context, admit(Operation::Rules)?).await,
        "remove-rule" => rules::remove(context, admit(Operation::Rules)?).await,
        "enumerate-rules" => rules::list(context, admit(Operation::Rules)?),
        _ => Err(Failure::not_implemented(format!("{} is not an operation of this broker", request.operation))),
    }
}
