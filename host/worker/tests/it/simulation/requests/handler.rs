//! The simulated handler. Its effects, its reply and its errors all carry the label of their run.

use std::{future::pending, sync::Arc, time::Duration};

use sprag_core::{
    identity,
    message::{Body, Message},
    run::{End, Outgoing, StateWrite, UnitOfWork},
};
use sprag_runtime::RunInput;
use tokio::time::sleep;

use super::{
    Requests,
    plan::{Request, Run, RunResult},
    record::RunRecord,
};
use crate::{simulation::faults::Process, world::OUT};

/// Has the request's name. In the body, it would make each repeat a different message.
pub(super) const NAME_HEADER: &str = "request";

pub(super) const OCCURRENCES: [&str; 5] = ["Done", "Transient", "Failed", "DeadLetter", "Handoff"];
/// The kind of the failures that the handler returns. Their text is the run's label.
pub(super) const FAILURE_KIND: &str = "planned";
const UNPLANNED: Run = Run { result: RunResult::Done, duration: Duration::ZERO, intervention: None };

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Version {
    Live,
    Candidate,
}

/// Names a run, and the request whose message it got.
pub(super) fn label(request: &str, run: usize) -> String {
    format!("{request} run {run}")
}

/// Starts with the session, so that an erasure can select it.
pub(super) fn effect_key(request: &Request, run: usize) -> String {
    format!("{}/{}", request.session, label(&request.name, run))
}

/// Marks a run as ended, however it ends.
struct Running<'a> {
    scenario: &'a Requests,
    event: &'a str,
    number: usize,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.scenario.record.update(self.event, |it| it.runs[self.number - 1].ended_at = Some(sprag_clock::now()));
    }
}

pub(super) async fn run(
    input: RunInput,
    version: Version,
    process: Arc<Process>,
    scenario: Arc<Requests>,
) -> (End, UnitOfWork) {
    let Requests { plan, record, trace, intervene, .. } = &*scenario;
    process.hang_if_crashed().await;
    let request = plan.request(input.message.text_property(NAME_HEADER).expect("the message names its request"));
    let event = plan.event(&request.id);
    let number = record.update(&event.id, |it| it.runs.len() + 1);
    let label = label(&request.name, number);
    let planned = event.runs.get(number - 1).copied().unwrap_or(UNPLANNED);
    let place = if version == Version::Candidate { " on the candidate" } else { "" };
    let run = RunRecord {
        request: request.name.clone(),
        can_expire: request.expires,
        host: process.name.clone(),
        began: trace.log(&process.name, format_args!("{label} begins{place}")),
        began_at: sprag_clock::now(),
        ended_at: None,
        result: None,
        deadline: None,
    };
    record.update(&event.id, |it| it.runs.push(run));
    let running = Running { scenario: &scenario, event: &event.id, number };
    if let Some(intervention) = planned.intervention {
        intervene.send(intervention).expect("the scenario has the receiver");
    }
    let work = async {
        sprag_runtime::waiting::outside(sleep(planned.duration)).await;
        process.wait_until_running().await;
    };
    let has_crashed = process.run(work).await.is_err();
    drop(running);
    if has_crashed {
        return pending().await;
    }

    let result = event.on_candidate.filter(|_| version == Version::Candidate).unwrap_or(planned.result);
    let deadline = event.deadline.filter(|_| result == RunResult::Handoff).map(|it| sprag_clock::now().after(it));
    trace.log(&process.name, format_args!("{label} returns {result:?}"));
    trace.count(&format!("{result:?}"));
    record.update(&event.id, |it| {
        it.runs[number - 1].result = Some(result);
        it.runs[number - 1].deadline = deadline;
    });
    let end = match result {
        RunResult::Done => End::Done,
        RunResult::Transient => End::transient(label),
        RunResult::Failed => End::failed(FAILURE_KIND, label),
        RunResult::DeadLetter => End::DeadLetter { reason: FAILURE_KIND.into(), text: label },
        RunResult::Handoff => End::Handoff { reason: "job".into(), external_id: None, expected_by: deadline },
    };
    // Every result comes with effects. The worker must drop those of a run that did not succeed.
    (end, effects(&input, request, number))
}

fn effects(input: &RunInput, request: &Request, run: usize) -> UnitOfWork {
    let outgoing = |entity: &str, ordinal| Outgoing {
        entity: entity.into(),
        message: Message {
            message_id: Some(identity::outgoing_id(&input.endpoint, &input.source, "h", ordinal)),
            session_id: Some(request.session.into()),
            body: Body::Data(label(&request.name, run).into()),
            ..Message::default()
        },
    };
    let reply = input.message.reply_to.as_deref().map(|address| outgoing(address, 1));
    UnitOfWork {
        // Without a read, no state conflict can stop a second commit of the event.
        writes: vec![StateWrite { key: effect_key(request, run), value: Some("applied".into()), ttl: None }],
        outgoing: [outgoing(OUT, 0)].into_iter().chain(reply).collect(),
        ..UnitOfWork::default()
    }
}
