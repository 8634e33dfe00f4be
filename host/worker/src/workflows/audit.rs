//! Audits forced cancellations. They skip a workflow's compensation, and any sender of messages can request one.

use sprag_core::workflow::{CancelRequest, StoredWorkflow, control::Control};
use sprag_runtime::RunInput;
use sprag_store::query::AuditEntry;

use super::{error::WorkflowError, inputs, services::WorkflowServices};

impl WorkflowServices {
    /// Precedes the turn's commit, so a crash can repeat the entry but cannot lose it.
    pub(super) async fn audit_forced_cancellation(
        &self,
        records: &[StoredWorkflow],
        delivery: &RunInput,
    ) -> Result<(), WorkflowError> {
        // The turn dead-letters an invalid request.
        let Ok(request) = CancelRequest::read(&delivery.message, &inputs::payload(delivery).body.0) else {
            return Ok(());
        };
        // `sprag workflows cancel` has written its own entry.
        if !request.force || matches!(Control::of(&delivery.message), Some(Control::Operator { .. })) {
            return Ok(());
        }
        let workflows = records.iter().filter_map(|stored| stored.workflow.as_ref());
        for workflow in workflows.filter(|workflow| request.selects(workflow)) {
            let entry = AuditEntry {
                at: self.now(delivery),
                by: "sprag".to_owned(),
                verb: "workflow-terminated".to_owned(),
                endpoint: Some(self.config.name.clone()),
                target: format!("workflow {}, session {}", workflow.event_type, workflow.session),
                // Not the sender's reason, because neither masks nor erasures apply to the audit log.
                reason: Some(format!("forced by event {}", delivery.event_id)),
                count: 1,
            };
            self.config.records.add_audit(entry).await.map_err(|error| WorkflowError::Interrupted {
                text: format!("cannot audit the forced cancellation: {error}"),
                store_failed: true,
            })?;
        }
        Ok(())
    }
}
