//! Converts between the `workflow` interface and the core's types.

use std::{collections::HashMap, time::Duration};

use sprag_core::{
    outcome::Failure,
    workflow::{
        Attention, Blob, Call, Command, Document, Ending, Operation, Phase, Preview, Resolution, RunningStep,
        StepLimits, Workflow,
    },
};

use super::function::Signal;
use crate::{bindings::sprag::handler::workflow as wit, convert::owned_message, recording::SecretMask};

pub(super) fn from_document(document: Option<wit::Document>) -> Option<Document> {
    document.map(|document| Document { content_type: document.content_type, body: Blob(document.body.into()) })
}

fn to_document(document: Option<Document>) -> Option<wit::Document> {
    document.map(|document| wit::Document { content_type: document.content_type, body: document.body.0.into() })
}

fn to_problem(failure: Failure) -> wit::Problem {
    wit::Problem { kind: failure.kind, text: failure.text }
}

pub(super) fn from_command(command: wit::Command, mask: Option<&SecretMask>) -> Command {
    match command {
        wit::Command::Open(opening) => Command::Open(opening.id, from_operation(opening.operation)),
        wit::Command::Abandon(id) => Command::Abandon(id),
        wit::Command::SetStatus(status) => Command::SetStatus(from_document(status)),
        wit::Command::End(wit::Ending::Returned(output)) => Command::End(Ending::Returned(from_document(output))),
        wit::Command::End(wit::Ending::Discarded(reason)) => {
            let masked = mask.map(|mask| mask.apply(&reason));
            Command::End(Ending::Discarded(masked.unwrap_or(reason)))
        }
        wit::Command::End(wit::Ending::Cancelled) => Command::End(Ending::Cancelled),
        wit::Command::End(wit::Ending::Restarted(input)) => Command::End(Ending::Restarted(from_document(input))),
    }
}

/// Fails if the key of a receive is not JSON. The SDKs of release 0.5.0 also give steps a key, which is ignored.
pub(super) fn add_notes(
    commands: &mut Vec<Command>,
    notes: Vec<wit::Note>,
    mask: Option<&SecretMask>,
) -> Result<(), serde_json::Error> {
    let mut digests = HashMap::new();
    let mut step_limits = HashMap::new();
    let mut keys = HashMap::new();
    let has_ended = matches!(commands.last(), Some(Command::End(_)));
    for note in notes {
        match note {
            wit::Note::Arguments((id, bytes)) => _ = digests.insert(id, digest_arguments(&bytes, mask)),
            wit::Note::Key((id, text)) => _ = keys.insert(id, text),
            wit::Note::Limits((id, wit::StepLimits { timeout, max_attempts })) => {
                step_limits.insert(id, StepLimits { timeout: timeout.map(Duration::from_millis), max_attempts });
            }
            wit::Note::Attention(_) if has_ended => {}
            wit::Note::Attention((id, attention)) => commands.push(Command::Attend(id, from_attention(attention))),
        }
    }
    for command in commands {
        match command {
            Command::Open(id, Operation::Step { arguments, limits, .. }) => {
                *arguments = digests.get(id).cloned();
                *limits = step_limits.get(id).copied().unwrap_or_default();
            }
            Command::Open(id, Operation::Call(call)) => call.arguments = digests.get(id).cloned(),
            Command::Open(id, Operation::Receive { key, .. }) => {
                *key = keys.get(id).map(|text| serde_json::from_str(text)).transpose()?;
            }
            _ => {}
        }
    }
    Ok(())
}

fn digest_arguments(bytes: &[u8], mask: Option<&SecretMask>) -> String {
    match mask.map(|mask| mask.apply_to_bytes(bytes.to_vec())).filter(|masked| masked != bytes) {
        Some(masked) => Operation::digest_masked_arguments(bytes, &masked),
        None => Operation::digest_arguments(bytes),
    }
}

fn from_attention(attention: wit::Attention) -> Attention {
    match attention {
        wit::Attention::Awaited => Attention::Awaited,
        wit::Attention::Background => Attention::Background,
        wit::Attention::Idle => Attention::Idle,
        wit::Attention::Contingent => Attention::Contingent,
    }
}

pub(super) fn to_preview(preview: Preview) -> wit::Preview {
    match preview {
        Preview::AfterOthers => wit::Preview::AfterOthers,
        Preview::Alone => wit::Preview::Alone,
    }
}

pub(super) fn from_operation(operation: wit::Operation) -> Operation {
    match operation {
        wit::Operation::Step(step) => Operation::Step {
            name: step.name,
            give_up_after: step.give_up_after.map(Duration::from_millis),
            is_cancellable: step.cancellable,
            arguments: None,
            limits: StepLimits::default(),
        },
        wit::Operation::Sleep(delay) => Operation::Sleep(Duration::from_millis(delay)),
        wit::Operation::Receive(receive) => Operation::Receive {
            event_types: receive.event_types.into_iter().map(Into::into).collect(),
            timeout: receive.timeout.map(Duration::from_millis),
            key: None,
        },
        wit::Operation::Call(call) => Operation::Call(Call {
            entity: call.entity,
            event_type: call.event_type.into(),
            session: call.session_id.map(Into::into),
            input: from_document(call.input),
            is_cancellable: call.cancellable,
            arguments: None,
        }),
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

#[cfg(test)]
mod tests {
    use super::{SecretMask, digest_arguments};
    use crate::config::HandlerConfig;

    #[test]
    fn only_the_first_digest_of_arguments_depends_on_a_secret() {
        let digests = |key: &str, region: &str| {
            let env = [("KEY".to_owned(), key.to_owned()), ("REGION".to_owned(), region.to_owned())].into();
            let config = HandlerConfig { env, secret_variables: ["KEY".to_owned()].into(), ..HandlerConfig::default() };
            let mask = SecretMask::for_whole_values(&config);
            let text = digest_arguments(format!(r#"["{key}","{region}"]"#).as_bytes(), mask.as_ref());
            Vec::from_iter(text.split(' ').map(str::to_owned))
        };
        let original = digests("first-secret", "europe");
        let rotated = digests("second-secret", "europe");
        assert_ne!(original[0], rotated[0]);
        assert_eq!(original[1], rotated[1]);
        assert_ne!(original[1], digests("first-secret", "america")[1]);
    }
}
