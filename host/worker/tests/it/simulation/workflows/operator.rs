//! The operator, who deploys versions and acts on failed events through a live host.

use std::sync::atomic::Ordering;

use sprag_api::{
    SkipSession,
    workflows::{CancelWorkflows, RetryWorkflows, WorkflowAction, WorkflowFilter, WorkflowSelection},
};
use sprag_core::{action::ActionKind, effect::OutcomeWrite, ids::SessionId, outcome::Outcome};
use tokio::time::sleep;

use super::{Workflows, evidence};
use crate::{
    fake_workflow::SHIPMENT,
    simulation::{
        cluster::{Cluster, Host},
        random::{choose, millis, one_in},
    },
    world::{operator, wish_for},
};

/// Actions that were accepted.
pub(super) const OCCURRENCES: [&str; 5] = ["Resubmit", "Skip", "SkipSession", GROUP_RETRY, GROUP_CANCELLATION];
const GROUP_RETRY: &str = "retry of all workflows";
const GROUP_CANCELLATION: &str = "cancellation of all shipments";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Resubmit,
    Skip,
    SkipSession,
}

pub(super) async fn deploy(scenario: &Workflows) {
    for (delay, version) in &scenario.plan.deployments {
        sleep(*delay).await;
        scenario.serving.store(*version, Ordering::SeqCst);
        scenario.trace.log("operator", format_args!("deploys version {version}"));
    }
}

/// Also looks just after each failure, so that an action can race the dismissal by a callee's caller.
pub(super) async fn resolve(scenario: &Workflows, cluster: &Cluster) {
    loop {
        tokio::select! {
            () = sleep(scenario.plan.operator_interval) => {}
            () = scenario.failures.notified() => sleep(millis(&[(2, 20), (1, 60)])).await,
        }
        let failed = cluster.read(async |storage| evidence::events(storage, vec![Outcome::Failed]).await).await;
        for row in failed.iter().filter(|row| row.open_action.is_none()) {
            act(scenario, cluster, &row.outcome).await;
        }
        if let Some(violation) = cluster.read(async |storage| evidence::check_indexes(storage).await).await {
            scenario.record.lock().violations.push(violation);
        }
        if one_in(3) {
            act_on_workflows(scenario, cluster).await;
        }
    }
}

/// A retry races the resubmissions above, and the wakes of the steps that it hastens.
async fn act_on_workflows(scenario: &Workflows, cluster: &Cluster) {
    let mut selection = WorkflowSelection {
        filter: WorkflowFilter::default(),
        reason: Some("planned".to_owned()),
        confirm: true,
        previewed: None,
    };
    let (name, action) = if one_in(3) {
        selection.filter.event_type = Some(SHIPMENT.into());
        (GROUP_CANCELLATION, WorkflowAction::Cancel(CancelWorkflows { force: false, selection }))
    } else {
        (GROUP_RETRY, WorkflowAction::Retry(RetryWorkflows { steps: Vec::new(), selection }))
    };
    let host = cluster.any_host().await;
    if let Ok(Ok(result)) = host.process.run(host.operations.workflows.act_on_workflows(action, &operator())).await
        && result.count > 0
    {
        scenario.trace.count(name);
        scenario.trace.log("operator", format_args!("{name} through {} reaches {}", host.process.name, result.count));
    }
}

async fn act(scenario: &Workflows, cluster: &Cluster, event: &OutcomeWrite) {
    let Workflows { record, trace, .. } = scenario;
    let session = event.session.as_ref().expect("every message has a session");
    let action = choose(&[(6, Action::Resubmit), (1, Action::Skip), (1, Action::SkipSession)]);
    if action != Action::Resubmit {
        record.lock().skipped.insert(session.to_string());
    }
    let host = cluster.any_host().await;
    let name = format!("{action:?} {} in {session}", event.event_id);
    trace.log("operator", format_args!("{name} through {}", host.process.name));
    let text = match host.process.run(request(&host, action, event.event_id.as_str(), session)).await {
        Ok(Ok(())) => {
            trace.count(&format!("{action:?}"));
            "is accepted".to_owned()
        }
        Ok(Err(error)) => format!("fails: {error}"),
        Err(_) => "gets no response".to_owned(),
    };
    trace.log("operator", format_args!("{name} {text}"));
}

async fn request(host: &Host, action: Action, event: &str, session: &SessionId) -> sprag_api::Result<()> {
    let caller = operator();
    let kind = match action {
        Action::Resubmit => ActionKind::Resubmit,
        Action::Skip => ActionKind::Skip,
        Action::SkipSession => {
            let skip = SkipSession { endpoint: None, reason: "planned".to_owned(), dry_run: false, previewed: None };
            return host.operations.sessions.skip_session(session, skip, &caller).await.map(drop);
        }
    };
    host.operations.actions.act(wish_for(kind, event, None), &caller).await.map(drop)
}
