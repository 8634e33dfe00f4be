//! Resubmits the events that failed on a canary, once it is withdrawn.
//!
//! Every process does so once per withdrawal, which covers hosts that were killed or cut off meanwhile. An event that
//! has run again no longer has the canary's digest, so it is not resubmitted twice.

use std::{collections::HashSet, sync::Arc};

use sprag_api::{Actions, Caller, Error, EventAction, Result, shared::SharedState};
use sprag_core::{
    action::ActionKind,
    ids::{EndpointName, EventType, HandlerName},
    time::Timestamp,
};
use sprag_endpoints::{AuditWriter, EndpointDirectory};
use sprag_runtime::Registry;
use sprag_store::query::EventRow;

use super::{
    failures::{self, CanaryFailures},
    kept_calls::KeptCallsReport,
    workflows,
};
use crate::{
    claims::{TypeChange, UncheckedChanges, endpoints_of},
    record::{Release, StoredVersion},
    router::VersionRouter,
    status::StatusBoard,
    steps::{POLL_INTERVAL, StepErrors, automatic},
};

/// One withdrawal of a version, at one endpoint.
#[derive(PartialEq, Eq, Hash)]
struct WithdrawalId {
    name: HandlerName,
    endpoint: EndpointName,
    number: u32,
    at: Timestamp,
}

pub(crate) struct Resubmitter {
    pub(crate) registry: Arc<Registry>,
    pub(crate) router: Arc<VersionRouter>,
    pub(crate) state: SharedState,
    pub(crate) status: Arc<StatusBoard>,
    pub(crate) directory: EndpointDirectory,
    pub(crate) audit: AuditWriter,
    pub(crate) unchecked: UncheckedChanges,
    pub(crate) errors: Arc<StepErrors>,
}

impl Resubmitter {
    pub(crate) async fn run(&self, actions: &(dyn Actions + Send + Sync)) {
        let mut finished = HashSet::new();
        loop {
            let mut result = Ok(());
            for (name, release) in self.status.record().iter().filter(|(_, release)| !release.is_retired) {
                for endpoint in endpoints_of(&self.registry, name) {
                    result = result.and(self.after_withdrawals(actions, name, release, endpoint, &mut finished).await);
                }
            }
            self.errors.note("resubmit the failures of a canary", result);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn after_withdrawals(
        &self,
        actions: &(dyn Actions + Send + Sync),
        name: &HandlerName,
        release: &Release,
        endpoint: EndpointName,
        finished: &mut HashSet<WithdrawalId>,
    ) -> Result<()> {
        for (&number, version) in release.versions.iter().filter(|(_, version)| version.canary_since.is_some()) {
            let Some(withdrawal) = &version.withdrawal else { continue };
            let id = WithdrawalId { name: name.clone(), endpoint: endpoint.clone(), number, at: withdrawal.at };
            if finished.contains(&id) {
                continue;
            }
            // Until all hosts have switched, a resubmitted event could run on the candidate again.
            let hosts = self.status.hosts_of(name).await?;
            let have_switched = hosts.iter().all(|(_, it)| it.revision == release.revision && !it.is_draining);
            if !have_switched || self.registry.ready(&endpoint).is_err() {
                return Ok(());
            }
            let after = self.registry.event_types(&endpoint);
            let caller = automatic(format!("it failed on version {number} of {name}, which was withdrawn"));
            let CanaryFailures { messages, calls } = failures::find(&self.directory, &endpoint, name, version).await?;
            let config = self.directory.endpoint(&endpoint)?;
            let messages = workflows::remove_unrepairable(config, &*self.router, messages).await?;
            let handled = self.types_after_withdrawal(&id, &after).await?;
            resubmit(actions, messages, version, &handled, &caller).await?;
            let report = KeptCallsReport { name, release, version: number, endpoint: &endpoint, count: calls };
            report.save(&self.state, &self.audit).await?;
            let before = [after.as_slice(), &version.event_types].concat();
            self.unchecked.add([TypeChange { endpoint: endpoint.clone(), before, after }]);
            finished.insert(id);
        }
        Ok(())
    }

    /// The types that the endpoint's handlers claimed when the first process dealt with this withdrawal. A later
    /// process would otherwise resubmit the events of a type that another version has claimed since.
    async fn types_after_withdrawal(&self, id: &WithdrawalId, claimed: &[EventType]) -> Result<Vec<EventType>> {
        let WithdrawalId { name, endpoint, number, at } = id;
        let key = format!("withdrawn-types/{name}/{endpoint}/{number}/{}", at.0);
        let claimed = claimed.to_vec();
        Ok(self.state.insert(&key, &claimed, None).await?.unwrap_or(claimed))
    }
}

/// `handled` are the types that the endpoint's handlers claim without the canary.
async fn resubmit(
    actions: &(dyn Actions + Send + Sync),
    failed: Vec<EventRow>,
    version: &StoredVersion,
    handled: &[EventType],
    caller: &Caller,
) -> Result<()> {
    // An event that only the candidate handled stays failed. As an unsupported one, its session would overtake it.
    let is_dropped = |it: &EventType| version.event_types.contains(it) && !handled.contains(it);
    for EventRow { endpoint, outcome, .. } in failed.iter().filter(|row| !is_dropped(&row.outcome.event_type)) {
        let event = &outcome.event_id;
        let action = EventAction::new(ActionKind::Resubmit, event.as_str(), endpoint);
        let action = EventAction { seen_attempts: Some(outcome.attempts), reason: caller.reason.clone(), ..action };
        match actions.act(action, caller).await {
            Ok(_) => {}
            Err(error @ (Error::Unavailable(_) | Error::Full(_))) => return Err(error),
            // Usually another host or an operator was first.
            Err(error) => tracing::info!(%endpoint, %event, %error, "not resubmitted after the withdrawal"),
        }
    }
    Ok(())
}
