//! The fields of a stored record that only edition 2026 had, and the states that mean something else now.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::workflow::{
    journal::Entry,
    protocol::{OperationId, Resolution},
    record::Workflow,
};

#[derive(Deserialize)]
pub(super) struct OldRecord {
    operations: BTreeMap<OperationId, OldOperation>,
}

#[derive(Deserialize)]
struct OldOperation {
    name: String,
    /// Absent if the function awaits the operation.
    attention: Option<String>,
    wait: OldWait,
}

#[derive(Deserialize)]
struct OldWait {
    step: Option<OldStep>,
    call: Option<OldCall>,
}

#[derive(Deserialize)]
struct OldStep {
    #[serde(default)]
    is_deferred: bool,
}

#[derive(Deserialize)]
struct OldCall {
    /// Set if the function was offered a repairable failure, and did not await it.
    ignored_at: Option<u64>,
    /// The journal's position of a repairable failure on which the function has not acted.
    provisional: Option<u64>,
}

impl OldRecord {
    /// Each call's old id, with the position of its failure.
    pub(super) fn provisional_failures(&self) -> impl Iterator<Item = (OperationId, u64)> {
        self.operations.iter().filter_map(|(id, operation)| Some((*id, operation.wait.call.as_ref()?.provisional?)))
    }

    /// Why the workflow needs a review whatever its replay shows. There is at most one reason of each kind.
    pub(super) fn doubts<'a>(&self, workflow: &Workflow, journal: impl Iterator<Item = &'a Entry>) -> Vec<String> {
        let mut is_cancelled = workflow.cancellation.is_some() || workflow.is_interrupted;
        let mut names = BTreeMap::new();
        let mut abandoned = None;
        for entry in journal {
            match entry {
                Entry::Opened { id, name, .. } => _ = names.insert(id, name),
                Entry::Abandoned { id } => abandoned = abandoned.or(names.get(id).copied()),
                Entry::Finished { resolution: Resolution::Cancelled(_), .. } => is_cancelled = true,
                _ => {}
            }
        }
        let mut doubts = Vec::new();
        if is_cancelled {
            doubts.push("it is being cancelled, and only its shielded steps and calls will run from now on".to_owned());
        }
        doubts.extend(abandoned.map(|name| format!("it has abandoned `{name}`, which now cancels an operation")));
        doubts.extend(self.operations.values().find_map(OldOperation::doubt));
        doubts
    }
}

impl OldOperation {
    fn doubt(&self) -> Option<String> {
        let Self { name, attention, wait: OldWait { step, call } } = self;
        if call.as_ref().is_some_and(|call| call.provisional.is_some() || call.ignored_at.is_some()) {
            Some(format!(
                "`{name}` has failed, and the function has not acted on that failure, which it now gets again"
            ))
        } else if step.as_ref().is_some_and(|step| step.is_deferred) {
            Some(format!("`{name}` was held back after a failure, and now runs at once"))
        } else if attention.as_ref().is_some_and(|attention| attention != "awaited") {
            Some(format!("the function does not await `{name}`, which now ends like any other operation"))
        } else {
            None
        }
    }
}
