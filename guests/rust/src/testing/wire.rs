//! The contract's values in the JSON of the pipe. host/scenarios/src/test_host/wire.rs in Sprag's repository defines it.

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::run::Run;
use crate::bindings::sprag::handler::types::{DeadLetter, Failed, Transient};
use crate::bindings::sprag::handler::workflow::{
    Document, Ending, Membership, Note, Operation, Phase, Problem, Progress, Request, Signal,
};
use crate::{Failure, Message, Success};

pub(super) fn read<T: DeserializeOwned>(value: &Value) -> T {
    T::deserialize(value)
        .unwrap_or_else(|error| panic!("the host has sent {value}, which this SDK cannot read: {error}"))
}

pub(super) fn variant(tag: &str, value: Value) -> Value {
    Value::from_iter([("tag", tag.into()), ("val", value)])
}

pub(super) fn from_document(document: Option<&Document>) -> Value {
    document.map_or(Value::Null, |it| json!({ "contentType": it.content_type, "body": it.body }))
}

pub(super) fn to_document(value: &Value) -> Option<Document> {
    value.is_object().then(|| Document { content_type: read(&value["contentType"]), body: read(&value["body"]) })
}

pub(super) fn to_signal(message: Message) -> Signal {
    let raw = crate::bindings::Message {
        message_id: message.message_id,
        event_id: message.event_id,
        event_type: message.event_type,
        session_id: message.session_id,
        correlation_id: message.correlation_id,
        content_type: message.content_type,
        subject: message.subject,
        reply_to: message.reply_to,
        enqueued_at: message.enqueued_at,
        properties: message.properties,
        body: message.body,
        body_kind: message.body_kind,
    };
    Signal { message: raw, payload: message.unwrapped }
}

pub(super) fn to_problem(value: &Value) -> Problem {
    Problem { kind: read(&value["kind"]), text: read(&value["text"]) }
}

pub(super) fn to_progress(value: &Value) -> Progress {
    let phase = match value["phase"].as_str() {
        Some("running") => Phase::Running,
        Some("completed") => Phase::Completed,
        Some("cancelled") => Phase::Cancelled,
        _ => Phase::Failed,
    };
    Progress {
        phase,
        status: to_document(&value["status"]),
        output: to_document(&value["output"]),
        problem: value["problem"].is_object().then(|| to_problem(&value["problem"])),
        waiting_for: read(&value["waitingFor"]),
    }
}

pub(super) fn from_result(result: &Result<Success, Failure>) -> Value {
    match result {
        Ok(Success::Done) => variant("done", Value::Null),
        Ok(Success::Discard(reason)) => variant("discard", json!(reason)),
        Ok(Success::Handoff(it)) => variant("handoff", json!({ "reason": it.reason, "externalId": it.external_id })),
        Err(Failure::Transient(it)) => variant("transient", json!({ "text": it.text, "retryAfter": it.retry_after })),
        Err(Failure::Failed(it)) => {
            variant("failed", json!({ "kind": it.kind, "text": it.text, "retryAfter": it.retry_after }))
        }
        Err(Failure::DeadLetter(it)) => variant("dead-letter", json!({ "reason": it.reason, "text": it.text })),
    }
}

/// A workflow's message is never handed off.
pub(super) fn to_result(result: &Value) -> Result<Success, Failure> {
    let value = &result["val"];
    let text = || read(&value["text"]);
    let retry_after = value["retryAfter"].as_u64();
    match result["tag"].as_str() {
        Some("discard") => Ok(Success::Discard(read(value))),
        Some("transient") => Err(Failure::Transient(Transient { text: text(), retry_after })),
        Some("failed") => Err(Failure::Failed(Failed { kind: read(&value["kind"]), text: text(), retry_after })),
        Some("dead-letter") => Err(Failure::DeadLetter(DeadLetter { reason: read(&value["reason"]), text: text() })),
        _ => Ok(Success::Done),
    }
}

