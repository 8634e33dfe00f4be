//! Converts between the `workflow` interface and the core's types.

use sprag_core::{
    outcome::Failure,
    workflow::{Blob, Document, Ending, Phase, Resolution, RunningStep, Workflow},
};

use super::function::Signal;
use crate::{bindings::sprag::handler::workflow as wit, convert::owned_message, recording::SecretMask};

const JSON: &str = "application/json";

pub(super) fn from_document(document: Option<wit::Document>) -> Option<Document> {
    document.map(|document| Document { content_type: document.content_type, body: Blob(document.body.into()) })
}

/// An empty text stands for no value.
pub(super) fn from_json(text: String) -> Option<wit::Document> {
    (!text.is_empty()).then(|| wit::Document { content_type: Some(JSON.to_owned()), body: text.into_bytes() })
}

pub(super) fn to_summary(task: &wit::Task) -> wit::TaskSummary {
    let (kind, id, text) = match task {
        wit::Task::Start => (wit::TaskKind::Start, 0, ""),
        wit::Task::RunStep(step) => (wit::TaskKind::RunStep, step.id, step.key.as_str()),
        wit::Task::Resume(wit::Resumption { id, outcome }) => match find_plain_result(outcome) {
            Some(text) => (wit::TaskKind::Returned, *id, text),
            None => (wit::TaskKind::Other, *id, ""),
        },
    };
    wit::TaskSummary { kind, id, text: text.to_owned() }
}

fn find_plain_result(outcome: &wit::Outcome) -> Option<&str> {
    match outcome {
        wit::Outcome::Returned(None) => Some(""),
        wit::Outcome::Returned(Some(value)) if value.content_type.as_deref() == Some(JSON) => {
            crate::plain_json::as_plain(&value.body)
        }
        _ => None,
    }
}

pub(super) fn to_document(document: Option<Document>) -> Option<wit::Document> {
    document.map(|document| wit::Document { content_type: document.content_type, body: document.body.0.into() })
}

fn to_problem(failure: Failure) -> wit::Problem {
    wit::Problem { kind: failure.kind, text: failure.text }
}

pub(super) fn from_ending(ending: wit::Ending, mask: Option<&SecretMask>) -> Ending {
    match ending {
        wit::Ending::Returned(output) => Ending::Returned(from_document(output)),
        wit::Ending::Discarded(reason) => Ending::Discarded(mask.map(|mask| mask.apply(&reason)).unwrap_or(reason)),
        wit::Ending::Cancelled => Ending::Cancelled,
        wit::Ending::Restarted(input) => Ending::Restarted(from_document(input)),
    }
}

pub(super) fn to_outcome(resolution: Resolution<Signal>) -> wit::Outcome {
    match resolution {
        Resolution::Returned(value) => wit::Outcome::Returned(to_document(value)),
        Resolution::Received(signal) => wit::Outcome::Received(wit::Signal {
            message: owned_message(&signal),
            payload: signal.decoded.payload.as_deref().map(<[u8]>::to_vec),
        }),
        Resolution::Elapsed => wit::Outcome::Elapsed,
        Resolution::Failed(failure) => wit::Outcome::Failed(to_problem(failure.into())),
        Resolution::Cancelled(reason) => wit::Outcome::Cancelled(reason),
    }
}

/// `None` for a try that has reported nothing.
pub(super) fn to_step_progress(step: RunningStep) -> Option<wit::StepProgress> {
    Some(wit::StepProgress { step: step.name, attempt: step.attempt, value: to_document(step.progress)? })
}

/// `None` for a workflow that has not started.
pub(super) fn to_progress(workflow: Workflow) -> Option<wit::Progress> {
    let mut progress = wit::Progress {
        phase: wit::Phase::Running,
        waiting_for: workflow.waiting_for(),
        status: to_document(workflow.status),
        output: None,
        problem: None,
    };
    match (workflow.phase, workflow.failure) {
        (Phase::NotStarted, _) => return None,
        (Phase::Running, None) => {}
        (Phase::Running, Some(failure)) | (Phase::Failed(failure), _) => {
            progress.phase = wit::Phase::Failed;
            progress.problem = Some(to_problem(failure));
        }
        (Phase::Completed(output), _) => {
            progress.phase = wit::Phase::Completed;
            progress.output = to_document(output);
        }
        (Phase::Cancelled(reason), _) => {
            progress.phase = wit::Phase::Cancelled;
            progress.problem = Some(to_problem(Failure::new(sprag_core::workflow::kind::CANCELLED, reason)));
        }
    }
    Some(progress)
}
