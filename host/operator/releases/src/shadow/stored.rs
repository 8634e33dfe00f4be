//! Where the shadow reports are stored.

use std::time::Duration;

use sprag_api::{Result, releases::ShadowReport, shared::SharedState};
use sprag_core::ids::HandlerName;

/// The prefix of the reports' keys in the shared state.
pub(crate) const REPORTS: &str = "shadow-report/";
/// How long a report is kept after its last change.
pub(crate) const RETENTION: Duration = Duration::from_secs(7 * 24 * 60 * 60);

pub(crate) fn key(name: &HandlerName) -> String {
    format!("{REPORTS}{name}")
}

/// The stored report, which may be that of an earlier trial.
pub(crate) async fn read_report(state: &SharedState, name: &HandlerName) -> Result<Option<ShadowReport>> {
    Ok(state.get(&key(name)).await?.0)
}
