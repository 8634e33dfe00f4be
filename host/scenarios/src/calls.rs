//! Steps that call, and `expect.reply`.

use serde_json::{Value, json};
use sprag_core::{
    call::{self, Answer, CallState, CallStatus, Record, Ticket},
    ids::MessageId,
    message::Message,
    run::Outgoing,
};
use sprag_store::prelude::*;
use toml::Spanned;

use crate::{
    Problem, effects,
    expect::{matches, mismatch, normalize},
    file::{Json, Scenario, Step},
    simulator::Simulator,
};

const FIELDS: &[&str] = &["id", "endpoint", "status", "type", "content_type", "body", "error", "text"];
const STATUSES: &[&str] = &["completed", "failed", "pending", "parked", "retrying", "handed-off"];

/// Turns each `call` into a `send` that is marked as a call, and validates `expect.reply`.
pub(crate) fn prepare(scenario: &mut Scenario) -> Result<(), Problem> {
    for step in &scenario.steps {
        let Step { send, call, expect, .. } = step.get_ref();
        if call.is_some() && send.is_some() {
            return Err(scenario.error(step, "a step has either `send` or `call`"));
        }
        if call.as_ref().is_some_and(|input| input.has_reply_address()) {
            return Err(scenario.error(step, "a `call` has no `reply_to`; check its reply with `expect.reply`"));
        }
        let Some(pattern) = &expect.reply else { continue };
        scenario.validate_pattern(pattern, FIELDS)?;
        if let Some(status) = pattern.get_ref().0.get("status") {
            scenario.check_name("status", &Spanned::new(pattern.span(), Json(status.clone()).text()), STATUSES)?;
        }
    }
    for step in scenario.steps.iter_mut().map(Spanned::get_mut) {
        if let Some(mut input) = step.call.take() {
            input.is_call = true;
            step.send = Some(input);
        }
    }
    Ok(())
}

/// A call's duplicate is a new request with the same id, as a client sends after a timeout.
pub(crate) fn duplicate(mut outgoing: Outgoing) -> Outgoing {
    if let Some(id) = Ticket::of(&outgoing.message).map(|ticket| MessageId::from(ticket.id)) {
        Ticket::attach(&mut outgoing.message, &id, "duplicate");
    }
    outgoing
}

/// A stored record as `expect.reply` sees it.
pub(crate) fn describe(record: Record) -> Value {
    describe_state(record.into_state())
}

pub(crate) fn describe_state(state: CallState) -> Value {
    match state {
        CallState::Waiting(status) => json!({ "status": status }),
        CallState::Answered(Answer::Completed(None)) => json!({ "status": "completed" }),
        CallState::Answered(Answer::Completed(Some(reply))) => json!({
            "status": "completed",
            "type": reply.event_type,
            "content_type": reply.content_type,
            "body": effects::decode(&reply.body),
        }),
        CallState::Answered(Answer::Failed { failure, .. }) => {
            json!({ "status": "failed", "error": failure.kind, "text": failure.text })
        }
    }
}

/// Checks `expect.reply`. If it names a status or an error, returns a pattern for the call's event, which may then be
/// one that did not complete.
pub(crate) async fn check(
    simulator: &Simulator<'_>,
    scenario: &Scenario,
    pattern: &Spanned<Json>,
) -> Result<Option<Value>, Problem> {
    let mut expected = normalize(&pattern.get_ref().0, true);
    let mut take = |field: &str| Some(Json(expected.as_object_mut()?.remove(field)?).text());
    let (id, endpoint) = (take("id"), take("endpoint"));
    let id = find_call(simulator, id.as_deref())
        .ok_or_else(|| scenario.error(pattern, "`expect.reply` needs a `call` in this step or an earlier one"))?;
    if let Some(name) = &endpoint {
        let known: Vec<&str> = simulator.endpoints.iter().map(|endpoint| endpoint.name.as_str()).collect();
        scenario.check_name("endpoint", &Spanned::new(pattern.span(), name.clone()), &known)?;
    }
    let mut records = Vec::new();
    for name in simulator.endpoints.iter().map(|endpoint| &endpoint.name) {
        let stored = simulator.broker.state_get(name, &call::key(&id)).await.map_err(Problem::error)?;
        if let Some(stored) = stored.filter(|_| endpoint.as_ref().is_none_or(|only| only == name.as_str())) {
            records.push((name.as_str(), Record::decode(&stored.value).map_err(Problem::error)?));
        }
    }
    if records.len() > 1 {
        let names = records.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ");
        return Err(scenario.error(pattern, format!("`expect.reply` needs `endpoint`, one of: {names}")));
    }
    let (event, actual) = match records.pop() {
        Some((name, record)) => (Some(json!({ "endpoint": name, "id": record.event_id })), describe(record)),
        None => (None, json!({ "status": CallStatus::Pending })),
    };
    let names_status = expected.get("status").or(expected.get("error")).is_some();
    if !matches(&expected, &actual) || !names_status && actual["status"] != "completed" {
        return Err(mismatch("wrong reply", &[expected], &[actual]).at(scenario.line(pattern)));
    }
    Ok(event.filter(|_| names_status))
}

/// The id of the latest call so far, or of the one with this id.
fn find_call(simulator: &Simulator<'_>, id: Option<&str>) -> Option<String> {
    let id_of = |message: &Message| Ticket::of(message).map(|ticket| ticket.id.to_owned());
    let journal = simulator.probe.journal.lock();
    let mut ids = journal.sent.iter().rev().filter_map(|(_, outgoing)| id_of(&outgoing.message));
    ids.find(|found| id.is_none_or(|id| id == found))
}
