//! Checks a step's expectations.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use sprag_core::{timer, workflow};
use toml::Spanned;

use crate::{
    Problem, calls, effects,
    file::{Expect, Json, Patterns, Query, Scenario},
    journal::Journal,
    matching::{all_match, matches, mismatch, normalize},
    postgres,
    simulator::Simulator,
};

/// The lengths of the journal's lists at the start of a step.
pub(crate) struct Mark {
    touched: usize,
    published: usize,
    requests: usize,
}

impl Mark {
    pub(crate) fn of(journal: &Journal) -> Self {
        Self {
            touched: journal.touched.len(),
            published: journal.published.len(),
            requests: journal.http.requests.len(),
        }
    }
}

pub(crate) async fn check(
    simulator: &Simulator<'_>,
    scenario: &Scenario,
    expect: &Expect,
    mark: &Mark,
) -> Result<(), Problem> {
    let call_event = match &expect.reply {
        Some(pattern) => calls::check(simulator, scenario, pattern).await?,
        None => None,
    };
    {
        let journal = simulator.probe.journal.lock();
        check_events(scenario, &expect.events, call_event.as_ref(), &journal, mark)?;
        let requests: Vec<Value> = journal.http.requests[mark.requests..].iter().map(effects::request).collect();
        check_list(scenario, "wrong HTTP requests", expect.http.as_ref(), &requests)?;
        check_list(
            scenario,
            "wrong published messages",
            expect.published.as_ref(),
            &journal.published[mark.published..],
        )?;
    }
    check_state(simulator, scenario, expect).await?;
    check_workflows(simulator, scenario, &expect.workflows).await?;
    for Query { query, rows } in &expect.sql {
        let line = scenario.line(query);
        let expected: Vec<Value> = rows.iter().map(|row| row.iter().map(|cell| cell.0.clone()).collect()).collect();
        let actual = query_rows(simulator, query.get_ref(), &expected).await;
        let actual = actual.map_err(|problem| problem.at(line))?;
        if !all_match(&expected, &actual) {
            return Err(mismatch("wrong rows", &expected, &actual).at(line));
        }
    }
    Ok(())
}

/// Each pattern must match a workflow. Other workflows may exist.
async fn check_workflows(
    simulator: &Simulator<'_>,
    scenario: &Scenario,
    patterns: &[Spanned<Json>],
) -> Result<(), Problem> {
    if patterns.is_empty() {
        return Ok(());
    }
    let mut workflows = Vec::new();
    for name in simulator.endpoints.iter().map(|endpoint| &endpoint.name) {
        for (key, mut workflow) in effects::state(&simulator.broker, name).await? {
            if key.starts_with(workflow::keys::RECORDS) {
                workflow["endpoint"] = json!(name);
                workflows.push(workflow);
            }
        }
    }
    for pattern in patterns {
        let expected = &pattern.get_ref().0;
        if !workflows.iter().any(|workflow| matches(expected, workflow)) {
            let problem = mismatch("no workflow matches", std::slice::from_ref(expected), &workflows);
            return Err(problem.at(scenario.line(pattern)));
        }
    }
    Ok(())
}

/// Returns PostgreSQL's values on either engine. On the embedded engine, a scenario may also expect SQLite's own.
async fn query_rows(simulator: &Simulator<'_>, text: &str, expected: &[Value]) -> Result<Vec<Value>, Problem> {
    let (statement, postgres) = (effects::typed_statement(text), &simulator.probe.postgres);
    let mut typed = match postgres {
        Some(postgres) => effects::to_json(postgres.tables.query(&statement).await),
        None => effects::rows(&simulator.broker, statement).await,
    };
    if let Ok(rows) = &mut typed {
        postgres::accept_numbers(expected, rows);
    }
    if postgres.is_some() || typed.as_ref().is_ok_and(|rows| all_match(expected, rows)) {
        return typed;
    }
    match effects::query(&simulator.broker, text).await {
        Ok(rows) if typed.is_err() || all_match(expected, &rows) => Ok(rows),
        _ => typed,
    }
}

