//! Signals, cancels and retries workflows. Each action becomes a message in its workflow's session.

use std::collections::BTreeMap;

use serde_json::json;
use sprag_api::{
    Actions as _, Caller, Error, EventAction, Result,
    outcomes::Receipt,
    view::{WorkflowActionItem, WorkflowActionResult, WorkflowRef, WorkflowTarget},
    workflows::{SignalWorkflows, WorkflowAction, WorkflowFilter},
};
use sprag_core::{
    action::ActionKind,
    ids::{Digest, EventId, MessageId},
    message::Message,
    time::Timestamp,
    workflow::{
        Blob, CANCEL_TYPE, Document, Wait, Workflow, WorkflowStatus,
        control::{self, Control},
        keys,
    },
};
use sprag_endpoints::{AuditWriter, EndpointDirectory, MessageMasking, messages::fresh_id};
use sprag_worker::EndpointConfig;

use super::{line, scan::WorkflowScan};
use crate::{actions::ActionService, reason::needs_reason, sessions, step_repair};

/// Of the accepted workflows, and of the refused ones.
const MAX_ITEMS: u64 = 100;
const JSON: &str = "application/json";

/// How an action reaches one workflow.
enum Effect {
    Signal,
    Cancel,
    /// A cancellation that passes this failed event.
    CancelFailed(EventId),
    RetryNow {
        wake: MessageId,
    },
    /// Resubmits or skips its failed event.
    OnEvent(ActionKind, EventId),
}

struct Target<'a> {
    endpoint: &'a EndpointConfig,
    /// `Err` has the reason for a refusal.
    effect: std::result::Result<Effect, String>,
    id: WorkflowRef,
    status: WorkflowStatus,
    started_at: Timestamp,
    /// What the effect does to this workflow. Empty for a refusal.
    description: String,
}

impl Target<'_> {
    fn version(&self) -> String {
        let identity = json!([self.started_at.0, self.description]).to_string();
        Digest::of(identity.as_bytes()).to_string()[..16].to_owned()
    }
}

pub(super) struct ActionRunner<'a> {
    pub(super) directory: &'a EndpointDirectory,
    pub(super) audit: &'a AuditWriter,
    pub(super) masking: &'a MessageMasking,
    pub(super) actions: &'a ActionService,
    pub(super) action: &'a WorkflowAction,
    pub(super) caller: &'a Caller,
}

impl<'a> ActionRunner<'a> {
    pub(super) async fn run(&self) -> Result<WorkflowActionResult> {
        let selection = self.action.selection();
        self.check()?;
        let now = self.directory.now().into();
        let cut_off = selection.filter.until.map_or(now, |until| until.min(now));
        let targets = match &selection.previewed {
            Some(previewed) => self.find_previewed(previewed).await?,
            None => self.find_targets(&selection.filter).await?,
        };
        let mut result = WorkflowActionResult {
            applied: selection.confirm,
            cut_off,
            count: 0,
            refused: 0,
            items: Vec::new(),
            targets: Vec::new(),
            receipts: Vec::new(),
        };
        if selection.confirm {
            self.write_audit(&targets).await?;
        }
        let nonce = match &self.caller.idempotency_key {
            Some(key) => json!([self.caller.name, key]).to_string(),
            None => fresh_id()?.to_string(),
        };
        for mut target in targets {
            let mut action = None;
            match &target.effect {
                Err(_) => {}
                Ok(_) if !selection.confirm => {
                    let version = target.version();
                    result.targets.push(WorkflowTarget { id: target.id.clone(), status: target.status, version });
                }
                Ok(effect) => match self.apply(&target, effect, &nonce).await {
                    Ok(receipt) => {
                        action = receipt.action;
                        result.receipts.extend(selection.previewed.is_some().then_some(receipt));
                    }
                    Err(Error::Conflict(why) | Error::NotFound(why)) => target.effect = Err(why),
                    Err(error) => return Err(interrupted(&error, result.count)),
                },
            }
            let Target { effect, id, status, description, .. } = target;
            let refused = effect.is_err();
            let count = if refused { &mut result.refused } else { &mut result.count };
            *count += 1;
            if *count <= MAX_ITEMS || (refused && selection.previewed.is_some()) {
                let text = effect.err().unwrap_or(description);
                result.items.push(WorkflowActionItem { id, status, refused, text, action });
            }
        }
        Ok(result)
    }

