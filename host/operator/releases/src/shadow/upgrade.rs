//! Converts the old shadow reports whose examples name no session.

use sprag_api::{Result, releases::ShadowReport, shared::SharedState};
use sprag_core::ids::{EndpointName, EventId, SessionId};

use super::stored::{REPORTS, RETENTION};

/// Gives each example the session of its event, by which an erasure finds it. No host may be running.
pub async fn convert_examples(
    state: &SharedState,
    session_of: impl AsyncFn(&EndpointName, &EventId) -> Result<Option<SessionId>>,
) -> Result<()> {
    for (name, mut report) in state.list::<ShadowReport>(REPORTS, None).await? {
        let mut has_changed = false;
        let groups = report.types.iter_mut().flat_map(|counts| &mut counts.differences);
        for example in groups.flat_map(|group| &mut group.examples).filter(|example| example.session.is_none()) {
            example.session = session_of(&example.endpoint, &example.event_id).await?;
            has_changed |= example.session.is_some();
        }
        if has_changed {
            state.set(&format!("{REPORTS}{name}"), &report, RETENTION).await?;
        }
    }
    Ok(())
}
