//! Erases the markers that `once` keeps in the databases of services.

use std::sync::Arc;

use sprag_api::{
    Error, Result,
    erasure::{ForgetReport, NotReached},
};
use sprag_core::ids::EndpointName;
use sprag_worker::services::Hub;

use super::Job;

/// The kind of a note about an endpoint's markers. Such a note fails an erasure.
pub(super) const MARKERS: &str = "markers";
/// Stands for such notes in the store and the log, because a worker's error can name a session.
pub(super) const SUMMARY: &str = "the markers of `once` were not reached, because a service had no worker or its \
                                  worker has failed; everything else is erased";

impl<'a> Job<'a> {
    fn services(&self) -> Vec<(&'a EndpointName, &'a Arc<Hub>)> {
        let covered = self.directory.endpoints().iter().filter(|it| self.selection.covers_endpoint(&it.name));
        covered.filter_map(|endpoint| Some((&endpoint.name, endpoint.service.as_ref()?))).collect()
    }

    /// For a preview.
    pub(super) async fn find_services_without_workers(&self) -> Result<Vec<NotReached>> {
        let mut notes = Vec::new();
        for (endpoint, hub) in self.services() {
            if !hub.has_active_worker().await? {
                let text = format!(
                    "The markers of `once` at {endpoint}, because the service {} has no worker. Start its application.",
                    hub.handler()
                );
                notes.push(NotReached::new(MARKERS, text));
            }
        }
        Ok(notes)
    }

    /// Asks at every endpoint, because markers outlast the sessions' other data. Returns a note for each that fails.
    pub(super) async fn erase_markers(&mut self, job_id: &str) -> Vec<NotReached> {
        let mut notes = Vec::new();
        for (endpoint, hub) in self.services() {
            match hub.erase_markers(job_id, endpoint, &self.report.sessions).await {
                Ok(markers) => self.report.counts.markers = self.report.counts.markers.saturating_add(markers),
                Err(reason) => {
                    notes.push(NotReached::new(
                        MARKERS,
                        format!("At {endpoint} (service {}), {reason}.", hub.handler()),
                    ));
                }
            }
        }
        notes
    }
}

pub(super) fn are_left(report: &ForgetReport) -> bool {
    report.not_reached.iter().any(|note| note.kind == MARKERS)
}

/// The error for the caller. It names the sessions that a repeated request could no longer find.
pub(super) fn describe_failure(report: &ForgetReport) -> Error {
    let notes = report.not_reached.iter().filter(|note| note.kind == MARKERS).map(|note| note.text.as_str());
    let mut text = format!(
        "the erasure is incomplete: the markers of `once` were not reached, but everything else is erased. {} Then \
         run the same command again",
        Vec::from_iter(notes).join(" ")
    );
    let called = report.called.iter().filter(|session| report.sessions.contains(session));
    let called = Vec::from_iter(called.map(|session| format!("{:?}", session.as_str())));
    if !called.is_empty() {
        text.push_str(&format!(", and add the called sessions with --session: {}", called.join(", ")));
    }
    Error::Unavailable(text)
}
