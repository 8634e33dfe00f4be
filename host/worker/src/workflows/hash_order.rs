//! Decides whether a replay on another version proves that the workflow's loops over hash maps keep their order.
//!
//! In Rust, that order also depends on a map's type and capacity, which the host cannot see. Only the arguments of the
//! steps can prove it. Both versions are replayed, because either may be the only one with a map.

use sprag_core::workflow::{PinnedVersion, Workflow};
use sprag_runtime::RunInput;

use super::{
    error::WorkflowError,
    records::WorkflowRecords,
    replay::{Instance, Purpose, replay},
};
use crate::handlers::{Handler, Handlers, VersionError};

#[derive(Clone, Copy)]
pub(super) enum HashOrder {
    /// The version is the same, the workflow has done nothing, or it has edition 2027.
    Irrelevant,
    SameHasher,
    OtherHasher,
    /// The workflow may have followed the order of a map on its own version.
    Unproven,
}

impl HashOrder {
    /// Precedes the replay on `handler`, so that the workflow has one instance at a time.
    pub(super) async fn compare(
        records: WorkflowRecords<'_>,
        handlers: &dyn Handlers,
        workflow: &Workflow,
        handler: &dyn Handler,
        version: &PinnedVersion,
        delivery: &RunInput,
    ) -> Result<Self, WorkflowError> {
        let Some(own) = &workflow.version else { return Ok(Self::Irrelevant) };
        if own.digest == version.digest || workflow.journal.operations == 0 || workflow.has_scopes() {
            return Ok(Self::Irrelevant);
        }
        let order = if own.hash_order == version.hash_order { Self::SameHasher } else { Self::OtherHasher };
        if handler.workflow_function().and_then(|function| function.may_have_hash_maps()).is_none() {
            return Ok(order);
        }
        let without_replay = if own.hash_order.is_some() { Self::Unproven } else { order };
        let function = match handlers.stored_version(&own.handler, &own.digest).await {
            Ok(stored) => stored.workflow_function(),
            Err(VersionError::Store(text)) => return Err(WorkflowError::Interrupted { text, store_failed: true }),
            // A turn that needs this version reports why it does not load.
            Err(VersionError::Unloadable(_)) => None,
        };
        let Some(function) = function else { return Ok(without_replay) };
        let Ok(instance) = replay(records, workflow, function, delivery, Purpose::Check(None)).await? else {
            return Ok(without_replay);
        };
        let is_kept = order.is_kept_by(&instance);
        instance.function.close().await;
        Ok(if is_kept { order } else { Self::Unproven })
    }

    /// `instance` has replayed the journal, and has run no step.
    pub(super) fn is_kept_by(self, instance: &Instance) -> bool {
        match self {
            Self::Irrelevant => true,
            Self::SameHasher => !instance.history.has_unverified_member,
            Self::OtherHasher => instance.function.may_have_hash_maps() == Some(false),
            Self::Unproven => false,
        }
    }
}