pub(super) fn from_note(id: u32, note: Note) -> Value {
    let note = match note {
        Note::HasUndo => "has-undo",
        Note::ScopeFailed => "scope-failed",
        Note::DropUndos => "drop-undos",
        Note::BodyHasOpened => "body-has-opened",
        Note::WaitEnded => "wait-ended",
    };
    variant("note", json!({ "id": id, "note": note }))
}

pub(super) fn from_request(request: &Request) -> Value {
    let member = |it: &Membership| json!({ "id": it.id, "scope": it.scope, "cancellable": it.cancellable });
    match request {
        Request::Open(it) => {
            let opening = json!({
                "member": member(&it.member),
                "operation": from_operation(&it.operation),
                "arguments": it.arguments,
                "key": it.key,
                "limits": it.limits.map(|it| json!({ "timeout": it.timeout, "maxAttempts": it.max_attempts })),
            });
            variant("open", opening)
        }
        Request::OpenScope(it) => variant("open-scope", json!({ "member": member(&it.member), "timeout": it.timeout })),
        Request::CloseScope(it) => variant("close-scope", json!({ "id": it.id, "failed": it.failed })),
        Request::Cancel(id) => variant("cancel", json!(id)),
        Request::Drop(id) => variant("drop", json!(id)),
        Request::SetStatus(status) => variant("set-status", from_document(status.as_ref())),
        Request::End(ending) => variant("end", from_ending(ending)),
    }
}

fn from_operation(operation: &Operation) -> Value {
    match operation {
        Operation::Step(it) => variant("step", json!({ "name": it.name, "giveUpAfter": it.give_up_after })),
        Operation::Sleep(delay) => variant("sleep", json!(delay)),
        Operation::Receive(it) => variant("receive", json!({ "eventTypes": it.event_types, "timeout": it.timeout })),
        Operation::Call(it) => {
            let input = from_document(it.input.as_ref());
            let call =
                json!({ "entity": it.entity, "eventType": it.event_type, "sessionId": it.session_id, "input": input });
            variant("call", call)
        }
    }
}

fn from_ending(ending: &Ending) -> Value {
    match ending {
        Ending::Returned(output) => variant("returned", from_document(output.as_ref())),
        Ending::Discarded(reason) => variant("discarded", json!(reason)),
        Ending::Cancelled => variant("cancelled", Value::Null),
        Ending::Restarted(input) => variant("restarted", from_document(input.as_ref())),
    }
}

/// The reply to a task that has no run.
pub(super) fn failed_reply(failure: Failure) -> Value {
    let effects = json!({ "published": [], "writes": [], "requests": [], "statements": [] });
    json!({ "result": from_result(&Err(failure)), "isRaised": false, "effects": effects })
}

pub(super) fn reply(run: &Run) -> Value {
    let mut reply =
        json!({ "result": from_result(&run.output.result), "isRaised": run.is_raised, "effects": effects(run) });
    if let Some(call) = &run.task {
        reply["addedRequests"] = call.requests.clone().into();
        reply["value"] = from_document(call.step_result.as_ref());
        reply["error"] = json!(call.error.as_ref().map(|it| json!({ "data": it.data, "signal": it.signal })));
        reply["causes"] = json!(call.causes);
    }
    reply
}

fn effects(run: &Run) -> Value {
    let published = run.output.published.iter().map(|it| {
        let message = json!({
            "eventType": it.event_type,
            "sessionId": it.session_id,
            "contentType": it.content_type,
            "replyTo": it.reply_to,
            "replyToSessionId": it.reply_to_session_id,
            "body": it.body,
        });
        json!([it.entity, message])
    });
    let mut effects = json!({ "writes": [], "requests": [], "statements": [] });
    effects["published"] = published.collect();
    #[cfg(feature = "state")]
    {
        effects["writes"] = run.write_sizes.keys().map(|key| json!([key, run.host.state.get(key)])).collect();
    }
    #[cfg(feature = "http")]
    {
        effects["requests"] = run.output.requests.iter().map(|it| json!([it.method, it.url])).collect();
    }
    #[cfg(feature = "sql")]
    {
        effects["statements"] = run.output.statements.iter().map(|it| json!(it.text)).collect();
    }
    effects
}
