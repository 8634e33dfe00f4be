//! What a session waits for, apart from failed events and failing steps.

use sprag_api::{
    Result,
    view::{SessionTimer, SessionWait, WaitKind},
};
use sprag_core::{
    ids::{EndpointName, SequenceNumber, SessionId},
    session_state::{BlockKind, SessionState},
    workflow::{OpenOperation, Phase, Wait, Workflow},
};
use sprag_transport::{Part, SessionInfo};
use sprag_worker::{EndpointConfig, intake::Shown};

use crate::sessions;

pub(super) fn new_wait(kind: WaitKind, text: String, endpoint: &EndpointName, session: &SessionId) -> SessionWait {
    SessionWait {
        kind,
        is_awaited: true,
        text,
        endpoint: endpoint.clone(),
        session: session.clone(),
        since: None,
        until: None,
        event_id: None,
        workflow: None,
        called_session: None,
        error: None,
        error_summary: None,
    }
}

pub(super) fn of_workflow(endpoint: &EndpointConfig, workflow: &Workflow) -> Vec<SessionWait> {
    if workflow.phase == Phase::NotStarted {
        let text = format!("{} has signals, and waits for its start message", workflow.event_type);
        let wait = new_wait(WaitKind::Signal, text, &endpoint.name, &workflow.session);
        let since = Some(workflow.started_at.into());
        return vec![SessionWait { since, workflow: Some(workflow.event_type.clone()), ..wait }];
    }
    let is_failing = |operation: &OpenOperation| matches!(&operation.wait, Wait::Step(step) if step.is_failing());
    let awaited =
        workflow.current_operations().filter(|operation| workflow.failure.is_none() && !is_failing(operation));
    awaited.map(|operation| of_operation(endpoint, workflow, operation)).collect()
}

pub(super) fn of_operation(endpoint: &EndpointConfig, workflow: &Workflow, operation: &OpenOperation) -> SessionWait {
    let name = &operation.name;
    let mut wait = new_wait(WaitKind::Step, String::new(), &endpoint.name, &workflow.session);
    wait.since = Some(operation.opened_at.into());
    wait.workflow = Some(workflow.event_type.clone());
    let predicate = match &operation.wait {
        Wait::Step(step) => {
            wait.event_id.clone_from(&step.recorded_try);
            wait.until = step.retry.as_ref().map(|retry| retry.next_try_at.into());
            match step.retry.as_ref().map(|retry| retry.tries) {
                None => format!("is at {name}"),
                Some(1) => format!("is at {name}, which has failed once"),
                Some(tries) => format!("is at {name}, which has failed {tries} times"),
            }
        }
        Wait::Sleep { until } => {
            wait.kind = WaitKind::Sleep;
            wait.until = Some((*until).into());
            "sleeps".to_owned()
        }
        Wait::Receive { until, .. } => {
            wait.kind = WaitKind::Signal;
            wait.until = until.map(Into::into);
            format!("waits for {}", name.strip_prefix("receive ").unwrap_or(name))
        }
        Wait::Scope(_) => "is in a scope".to_owned(),
        Wait::Call(_) if operation.is_committed_step() => format!("has committed {name}"),
        Wait::Call(call) => {
            wait.kind = WaitKind::Call;
            wait.called_session = call.sent.as_ref().map(|sent| sent.session.clone());
            format!("waits for its {name}")
        }
    };
    SessionWait { text: format!("{} {predicate}", workflow.event_type), ..wait }
}

pub(super) fn of_timer(session: &SessionId, timer: &SessionTimer) -> SessionWait {
    let state = if timer.due_at.is_some() { "is set" } else { "is due" };
    let wait = new_wait(WaitKind::Timer, format!("The timer {} {state}", timer.name), &timer.endpoint, session);
    SessionWait { since: timer.set_at, until: timer.due_at, ..wait }
}

pub(super) async fn of_queue(endpoint: &EndpointConfig, info: SessionInfo) -> Result<Vec<SessionWait>> {
    let session = info.session.clone();
    let wait = |kind, text: &str| new_wait(kind, text.to_owned(), &endpoint.name, &session);
    let mut waits = Vec::new();
    if info.active > 0 {
        let count = if info.active == 1 { "1 message is".to_owned() } else { format!("{} messages are", info.active) };
        let cause = match endpoint.intake.shown() {
            Shown::Paused(_) | Shown::Disabled(_) | Shown::Held(_) => ", and the endpoint is paused",
            Shown::Circuit { .. } => ", and the endpoint's circuit breaker is open",
            Shown::NoWorkers => ", and no worker of the service is connected to this host",
            Shown::Open | Shown::Unknown => "",
        };
        let oldest = endpoint
            .transport
            .peek_bounded(&endpoint.source, Part::Active, Some(&session), SequenceNumber(0), 1)
            .await?;
        let since = oldest.messages.first().map(|peeked| peeked.enqueued_at.into());
        waits.push(SessionWait { since, ..wait(WaitKind::Queued, &format!("{count} queued or running{cause}")) });
    }
    // `sessions::line` reports a state that cannot be decoded.
    let state = SessionState::from_bytes(info.state.as_deref()).unwrap_or_default();
    let line = sessions::line(endpoint, info).await?;
    if let Some(backoff) = state.backoff.filter(|_| line.blocked_by.is_none()) {
        let text = if backoff.awaits_replays {
            "The parked messages wait for the older ones that NimBus has replayed".to_owned()
        } else {
            format!("An event has had a transient error, and waits for delivery {}", backoff.failures + 1)
        };
        waits.push(SessionWait {
            since: line.oldest_parked_at,
            until: Some(backoff.until.into()),
            event_id: Some(backoff.event_id),
            ..wait(WaitKind::Backoff, &text)
        });
    }
    if sessions::is_unreadable(&line) {
        waits.push(wait(
            WaitKind::Unreadable,
            "The broker's state of this session cannot be read, and needs `sprag repair-session`",
        ));
    } else if sessions::is_reset(&line) {
        let text = "The session's state was reset; parked messages wait for its next message or `sprag repair-session`";
        waits.push(wait(WaitKind::Unreadable, text));
    } else if let Some(block) = line.blocked_by.filter(|block| block.kind == BlockKind::Handoff.name()) {
        let text = "An event has been handed off, and waits to be completed";
        waits.push(SessionWait { since: block.since, event_id: block.event_id, ..wait(WaitKind::Handoff, text) });
    }
    Ok(waits)
}
