//! The operator, who deploys versions and acts on failed events through a live host.

use std::sync::atomic::Ordering;

use sprag_api::SkipSession;
use sprag_core::{action::ActionKind, effect::OutcomeWrite, ids::SessionId, outcome::Outcome};
use tokio::time::sleep;

use super::{Workflows, evidence};
use crate::{
    simulation::{
        cluster::{Cluster, Host},
        random::{choose, millis},
    },
    world::{operator, wish_for},
};

/// Actions that were accepted.
pub(super) const OCCURRENCES: [&str; 3] = ["Resubmit", "Skip", "SkipSession"];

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
            let skip = SkipSession { endpoint: None, reason: "planned".to_owned(), dry_run: false };
            return host.operations.sessions.skip_session(session, skip, &caller).await.map(drop);
        }
    };
    host.operations.actions.act(wish_for(kind, event, None), &caller).await.map(drop)
}
