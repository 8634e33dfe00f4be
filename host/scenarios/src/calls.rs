//! Steps that call, and `expect.reply`.

use serde_json::{Value, json};
use sprag_core::{
    call::{self, CallStatus, Record, Ticket},
    ids::MessageId,
    message::Message,
    run::Outgoing,
};
use sprag_store::prelude::*;
use toml::Spanned;

use crate::{
    Problem, effects,
    file::{Json, Scenario},
    matching::{matches, mismatch, normalize},
    simulator::Simulator,
};

/// A call's duplicate is a new request with the same id, as a client sends after a timeout.
pub(crate) fn duplicate(mut outgoing: Outgoing) -> Outgoing {
    if let Some(id) = Ticket::of(&outgoing.message).map(|ticket| MessageId::from(ticket.id)) {
        Ticket::attach(&mut outgoing.message, &id, "duplicate");
    }
    outgoing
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
        Some((name, record)) => {
            (Some(json!({ "endpoint": name, "id": record.event_id })), effects::call_record(record))
        }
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
