//! Writes a generated case as a scenario file for `sprag test`, with the model's expectations.

use serde_json::{Value, json};

use crate::{
    case::{Case, ITEM, Message, Millis, SCRIPT},
    facts::Facts,
    function::Join,
    generate::{self, Options},
    reference::{self, Run},
    timing::Timing,
};

const SESSION: &str = "s";
/// Longer than all waits of a case together.
const LAST_ADVANCE: Millis = 60_000;
/// A case with more allowed orders than this does not become a scenario, because comparing them takes too long.
const MAX_RUNS: usize = 500;

/// `None` if a scenario cannot express the seed's case, for example because the model allows several outcomes. The
/// outcome must be the same for each way in which a failed join treats its other branches.
pub fn generate(seed: u64) -> Option<String> {
    let mut case = generate::case(seed, Options::default());
    spread_messages(&mut case);
    let timing = Timing::instant(&case);
    let facts = Facts::default();
    let runs = [Join::Continues, Join::Drops, Join::Cancels].map(|join| reference::runs(&case, join, &timing, &facts));
    let mut runs = runs.into_iter().flatten().map(|run| run.expect("every generated wait can end"));
    let run = runs.next().expect("a case has a run");
    let is_same = |other: Run| other.outcome == run.outcome && other.ended_at == run.ended_at;
    if !runs.by_ref().take(MAX_RUNS).all(is_same) || runs.next().is_some() {
        return None;
    }
    write(&case, &run)
}

/// A timer counts from some message, so with these offsets it never ends just as a later one arrives.
fn spread_messages(case: &mut Case) {
    for (offset, (time, _)) in (0..).zip(&mut case.messages) {
        *time += offset;
    }
}

fn write(case: &Case, run: &Run) -> Option<String> {
    let events = expected_events(case, run)?;
    let mut text = "[[http]]\nurl = \"https://api.invalid/*\"\n".to_owned();
    for (index, (time, message)) in case.messages.iter().enumerate() {
        let until = case.messages.get(index + 1).map_or(time + LAST_ADVANCE, |(next, _)| *next);
        let events = events.iter().filter(|(at, _)| (*time..until).contains(at)).map(|(_, event)| event.clone());
        text += &format!("\n[[step]]\nsend = {}\n", toml(&send(case, *message)));
        text += &format!("advance = \"{}ms\"\nexpect.events = {}\n", until - time, toml(&events.collect()));
    }
    Some(text + &expected_end(case, run))
}

fn send(case: &Case, message: Message) -> Value {
    let (event_type, body) = match message {
        Message::Start(program) => (SCRIPT, case.program_json(program).to_string()),
        Message::Signal(signal) => (signal.event_type, signal.body()),
        Message::Cancel => ("sprag.CancelWorkflow", "{}".to_owned()),
    };
    json!({ "type": event_type, "session": SESSION, "body": body })
}

/// A scenario must list each dead letter in the step in which it occurs. `None` if a time is unknown.
fn expected_events(case: &Case, run: &Run) -> Option<Vec<(Millis, Value)>> {
    let mut events = Vec::new();
    for (time, message) in &case.messages {
        let Message::Signal(signal) = message else { continue };
        if run.outcome.received.values().any(|id| *id == signal.id) {
            continue;
        }
        // The suite's second workflow could still start and receive a late item.
        if signal.event_type == ITEM && *time > run.ended_at {
            return None;
        }
        let event = json!({ "type": signal.event_type, "outcome": "dead-lettered", "error": "not-received" });
        events.push((run.ended_at.max(*time), event));
    }
    Some(events)
}

fn expected_end(case: &Case, run: &Run) -> String {
    let workflow = match &run.outcome.result {
        Some(result) => json!({ "type": SCRIPT, "session": SESSION, "phase": "completed", "result": result }),
        None => json!({ "type": SCRIPT, "session": SESSION, "phase": "cancelled" }),
    };
    let commits = &run.outcome.commits;
    let counts = commits.iter().map(|id| (format!("effect{id}"), 1));
    let absent = (1..=case.last_id).filter(|id| !commits.contains(id)).map(|id| format!("effect{id}"));
    format!(
        "expect.workflows = {}\nexpect.state.work = {}\nexpect.absent.work = {}\n",
        toml(&json!([workflow])),
        toml(&counts.collect()),
        toml(&absent.collect()),
    )
}

/// An inline value. Scenarios write null as a string.
fn toml(value: &Value) -> String {
    match value {
        Value::Null => "\"null\"".to_owned(),
        Value::String(text) if text.contains('"') => format!("'{text}'"),
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(toml)).join(", ")),
        Value::Object(members) => {
            let members = Vec::from_iter(members.iter().map(|(name, value)| format!("{name} = {}", toml(value))));
            format!("{{ {} }}", members.join(", "))
        }
        _ => value.to_string(),
    }
}
