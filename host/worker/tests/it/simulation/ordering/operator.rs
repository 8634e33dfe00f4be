//! The operator, who works through the operations of a live host and so shares that host's faults.

use sprag_core::{action::ActionKind, outcome::Outcome};
use sprag_store::query::{EventFilter, Page};
use tokio::time::sleep;

use super::{Ordering, plan::Resolution};
use crate::{
    simulation::cluster::Cluster,
    world::{operator, wish_for},
};

/// Resolves failures and handoffs as the plan says, for as long as the simulation runs.
pub(super) async fn resolve_blocks(cluster: &Cluster, Ordering { plan, record, trace }: &Ordering) {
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
            let step = trace.log("operator", format_args!("{request} through {}", host.process.name));
            record.update(&event.id, |it| it.requests.push((step, kind)));
            match host.process.run(host.operations.actions.act(wish_for(kind, &event.id, None), &operator())).await {
                Ok(Ok(_)) => {}
                Ok(Err(error)) => drop(trace.log("operator", format_args!("{request} fails: {error}"))),
                Err(_) => drop(trace.log("operator", format_args!("{request} gets no response"))),
            }
        }
    }
}
