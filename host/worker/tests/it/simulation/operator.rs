//! The operator, who works through the operations of a live host and so shares that host's faults.

use std::time::Duration;

use sprag_api::{Actions as _, Endpoints as _, Pause, Reason};
use sprag_core::{action::ActionKind, outcome::Outcome};
use sprag_store::query::{EventFilter, Page};
use tokio::time::sleep;

use super::{
    cluster::Cluster,
    plan::{FaultKind, Plan, Resolution},
    record::Record,
};
use crate::world::{ENDPOINT, operator, wish_for};

/// Resolves failures and handoffs as the plan says, for as long as the simulation runs.
pub(super) async fn resolve_blocks(cluster: &Cluster, plan: &Plan, record: &Record) {
    let outcomes = vec![Outcome::Failed, Outcome::Handoff, Outcome::Deferred];
    let unresolved = EventFilter { outcomes, ..EventFilter::default() };
    loop {
        sleep(plan.operator_interval).await;
        let listing = cluster.read(async |storage| storage.store.events(&unresolved, &Page::default()).await).await;
        let rows = listing.expect("the store has no faults here").items;
        for row in rows.into_iter().filter(|row| row.open_action.is_none()) {
            let event = plan.event(row.outcome.event_id.as_str());
            let kind = match (event.resolution, row.outcome.outcome) {
                (Resolution::Finish | Resolution::Skip, Outcome::Deferred) => continue,
                (Resolution::Finish, Outcome::Handoff) => ActionKind::HandoffComplete,
                (Resolution::Finish, _) => ActionKind::Resubmit,
                (Resolution::Skip | Resolution::SkipEarly, _) => ActionKind::Skip,
            };
            let host = cluster.any_host().await;
            let request = format!("{} {} ({})", kind.name(), event.id, row.outcome.outcome.name());
            let step = record.log("operator", format_args!("{request} through {}", host.process.name));
            record.update(&event.id, |it| it.requests.push((step, kind)));
            match host.process.run(host.operations.act(wish_for(kind, &event.id, None), &operator())).await {
                Ok(Ok(_)) => {}
                Ok(Err(error)) => drop(record.log("operator", format_args!("{request} fails: {error}"))),
                Err(_) => drop(record.log("operator", format_args!("{request} gets no response"))),
            }
        }
    }
}

/// Pauses the endpoint, and resumes it after `duration` even if the pause seemed to fail.
pub(super) async fn pause(cluster: &Cluster, record: &Record, duration: Duration) {
    let (endpoint, caller) = (ENDPOINT.into(), operator());
    let host = cluster.any_host().await;
    let request = Pause { reason: "planned".to_owned() };
    if let Ok(Ok(_)) = host.process.run(host.operations.pause_endpoint(&endpoint, request, &caller)).await {
        record.count(FaultKind::Pause.name());
        record.log("operator", "has paused the endpoint");
    }
    sleep(duration).await;
    loop {
        let host = cluster.any_host().await;
        if let Ok(Ok(_)) =
            host.process.run(host.operations.resume_endpoint(&endpoint, Reason::default(), &caller)).await
        {
            record.log("operator", "has resumed the endpoint");
            return;
        }
        sleep(Duration::from_secs(1)).await;
    }
}
