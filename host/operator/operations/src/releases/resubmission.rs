//! Resubmits the events that failed on a canary, once it is withdrawn.
//!
//! Every process does so once per withdrawal, which covers hosts that were killed or cut off meanwhile. An event that
//! has run again no longer has the canary's digest, so it is not resubmitted twice.

use std::collections::HashSet;

use sprag_api::{Actions as _, Caller, Error, EventAction, Result};
use sprag_core::{
    action::ActionKind,
    ids::{EndpointName, EventType, HandlerName},
    outcome::Outcome,
    time::Timestamp,
};
use sprag_store::query::{EventFilter, Page};

use super::{
    Deployments, POLL_INTERVAL,
    checks::TypeChange,
    record::{Release, Version},
    supervisor::automatic,
};
use crate::Host;

/// A version's number and the time of its withdrawal, at one endpoint.
type Finished = HashSet<(HandlerName, EndpointName, u32, Timestamp)>;

pub(super) async fn run(host: &Host, deployments: &Deployments) {
    let mut finished = Finished::new();
    loop {
        let mut result = Ok(());
        for (name, release) in deployments.record().iter().filter(|(_, release)| !release.is_retired) {
            for endpoint in deployments.endpoints_of(name) {
                result = result.and(after_withdrawals(host, deployments, name, release, endpoint, &mut finished).await);
            }
        }
        deployments.note("resubmit the failures of a canary", result);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn after_withdrawals(
    host: &Host,
    deployments: &Deployments,
    name: &HandlerName,
    release: &Release,
    endpoint: EndpointName,
    finished: &mut Finished,
) -> Result<()> {
    let registry = &deployments.config.registry;
    for (&number, version) in release.versions.iter().filter(|(_, version)| version.canary_since.is_some()) {
        let key = version.withdrawal.as_ref().map(|it| (name.clone(), endpoint.clone(), number, it.at));
        let Some(key) = key.filter(|key| !finished.contains(key)) else { continue };
        // Until all hosts have switched, a resubmitted event could run on the candidate again.
        let hosts = deployments.hosts_of(name).await?;
        let have_switched = hosts.iter().all(|(_, status)| status.revision == release.revision && !status.is_draining);
        if !have_switched || registry.ready(&endpoint).is_err() {
            return Ok(());
        }
        let after = registry.event_types(&endpoint);
        let caller = automatic(format!("it failed on version {number} of {name}, which was withdrawn"));
        resubmit(host, &endpoint, name, version, &after, &caller).await?;
        let before = [after.as_slice(), &version.event_types].concat();
        deployments.unchecked.lock().push(TypeChange { endpoint: endpoint.clone(), before, after });
        finished.insert(key);
    }
    Ok(())
}

/// In the order of arrival. `handled` are the types that the endpoint's handlers claim now.
async fn resubmit(
    host: &Host,
    endpoint: &EndpointName,
    name: &HandlerName,
    version: &Version,
    handled: &[EventType],
    caller: &Caller,
) -> Result<()> {
    let config = host.endpoint(endpoint)?;
    let skew = config.transport.clock_skew().0 - host.engine_skew().0;
    let filter = EventFilter {
        endpoint: Some(endpoint.clone()),
        outcomes: vec![Outcome::Failed, Outcome::DeadLettered],
        since: version.canary_since.map(|since| Timestamp(since.0 + skew)),
        digest: Some(version.digest.clone()),
        ..EventFilter::default()
    };
    // An event that only the candidate handled stays failed. As an unsupported one, its session would overtake it.
    let is_dropped = |it: &EventType| version.event_types.contains(it) && !handled.contains(it);
    let (mut failed, mut page) = (Vec::new(), Page::default());
    loop {
        let listing = config.records.events(&filter, &page).await?;
        let rows = listing.items.into_iter().filter(|row| {
            row.outcome.handler.as_ref() == Some(name)
                && row.open_action.is_none()
                && !is_dropped(&row.outcome.event_type)
        });
        failed.extend(rows.map(|row| (row.ordinal, row.outcome.event_id, row.outcome.attempts)));
        page.after = listing.next;
        if page.after.is_none() {
            break;
        }
    }
    failed.sort_unstable();
    for (_, event, attempts) in failed {
        let action = EventAction::new(ActionKind::Resubmit, event.as_str(), endpoint);
        let action = EventAction { seen_attempts: Some(attempts), reason: caller.reason.clone(), ..action };
        match host.act(action, caller).await {
            Ok(_) => {}
            Err(error @ (Error::Unavailable(_) | Error::Full(_))) => return Err(error),
            // Usually another host or an operator was first.
            Err(error) => tracing::info!(%endpoint, %event, %error, "not resubmitted after the withdrawal"),
        }
    }
    Ok(())
}