    fn check(&self) -> Result<()> {
        match self.action {
            WorkflowAction::Cancel(request) if request.selection.confirm => {
                needs_reason("cancelling a workflow", request.selection.reason.as_deref())?;
            }
            WorkflowAction::Signal(SignalWorkflows { body: Some(body), content_type: None, .. }) => {
                serde_json::from_str::<serde::de::IgnoredAny>(body).map_err(|error| {
                    Error::Invalid(format!("the body is not JSON: {error}; to send other text, give its content type"))
                })?;
            }
            WorkflowAction::Retry(request) => step_repair::check_size(&request.steps)?,
            _ => {}
        }
        Ok(())
    }

    /// Each previewed workflow, with a refusal if the action would no longer do what its preview said.
    async fn find_previewed(&self, previewed: &[WorkflowTarget]) -> Result<Vec<Target<'a>>> {
        let filter = &self.action.selection().filter;
        let mut targets = Vec::new();
        for WorkflowTarget { id, status, version } in previewed {
            if filter.endpoint.as_ref().is_some_and(|endpoint| *endpoint != id.endpoint) {
                return Err(Error::Invalid(format!("the filter excludes the previewed endpoint {}", id.endpoint)));
            }
            let itself = WorkflowFilter {
                endpoint: Some(id.endpoint.clone()),
                session: Some(id.session.clone()),
                event_type: Some(id.event_type.clone()),
                masks_names: filter.masks_names,
                ..WorkflowFilter::default()
            };
            let WorkflowFilter { status: wanted, waiting_for, digest, until, .. } = filter.clone();
            let if_matching = WorkflowFilter { status: wanted, waiting_for, digest, until, ..itself.clone() };
            targets.push(match self.find_targets(&if_matching).await?.pop() {
                Some(target) if target.effect.is_err() || target.version() == *version => target,
                Some(target) => {
                    let why = format!("it has changed since the preview; now {}", target.description);
                    Target { effect: Err(why), ..target }
                }
                None => match self.find_targets(&itself).await?.pop() {
                    Some(target) => Target { effect: Err("it no longer matches the filter".to_owned()), ..target },
                    None => Target {
                        endpoint: self.directory.endpoint(&id.endpoint)?,
                        effect: Err("it no longer exists".to_owned()),
                        id: id.clone(),
                        status: *status,
                        started_at: Timestamp::default(),
                        description: String::new(),
                    },
                },
            });
        }
        Ok(targets)
    }

    async fn find_targets(&self, filter: &WorkflowFilter) -> Result<Vec<Target<'a>>> {
        let mut scan = WorkflowScan::new(self.directory, self.masking, filter)?;
        if filter.session.is_none() {
            // A week's ended workflows would hide the refusals that matter.
            scan.query.exclude_ended();
        }
        let mut targets = Vec::new();
        while let Some((endpoint, workflow)) = scan.next().await? {
            let blocker = find_blocker(endpoint, &workflow).await?;
            let effect = self.choose_effect(endpoint, &workflow, blocker.as_ref());
            let description =
                effect.as_ref().map(|effect| self.describe(effect, &workflow, blocker)).unwrap_or_default();
            targets.push(Target {
                endpoint,
                effect,
                id: line::identify(endpoint, &workflow),
                status: workflow.overall_status(),
                started_at: workflow.started_at,
                description,
            });
        }
        targets.sort_by(|a, b| (&a.id.endpoint, &a.id.session).cmp(&(&b.id.endpoint, &b.id.session)));
        Ok(targets)
    }

    fn choose_effect(
        &self,
        endpoint: &EndpointConfig,
        workflow: &Workflow,
        blocker: Option<&EventId>,
    ) -> std::result::Result<Effect, String> {
        let Some(version) = workflow.version.as_ref().filter(|_| workflow.is_running()) else {
            return Err(format!("it is {}", workflow.overall_status().name().replace('-', " ")));
        };
        // The record has no failure while the endpoint's retry policy still retries the event.
        let failed_wake = blocker.filter(|event| workflow.is_woken_by(event.as_str())).cloned();
        match (self.action, line::failed_event(workflow).or(failed_wake)) {
            (WorkflowAction::Signal(request), _) if !version.receives.contains(&request.signal) => {
                let names = Vec::from_iter(version.receives.iter().map(|name| name.as_str()));
                let known = if names.is_empty() { "no signals".to_owned() } else { names.join(", ") };
                Err(format!("it does not receive {}; it receives {known}", request.signal))
            }
            (WorkflowAction::Signal(request), _)
                if request.body.as_ref().is_some_and(|it| it.len() > endpoint.max_body) =>
            {
                Err(format!("its endpoint accepts bodies of at most {} bytes", endpoint.max_body))
            }
            (WorkflowAction::Signal(_), _) => Ok(Effect::Signal),
            (WorkflowAction::Cancel(request), Some(event)) if request.force => {
                Ok(Effect::OnEvent(ActionKind::Skip, event))
            }
            (WorkflowAction::Cancel(_), Some(event)) if workflow.can_be_interrupted() => {
                Ok(Effect::CancelFailed(event))
            }
            (WorkflowAction::Cancel(_), Some(_)) => {
                Err("it has failed after its cancellation; retry it, or end it with a forced cancellation".to_owned())
            }
            (WorkflowAction::Cancel(request), _) if workflow.cancellation.is_some() && !request.force => {
                Err("it has been cancelled already; only a forced cancellation ends it sooner".to_owned())
            }
            (WorkflowAction::Cancel(_), _) => Ok(Effect::Cancel),
            (WorkflowAction::Retry(_), Some(event)) => Ok(Effect::OnEvent(ActionKind::Resubmit, event)),
            (WorkflowAction::Retry(request), None) if !request.steps.is_empty() => {
                Err("it has not failed, and --step applies only to a failed workflow".to_owned())
            }
            (WorkflowAction::Retry(_), None) => match workflow.wake.as_ref().filter(|_| workflow.has_failed_try()) {
                Some(wake) => Ok(Effect::RetryNow { wake: wake.id.clone() }),
                None => Err("neither it nor one of its steps has failed".to_owned()),
            },
        }
    }

    fn describe(&self, effect: &Effect, workflow: &Workflow, blocker: Option<EventId>) -> String {
        let text = match (effect, self.action) {
            (Effect::OnEvent(ActionKind::Skip, event), _) => {
                return format!("its failed event {event} is skipped, which ends it without compensation");
            }
            (Effect::OnEvent(_, event), WorkflowAction::Retry(request)) if !request.steps.is_empty() => {
                return format!("its failed event {event} is resubmitted, to try {} again", request.steps.join(", "));
            }
            (Effect::OnEvent(_, event), _) => return describe_resubmission(event, workflow),
            (Effect::CancelFailed(event), _) => return describe_cancellation(event, workflow),
            (Effect::RetryNow { .. }, _) => "its step is tried now".to_owned(),
            (_, WorkflowAction::Signal(request)) => format!("it gets the signal {}", request.signal),
            (_, WorkflowAction::Cancel(request)) if request.force => "it ends without compensation".to_owned(),
            _ => "it gets a cancellation".to_owned(),
        };
        match blocker {
            Some(event) => format!("{text}, once event {event} no longer blocks its session"),
            None => text,
        }
    }

    /// Comes first, so that an interrupted action is audited too.
    async fn write_audit(&self, targets: &[Target<'_>]) -> Result<()> {
        let selection = self.action.selection();
        let (verb, subject) = match self.action {
            WorkflowAction::Signal(request) => ("workflow-signal", format!("{} to ", request.signal)),
            WorkflowAction::Cancel(request) if request.force => ("workflow-terminate", String::new()),
            WorkflowAction::Cancel(_) => ("workflow-cancel", String::new()),
            WorkflowAction::Retry(_) => ("workflow-retry", String::new()),
        };
        let mut counts = BTreeMap::<_, u64>::new();
        for target in targets.iter().filter(|target| target.effect.is_ok()) {
            *counts.entry(&target.endpoint.name).or_default() += 1;
        }
        for (endpoint, count) in counts {
            let target = format!("{subject}{}", describe_filter(&selection.filter));
            let entry = self.audit.entry(Some(endpoint), self.caller, verb, target, selection.reason.clone(), count);
            self.audit.write(entry).await?;
        }
        Ok(())
    }

    /// `nonce` is the same for a repeated request, whose messages are then duplicates.
    async fn apply(&self, target: &Target<'_>, effect: &Effect, nonce: &str) -> Result<Receipt> {
        let Target { endpoint, id: workflow, started_at, .. } = target;
        let reason = self.action.selection().reason.clone();
        let hash = Digest::of(json!([nonce, workflow]).to_string().as_bytes()).to_string();
        let hash = &hash[..24];
        let mark = Control::Operator { workflow: workflow.event_type.clone(), started_at: *started_at };
        let message = |event_type: &str, content: Option<Document>| -> Message {
            mark.message(format!("operator-{hash}").into(), &workflow.session, event_type, content.as_ref())
        };
        let message = match (effect, self.action) {
            (Effect::OnEvent(kind, event), _) => {
                let steps = if let WorkflowAction::Retry(request) = self.action { &request.steps[..] } else { &[] };
                let action = EventAction {
                    reason,
                    steps: steps.to_vec(),
                    ..EventAction::new(*kind, event.as_str(), &endpoint.name)
                };
                return Ok(Receipt {
                    action: Some(self.actions.act(action, self.caller).await?.id),
                    ..Receipt::default()
                });
            }
            (Effect::RetryNow { wake }, _) => {
                control::retry_message(&workflow.session, &workflow.event_type, wake.clone(), hash)
            }
            (_, WorkflowAction::Signal(request)) => {
                let content_type = request.content_type.as_deref().unwrap_or(JSON);
                message(request.signal.as_str(), request.body.clone().map(|body| document(content_type, body)))
            }
            (_, action) => {
                let force = matches!(action, WorkflowAction::Cancel(request) if request.force);
                let body = json!({ "workflow": workflow.event_type, "reason": reason, "force": force });
                message(CANCEL_TYPE, Some(document(JSON, body.to_string())))
            }
        };
        let event_id = message.message_id.as_ref().map(|id| id.as_str().into());
        endpoint.transport.enqueue(&endpoint.source, message).await?;
        Ok(Receipt { workflow: Some(workflow.clone()), event_id, ..Receipt::default() })
    }
}

