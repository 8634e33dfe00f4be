//! Steps that query.

use std::sync::Arc;

use serde_json::json;
use sprag_core::{
    call::{CALLER, CallState},
    message::Message,
};
use sprag_worker::query::{self, Query, QueryError};

use crate::{
    Problem, effects,
    file::{Input, Scenario, Step},
    handlers::{ProbedHandlers, query_environment},
    matching::{matches, mismatch, normalize},
    schedule::Schedule,
    simulator::{Endpoint, Simulator},
};

/// Runs the step's query, if it has one. Every schedule runs it, so that all use the HTTP stubs alike.
pub(crate) async fn run(
    simulator: &Simulator<'_>,
    scenario: &Scenario,
    number: usize,
    step: &Step,
) -> Result<(), Problem> {
    let Some(input) = &step.query else { return Ok(()) };
    let endpoint = find_endpoint(simulator, scenario, input)?;
    let message = Message { reply_to: Some(CALLER.into()), ..input.message(number) };
    simulator.probe.journal.lock().note(&format!("step {number}: query {} of {}", message.event_type(), endpoint.name));
    let query = Query {
        is_masked: false,
        message,
        event_id: format!("step-{number}").into(),
        received_at: sprag_clock::now(),
        trace: None,
        environment: Some(query_environment(&simulator.probe, number)),
    };
    let handlers = ProbedHandlers::new(simulator.source.handlers(), Arc::clone(&simulator.probe));
    let actual = match query::run(&endpoint.config, &handlers, query).await {
        Ok(answer) => effects::call_state(CallState::Answered(answer)),
        Err(QueryError::Unavailable(text)) => json!({ "status": "failed", "error": "transient", "text": text }),
        Err(error) => return Err(Problem::error(error)),
    };
    let expected = step.query_reply.as_ref().map_or_else(|| json!({}), |reply| normalize(&reply.get_ref().0, true));
    let names_status = expected.get("status").or(expected.get("error")).is_some();
    let is_expected = matches(&expected, &actual) && (names_status || actual["status"] == "completed");
    if is_expected || !matches!(simulator.probe.schedule, Schedule::Baseline) {
        return Ok(());
    }
    Err(mismatch("wrong reply", &[expected], &[actual]))
}

/// `to` may be left out if there is only one endpoint.
fn find_endpoint<'s>(
    simulator: &'s Simulator<'_>,
    scenario: &Scenario,
    input: &Input,
) -> Result<&'s Endpoint, Problem> {
    let known: Vec<&str> = simulator.endpoints.iter().map(|endpoint| endpoint.name.as_str()).collect();
    let found = match &input.to {
        Some(to) => {
            scenario.check_name("endpoint", to, &known)?;
            simulator.endpoints.iter().find(|endpoint| endpoint.name.as_str() == to.get_ref())
        }
        None => simulator.endpoints.first().filter(|_| known.len() == 1),
    };
    found.ok_or_else(|| Problem::error(format!("`query` needs `to`, one of: {}", known.join(", "))))
}
