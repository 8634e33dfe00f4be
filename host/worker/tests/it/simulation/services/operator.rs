//! The operator, who resolves failures, and skips some events during their jobs.

use std::time::Duration;

use sprag_core::{action::ActionKind, outcome::Outcome};
use tokio::time::sleep;

use super::ServiceJobs;
use crate::{
    simulation::cluster::Cluster,
    world::{operator, wish_for},
};

const INTERVAL: Duration = Duration::from_millis(900);

pub(super) async fn resolve_events(cluster: &Cluster, ServiceJobs { plan, record, trace }: &ServiceJobs) {
    loop {
        sleep(INTERVAL).await;
        let rows = cluster.read(async |storage| storage.events().await).await;
        for row in rows.into_iter().filter(|row| row.open_action.is_none()) {
            let event = plan.event(row.outcome.event_id.as_str());
            let kind = match row.outcome.outcome {
                Outcome::Failed | Outcome::Pending if event.is_skipped_early => ActionKind::Skip,
                Outcome::Failed if event.is_deadly => ActionKind::Skip,
                Outcome::Failed if plan.has_sessions => ActionKind::Resubmit,
                _ => continue,
            };
            let host = cluster.any_host().await;
            let request = format!("{} {} ({})", kind.name(), event.id, row.outcome.outcome.name());
            trace.log("operator", format_args!("{request} through {}", host.process.name));
            record.lock().touched.insert(event.id.clone());
            match host.process.run(host.operations.actions.act(wish_for(kind, &event.id, None), &operator())).await {
                Ok(Ok(_)) => {}
                Ok(Err(error)) => drop(trace.log("operator", format_args!("{request} fails: {error}"))),
                Err(_) => drop(trace.log("operator", format_args!("{request} gets no response"))),
            }
        }
    }
}