fn check_events(
    scenario: &Scenario,
    patterns: &[Spanned<Json>],
    call_event: Option<&Value>,
    journal: &Journal,
    mark: &Mark,
) -> Result<(), Problem> {
    let touched: BTreeSet<_> = journal.touched[mark.touched..].iter().collect();
    let recent: Vec<Value> = touched.into_iter().filter_map(|key| journal.events.get(key)).cloned().collect();
    let all: Vec<Value> = journal.events.values().cloned().collect();
    // Each pattern needs an event of its own, so the most specific ones choose first.
    let mut ordered: Vec<_> = patterns.iter().collect();
    ordered.sort_by_key(|pattern| recent.iter().filter(|event| matches(&pattern.get_ref().0, event)).count());
    let mut taken = Vec::new();
    for pattern in ordered {
        let expected = &pattern.get_ref().0;
        // Without an id, an event of an earlier step could hide this step's.
        let (scope, events) = if expected.get("id").is_some() { ("", &all) } else { (" of this step", &recent) };
        let Some(event) = events.iter().find(|event| !taken.contains(event) && matches(expected, event)) else {
            let other = if events.iter().any(|event| matches(expected, event)) { "other " } else { "" };
            let problem = mismatch(&format!("no {other}event{scope} matches"), std::slice::from_ref(expected), events);
            return Err(problem.at(scenario.line(pattern)));
        };
        taken.push(event);
    }
    let is_acknowledged = |event: &Value| {
        let mut patterns = patterns.iter().map(|pattern| &pattern.get_ref().0);
        patterns.any(|pattern| pattern.get("outcome").or(pattern.get("error")).is_some() && matches(pattern, event))
            || call_event.is_some_and(|pattern| matches(pattern, event))
    };
    let is_bad = |event: &Value| {
        matches!(event["outcome"].as_str(), Some("pending" | "failed" | "dead-lettered" | "unsupported"))
    };
    match recent.iter().find(|event| is_bad(event) && !is_acknowledged(event)) {
        Some(event) => Err(Problem::failure(format!(
            "an event did not complete; if that is intended, list its outcome in `expect.events`\n{event}"
        ))),
        None => Ok(()),
    }
}

fn check_list(scenario: &Scenario, title: &str, patterns: Option<&Patterns>, actual: &[Value]) -> Result<(), Problem> {
    let Some(patterns) = patterns else { return Ok(()) };
    let expected: Vec<Value> = patterns.get_ref().iter().map(|pattern| normalize(&pattern.get_ref().0, true)).collect();
    let normalized: Vec<Value> = actual.iter().map(|item| normalize(item, false)).collect();
    match all_match(&expected, &normalized) {
        true => Ok(()),
        false => Err(mismatch(title, &expected, actual).at(scenario.line(patterns))),
    }
}

async fn check_state(simulator: &Simulator<'_>, scenario: &Scenario, expect: &Expect) -> Result<(), Problem> {
    let mut timers = Vec::new();
    for name in simulator.endpoints.iter().map(|endpoint| &endpoint.name) {
        let state = effects::state(&simulator.broker, name).await?;
        timers.extend(state.keys().filter_map(|key| timer::name_in_key(key)).map(str::to_owned));
        let present = expect.state.get(name.as_str()).into_iter().flatten();
        let present = present.map(|(key, value)| (key, Some(effects::decode(value.text().as_bytes()))));
        let absent = expect.absent.get(name.as_str()).into_iter().flatten().map(|key| (key, None));
        for (key, expected) in present.chain(absent) {
            let actual = state.get(key.get_ref()).cloned();
            if !all_match(expected.as_slice(), actual.as_slice()) {
                let title = format!("wrong value of {:?} in the state of {name}", key.get_ref());
                return Err(mismatch(&title, expected.as_slice(), actual.as_slice()).at(scenario.line(key)));
            }
        }
    }
    let Some(names) = &expect.timers else { return Ok(()) };
    let mut expected = names.get_ref().clone();
    expected.sort();
    timers.sort();
    match expected == timers {
        true => Ok(()),
        false => Err(mismatch("wrong timers", &[json!(expected)], &[json!(timers)]).at(scenario.line(names))),
    }
}