fn describe_resubmission(event: &EventId, workflow: &Workflow) -> String {
    let has_failed_child = workflow.operations.values().any(|operation| {
        let Wait::Call(call) = &operation.wait else { return false };
        let failed = call.failure.as_ref().and_then(|failure| failure.repairable.as_ref());
        failed.is_some_and(|failed| keys::slot_in(failed.event_id.as_str()).is_some())
    });
    let text = format!("its failed event {event} is resubmitted");
    match &workflow.suspect_signal {
        _ if has_failed_child => format!("{text}, and its failed child workflows continue where they failed"),
        Some(signal) if workflow.failed_step.is_none() => format!("{text}; signal {signal} is unchanged"),
        _ => text,
    }
}

fn describe_cancellation(event: &EventId, workflow: &Workflow) -> String {
    let text = format!("its failed event {event} is skipped, and it gets a cancellation");
    let mut failed =
        workflow.operations.values().filter(|operation| Some(&operation.name) == workflow.failed_step.as_ref());
    match failed.find(|operation| matches!(&operation.wait, Wait::Step(step) if !step.is_cancellable)) {
        Some(step) => format!("{text}; {} is not cancellable, and is tried again first", step.name),
        None => text,
    }
}

async fn find_blocker(endpoint: &EndpointConfig, workflow: &Workflow) -> Result<Option<EventId>> {
    let Some(info) = endpoint.transport.session(&endpoint.source, &workflow.session).await? else { return Ok(None) };
    Ok(sessions::line(endpoint, info).await?.blocked_by.and_then(|block| block.event_id))
}

fn document(content_type: &str, body: String) -> Document {
    Document { content_type: Some(content_type.to_owned()), body: Blob(body.into()) }
}

fn interrupted(error: &Error, done: u64) -> Error {
    if done == 0 {
        return error.clone();
    }
    Error::Unavailable(format!(
        "the action has reached only the first {done} workflows, in the order of their listing: {error}"
    ))
}

/// The audit log's target.
fn describe_filter(filter: &WorkflowFilter) -> String {
    let parts = [
        ("type", filter.event_type.as_ref().map(ToString::to_string)),
        ("session", filter.session.as_ref().map(ToString::to_string)),
        ("status", filter.status.map(|status| status.name().to_owned())),
        ("waiting for", filter.waiting_for.clone()),
        ("version", filter.digest.clone()),
        ("until", filter.until.map(|until| until.to_string())),
    ];
    let parts = parts.into_iter().filter_map(|(name, value)| Some(format!(", {name} {}", value?)));
    std::iter::once("workflows".to_owned()).chain(parts).collect()
}
