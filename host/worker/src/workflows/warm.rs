//! Instances that a claim keeps from one step to the next, so that consecutive steps need no replay.
//!
//! An instance is kept only if its workflow's next wake is due at once, and goes with the claim at the latest.

use parking_lot::Mutex;
use sprag_core::{ids::MessageId, workflow::Workflow};

use super::replay::Instance;

#[derive(Default)]
pub(crate) struct WarmInstances(Mutex<Vec<WarmInstance>>);

struct WarmInstance {
    key: String,
    position: Position,
    instance: Instance,
}

/// Identifies a journal's content. The turn that kept an instance may not have committed.
#[derive(PartialEq, Eq)]
struct Position {
    wake: Option<MessageId>,
    entries: u64,
    retracted: usize,
    digest: Option<String>,
}

impl Position {
    fn of(workflow: &Workflow) -> Self {
        Self {
            wake: workflow.wake.as_ref().map(|wake| wake.id.clone()),
            entries: workflow.journal.entries,
            retracted: workflow.journal.retracted.len(),
            digest: workflow.version.as_ref().map(|version| version.digest.clone()),
        }
    }
}

impl WarmInstances {
    /// `workflow` is as the turn will store it.
    pub(super) fn keep(&self, key: &str, workflow: &Workflow, instance: Instance) {
        self.0.lock().push(WarmInstance { key: key.to_owned(), position: Position::of(workflow), instance });
    }

    /// Removes the workflow's instance, and returns it if it has reached exactly the stored journal.
    pub(super) async fn take(&self, key: &str, workflow: Option<&Workflow>) -> Option<Instance> {
        let warm = self.0.lock().extract_if(.., |warm| warm.key == key).next()?;
        if workflow.is_some_and(|workflow| warm.position == Position::of(workflow)) {
            return Some(warm.instance);
        }
        warm.instance.function.close().await;
        None
    }
}
