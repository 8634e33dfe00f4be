//! The version that a handler's workflows should move to, as this host sees it.

use serde::{Deserialize, Serialize};
use sprag_core::{ids::HandlerName, time::Timestamp};

use crate::{status::AppliedRecord, steps::POLL_INTERVAL};

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Switch {
    pub(super) handler: HandlerName,
    pub(super) revision: u64,
    /// The digest of the version that serves outside a canary.
    pub(super) serving: Option<String>,
    /// The digest of a canary, or else `serving`. `None` until the canary is active.
    pub(super) target: Option<String>,
}

/// One for each handler that has workflows.
pub(super) fn current_switches(applied: &AppliedRecord, now: Timestamp) -> Vec<Switch> {
    // A little earlier, so that the router has certainly switched.
    let settled = now.before(POLL_INTERVAL);
    let mut switches = Vec::new();
    for (name, release) in applied.record.iter().filter(|(_, release)| release.has_workflows()) {
        let serving = applied.statuses.get(name).and_then(|status| status.serving.clone());
        let target = match release.canary() {
            Some(canary) if serving.is_some() && canary.is_active(settled) => {
                release.versions.get(&canary.version).map(|it| it.digest.clone())
            }
            Some(_) => None,
            None => serving.clone(),
        };
        switches.push(Switch { handler: name.clone(), revision: release.revision, serving, target });
    }
    switches
}
