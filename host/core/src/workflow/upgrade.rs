//! Converts the running workflows of edition 2026, which releases 0.4.0 to 0.6.0 have stored.
//!
//! That edition numbered operations from 0, and had no scopes. [`Conversion::new`] renumbers a workflow, which drops no
//! outcome and needs no build. The caller then replays [`Conversion::for_replay`] on the rebuilt handler, and passes
//! the result to [`Conversion::apply_replay`]. A workflow that is not known to continue as before is held for an
//! operator.

mod old_record;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;

use self::old_record::OldRecord;
use super::{
    history::History,
    journal::{Details, Entry},
    protocol::{OperationId, Resolution, kind},
    record::{FORMAT, PinnedVersion, StoredWorkflow, UpgradeHold, Wait, Workflow},
    run::Replayed,
    turn::Turn,
    unconverted::is_unconverted,
};
use crate::{
    ids::EntityName,
    outcome::{Failure, clip},
    run::{StateRead, StateWrite, UnitOfWork, Version},
    time::Timestamp,
};

/// The prefix of the keys of an obsolete index of failing workflows. They contain session ids, and no erasure
/// looks for them, so the upgrade deletes them.
pub const FAILING_KEYS: &str = "$sprag/call/workflow-failing/";

/// What happens to a workflow after the upgrade.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Continues,
    /// The rebuilt handler fits, but the workflow may not do what it would have done.
    NeedsReview(String),
    DoesNotFit(String),
}

impl UpgradeHold {
    pub(super) fn failure(&self) -> Failure {
        let text = format!(
            "the upgrade has held this workflow: {}. Check that the deployed build continues it correctly, and run \
             `sprag workflows retry --session ID --yes`; or end it with `sprag workflows cancel --session ID --force \
             --reason TEXT --yes`",
            self.reason
        );
        Failure::new(kind::UNAVAILABLE, clip(&text))
    }
}

impl Workflow {
    /// Why the upgrade has held it, until an operator has confirmed that it continues.
    pub fn upgrade_hold(&self) -> Option<&str> {
        self.upgrade_hold.as_ref().map(|hold| hold.reason.as_str())
    }
}

/// A workflow that has ended or has not started needs no conversion, and an unreadable one is left as it is.
pub fn needs_conversion(record: &[u8]) -> bool {
    is_unconverted(record) && OldWorkflow::decode(record).is_ok()
}

/// A running workflow as an earlier release has stored it.
pub struct OldWorkflow {
    workflow: Workflow,
    old: OldRecord,
}

impl OldWorkflow {
    /// The record must [need a conversion](needs_conversion).
    pub fn decode(record: &[u8]) -> Result<Self, serde_json::Error> {
        Ok(Self { workflow: serde_json::from_slice(record)?, old: serde_json::from_slice(record)? })
    }

    /// The keys of the journal's earlier parts, in order.
    pub fn journal_keys(&self) -> Vec<String> {
        (0..self.workflow.journal.parts).map(|part| self.workflow.journal_key(part)).collect()
    }

    /// Each key with this prefix ends with an operation's id.
    pub fn answer_prefix(&self) -> String {
        self.workflow.data_keys().answer_prefix()
    }
}

/// A renumbered workflow that has not been stored yet.
pub struct Conversion {
    workflow: Workflow,
    parts: Vec<Vec<Entry>>,
    /// Why it needs a review.
    doubts: Vec<String>,
    /// Why no build has replayed it.
    misfit: Option<String>,
    /// The replay has changed the scopes of its open operations, so something may be due.
    has_new_scopes: bool,
}

/// The record that a conversion replaces, and the answers that are stored for it.
pub struct Original {
    pub key: String,
    pub version: Version,
    pub answers: BTreeMap<OperationId, Bytes>,
}

impl Conversion {
    /// `parts` are the values of [`OldWorkflow::journal_keys`]. Pass no entries for a damaged part, which then stays as
    /// it is.
    pub fn new(OldWorkflow { mut workflow, old }: OldWorkflow, mut parts: Vec<Vec<Entry>>) -> Self {
        let doubts = old.doubts(&workflow, parts.iter().flatten().chain(&workflow.journal.tail));
        for (id, position) in old.provisional_failures() {
            reopen_provisional_failure(&mut workflow, id, position);
        }
        let mut last_id = None;
        for entry in parts.iter_mut().flatten().chain(&mut workflow.journal.tail) {
            convert_entry(entry);
            if let Entry::Opened { id, .. } = entry {
                last_id = last_id.max(Some(*id));
            }
        }
        workflow.journal.recount(&parts);
        convert_operations(&mut workflow);
        if let Some(cancellation) = &mut workflow.cancellation {
            // Edition 2026 raised a cancellation by passing it to the function.
            cancellation.is_delivered = cancellation.is_raised;
        }
        if let Some(version) = &mut workflow.version {
            version.unfit = None;
        }
        workflow.format = FORMAT;
        workflow.reordered_until = last_id;
        workflow.accepted_arguments = None;
        let misfit = Some("no rebuilt handler has replayed it".to_owned());
        Self { workflow, parts, doubts, misfit, has_new_scopes: false }
    }

    pub fn workflow(&self) -> &Workflow {
        &self.workflow
    }

    /// A copy whose record has the whole journal, so that a replay reads nothing from the store.
    pub fn for_replay(&self) -> Workflow {
        let mut workflow = self.workflow.clone();
        workflow.journal.parts = 0;
        workflow.journal.tail.splice(..0, self.parts.iter().flatten().cloned());
        workflow
    }

