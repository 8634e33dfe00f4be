//! The simulated handler. Each effect names the run that caused it, so that the checks can tell which runs committed.

use std::{sync::Arc, time::Duration};

use sprag_core::{
    identity,
    message::{Body, Message},
    run::{End, Outgoing, StateRead, StateWrite, UnitOfWork},
};
use sprag_runtime::{RunInput, Unavailable};
use tokio::time::sleep;

use super::{
    Ordering,
    plan::{Event, Run, RunResult},
    record::RunRecord,
};
use crate::{
    simulation::{cluster::LOCK_DURATION, faults::Process},
    world::{OUT, STORE_FAILED, fails},
};

pub(super) const OCCURRENCES: [&str; 6] = ["done", "transient", "failed", "handoff", "slow run", "batched run"];

pub(super) fn effect_key(event: &Event, run: usize) -> String {
    format!("effect/{}/{run}", event.id)
}

pub(super) fn publication(event: &Event, run: usize, ordinal: u32) -> String {
    format!("{}/{run}/{ordinal}", event.id)
}

pub(super) async fn run(input: RunInput, process: Arc<Process>, scenario: Arc<Ordering>) -> (End, UnitOfWork) {
    let Ordering { plan, record, trace } = &*scenario;
    process.hang_if_crashed().await;
    let event = plan.event(input.event_id.as_str());
    let number = record.event(&event.id).runs.len() + 1;
    let Run { result, duration } =
        event.runs.get(number - 1).copied().unwrap_or(Run { result: RunResult::Done, duration: Duration::ZERO });
    let began = trace.log(&process.name, format_args!("{} run {number} begins", event.id));
    record.update(&event.id, |it| it.runs.push(RunRecord { began, result: None }));

    // Every result comes with effects. The worker must drop those of a run that did not succeed.
    let Ok(unit) = effects(&input, event, number).await else {
        trace.log(&process.name, format_args!("{} run {number} cannot read its state", event.id));
        return (End::transient(STORE_FAILED), UnitOfWork::default());
    };
    sprag_runtime::waiting::outside(sleep(duration)).await;
    process.hang_if_crashed().await;

    let (name, end) = match result {
        RunResult::Done => ("done", End::Done),
        RunResult::Transient => ("transient", End::transient("planned")),
        RunResult::Failed => ("failed", fails("planned")),
        RunResult::Handoff => ("handoff", End::Handoff { reason: "job".into(), external_id: None, expected_by: None }),
    };
    trace.log(&process.name, format_args!("{} run {number} returns {name}", event.id));
    record.update(&event.id, |it| it.runs[number - 1].result = Some(result));
    trace.count(name);
    if duration > LOCK_DURATION {
        trace.count("slow run");
    }
    if input.is_speculative() {
        trace.count("batched run");
    }
    (end, unit)
}

async fn effects(input: &RunInput, event: &Event, run: usize) -> Result<UnitOfWork, Unavailable> {
    let write = |key, value: Vec<u8>| StateWrite { key, value: Some(value.into()), ttl: None };
    let publish = |ordinal| Outgoing {
        entity: OUT.into(),
        message: Message {
            message_id: Some(identity::outgoing_id(&input.endpoint, &input.source, "h", ordinal)),
            session_id: input.session.clone(),
            body: Body::Data(publication(event, run, ordinal).into()),
            ..Message::default()
        },
    };
    let mut unit = UnitOfWork {
        writes: vec![write(effect_key(event, run), b"applied".into())],
        outgoing: (0..event.publications).map(publish).collect(),
        ..UnitOfWork::default()
    };
    if let Some(key) = event.list_key() {
        let (list, version) = input.state.get(&input.endpoint, &key).await?.unwrap_or_default();
        unit.reads.push(StateRead::Key { key: key.clone(), version });
        unit.writes.push(write(key, [&list[..], event.id.as_bytes(), b" "].concat()));
    }
    Ok(unit)
}
