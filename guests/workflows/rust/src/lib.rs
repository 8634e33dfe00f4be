//! The workflow suite's handler in Rust. `../README.md` specifies it.

mod actions;
mod branches;
#[cfg(test)]
mod scenarios;
mod script;
mod wait;

use serde::Deserialize;
use serde_json::{Value, json};
use sprag_handler::workflow::{self, Phase, Workflow};
use sprag_handler::{Content, Failure, Handler, Message, Outgoing, Success, context};

struct Work;

impl Handler for Work {
    const EVENT_TYPES: &[&str] = &["Progress", "Plain"];
    const WORKFLOWS: &[Workflow] = &[
        Workflow::new("Script", &script::run).receives(&["Go", "Stop", "Item"]),
        Workflow::new("Other", &script::run).receives(&["Item"]),
        Workflow::new("SqlScript", &script::run),
    ];

    fn handle(message: Message) -> Result<Success, Failure> {
        if message.event_type == "Progress" { reply(&progress(&message)?) } else { plain(message.json()?) }
    }
}

sprag_handler::export!(Work);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Plain {
    fail: Option<String>,
    discard: Option<String>,
    dead_letter: Option<String>,
    transient_until: Option<u32>,
    ask: Option<String>,
    #[serde(default)]
    actions: Vec<actions::Action>,
    #[serde(default)]
    silent: bool,
    #[serde(default)]
    value: Value,
}

fn plain(request: Plain) -> Result<Success, Failure> {
    actions::perform(&request.actions)?;
    if let Some(kind) = request.fail {
        return Err(Failure::failed(kind, "the message asked for a failure"));
    }
    if let Some(reason) = request.discard {
        return Ok(Success::discard(reason));
    }
    if let Some(reason) = request.dead_letter {
        return Err(Failure::dead_letter(reason, "the message asked for a dead letter"));
    }
    if let Some(until) = request.transient_until {
        let count = context::delivery_count();
        if count < until {
            return Err(Failure::transient(format!("delivery {count} of {until}")));
        }
        return reply(&json!(count));
    }
    if let Some(queue) = request.ask {
        Outgoing::new("work", "Plain").json(&json!({ "value": "pong" }))?.session("asked").reply_to(queue).publish()?;
        return Ok(Success::Done);
    }
    if request.silent { Ok(Success::Done) } else { reply(&request.value) }
}

fn progress(query: &Message) -> Result<Value, Failure> {
    let Some(progress) = workflow::progress("Script") else { return Ok(Value::Null) };
    if !query.payload().is_empty() && query.json::<Value>()?["uncommitted"] == true {
        let describe = |it: &workflow::StepProgress| {
            Ok(json!({ "step": it.step, "attempt": it.attempt, "value": it.value.json::<Value>()? }))
        };
        return progress.uncommitted.iter().map(describe).collect();
    }
    Ok(json!({
        "phase": phase_name(progress.phase),
        "status": progress.status.json::<Value>()?,
        "output": progress.output.json::<Value>()?,
        "error": progress.error.map(|problem| problem.kind),
        "waitingFor": progress.waiting_for,
    }))
}

fn phase_name(phase: Phase) -> &'static str {
    match phase {
        Phase::Running => "running",
        Phase::Completed => "completed",
        Phase::Cancelled => "cancelled",
        Phase::Failed => "failed",
    }
}

fn reply(value: &Value) -> Result<Success, Failure> {
    sprag_handler::reply(Content::new("Reply").json(value)?)?;
    Ok(Success::Done)
}