    /// Takes the replay on the rebuilt handler, or the reason why that does not fit. A workflow that fits is pinned to
    /// that build, because its own no longer loads.
    pub fn apply_replay(&mut self, replay: Result<Replayed, String>) {
        let Replayed { version, history, unrecorded } = match replay {
            Ok(replayed) => replayed,
            Err(reason) => return self.misfit = Some(reason),
        };
        self.misfit = None;
        if let Some(mismatch) = history.argument_mismatch(&self.workflow) {
            self.doubts.push(mismatch.to_string());
        }
        if let Some((name, _)) = history.arguments.repeated_names().next() {
            self.doubts.push(format!(
                "it has repeated `{name}` without `args`, so a replay cannot show that the new build takes them in the \
                 same order"
            ));
            // The review covers the order of its loops.
            self.workflow.reordered_until = None;
        }
        if let Some(Err(error)) = unrecorded.filter(|_| self.workflow.failure.is_none()) {
            let kind = error.failure().map(|failure| format!(" as {}", failure.kind)).unwrap_or_default();
            self.doubts.push(format!("the new build fails{kind} on its last outcome"));
        }
        self.pin(version, &history);
    }

    fn pin(&mut self, version: PinnedVersion, history: &History) {
        self.has_new_scopes = !history.waits_like(&self.workflow);
        self.workflow.version = Some(version);
        self.workflow.adopt_scopes(history);
    }

    pub fn verdict(&self) -> Verdict {
        let reasons = Vec::from_iter(self.misfit.iter().chain(&self.doubts).map(String::as_str)).join("; ");
        match (&self.misfit, self.doubts.is_empty()) {
            (Some(_), _) => Verdict::DoesNotFit(reasons),
            (None, false) => Verdict::NeedsReview(reasons),
            (None, true) => Verdict::Continues,
        }
    }

    /// The commit that replaces the old workflow. With its endpoint's `source`, a held workflow gets a wake, so that
    /// operators see its failure without waiting for its next message or timer.
    pub fn finish(mut self, original: Original, source: Option<&EntityName>, now: Timestamp) -> UnitOfWork {
        if let Verdict::NeedsReview(reason) | Verdict::DoesNotFit(reason) = self.verdict() {
            self.workflow.upgrade_hold = Some(UpgradeHold { reason: clip(&reason), is_reported: false });
        }
        let Self { mut workflow, parts, has_new_scopes, .. } = self;
        let Original { key, version, answers } = original;
        let mut unit = UnitOfWork::default();
        // The wake of a failed workflow is its failed event, and must stay valid.
        let needs_wake = (workflow.upgrade_hold.is_some() || has_new_scopes) && workflow.failure.is_none();
        if let Some(source) = source.filter(|_| needs_wake).cloned() {
            let stored =
                StoredWorkflow { key: key.clone(), workflow: None, version, source, retention: Duration::ZERO };
            let mut turn = Turn::new(stored, workflow, now);
            turn.wake_by(now);
            unit.outgoing = turn.outgoing;
            workflow = turn.workflow;
        }
        let keys = workflow.data_keys();
        // In the order in which stores lock keys. An answer that moves up replaces the deletion of its successor's key.
        let mut values = BTreeMap::from_iter(answers.keys().map(|id| (keys.answer(*id), None)));
        values.extend(answers.into_iter().map(|(id, answer)| (keys.answer(id + 1), Some(answer))));
        for (number, part) in (0..).zip(&parts).filter(|(_, part)| !part.is_empty()) {
            let value = serde_json::to_vec(part).expect("an entry has only texts and numbers");
            values.insert(keys.journal(number), Some(value.into()));
        }
        values.insert(key.clone(), Some(workflow.encode().into()));
        unit.reads.push(StateRead::Key { key, version });
        unit.writes = values.into_iter().map(|(key, value)| StateWrite { key, value, ttl: None }).collect();
        unit
    }
}

fn convert_entry(entry: &mut Entry) {
    match entry {
        Entry::Opened { id, arguments, .. } => {
            *id += 1;
            // Further words were digests in which secrets and addresses were masked.
            if let Some(digests) = arguments {
                digests.truncate(digests.find(' ').unwrap_or(digests.len()));
            }
        }
        Entry::Finished { id, resolution, details, .. } => {
            *id += 1;
            // In the oldest journals, only the text shows that the callee's wake has failed.
            if let (Resolution::Failed(error), Some(Details::Call(call))) = (resolution, details) {
                call.has_begun |= error.text.contains("(event wf-");
            }
        }
        Entry::Abandoned { id } => *id += 1,
        Entry::Started { .. } | Entry::Cancelled { .. } => {}
    }
}

fn convert_operations(workflow: &mut Workflow) {
    for (id, mut operation) in std::mem::take(&mut workflow.operations) {
        operation.membership.is_shielded = match &operation.wait {
            Wait::Step(step) => !step.is_cancellable,
            Wait::Call(call) => !call.is_cancellable,
            Wait::Sleep { .. } | Wait::Receive { .. } | Wait::Scope(_) => false,
        };
        workflow.operations.insert(id + 1, operation);
    }
}

/// Edition 2026 recorded a callee's repairable failure as long as the rest of the journal did not depend on it. Now
/// such a failure is an answer that the function has yet to get.
fn reopen_provisional_failure(workflow: &mut Workflow, id: OperationId, position: u64) {
    workflow.journal.retract(position);
    let Some(Wait::Call(call)) = workflow.operations.get_mut(&id).map(|operation| &mut operation.wait) else { return };
    call.is_abandoned = false;
    if call.is_dismissing {
        call.failed_at = Some(workflow.clock);
    } else {
        call.answered_at = Some(workflow.clock);
    }
}
