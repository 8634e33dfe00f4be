//! The workflows of other sessions that wait for an erased one.

use sprag_api::{Result, erasure::WaitingCaller};
use sprag_core::{effect::StoreWrite, run::StateWrite, workflow::keys};

use super::Job;
use crate::recovery::{engine::erasure_marker, pass::RecoveryPass};

impl Job<'_> {
    /// Reports and answers the open calls to the selected sessions. Returns whether it has found a new one.
    pub(super) async fn visit_callers(&mut self) -> Result<bool> {
        let engine = self.workflows.clone();
        let sources = engine.sources().await?;
        let mut scan = engine.scan_callers(sources.clone(), self.selection.sessions.iter().cloned().collect());
        let mut callers = Vec::new();
        while let Some(caller) = scan.next().await? {
            let workflow = &caller.workflow;
            let mut calls = Vec::from_iter(workflow.unanswered_calls().into_iter().cloned());
            calls.retain(|sent| {
                self.selection.sessions.contains(&sent.session)
                    && self.selection.covers(&sent.entity)
                    && self.open_calls.insert(sent.id.clone())
            });
            let is_erased =
                self.report.sessions.contains(&workflow.session) && self.selection.covers_endpoint(&caller.endpoint);
            if calls.is_empty() || is_erased {
                continue;
            }
            self.report.callers.extend(calls.iter().map(|sent| WaitingCaller {
                endpoint: caller.endpoint.clone(),
                session: workflow.session.clone(),
                event_type: workflow.event_type.clone(),
                called_session: sent.session.clone(),
            }));
            callers.push((caller, calls));
        }
        self.report.callers.sort_by(|a, b| (&a.endpoint, &a.session).cmp(&(&b.endpoint, &b.session)));
        if self.erases && !callers.is_empty() {
            // A call that was sent during the scan must not run after its caller has seen it fail.
            self.stop_sessions().await?;
            let mut pass = RecoveryPass::new(&engine, &sources);
            for (caller, calls) in &callers {
                for sent in calls {
                    pass.answer_erased(caller, sent).await?;
                }
            }
        }
        Ok(!callers.is_empty())
    }

    /// Erases the selected sessions' messages, after marking their workflows so that no host sends those again.
    pub(super) async fn stop_sessions(&mut self) -> Result<()> {
        let store = &self.workflows.store;
        for endpoint in self.workflows.sources().await?.keys().filter(|it| self.selection.covers_endpoint(it)) {
            for session in &self.selection.sessions {
                if !store.state_scan(endpoint, &keys::records_of(session), None, 1).await?.is_empty() {
                    let mut write = StoreWrite::default();
                    write.unit.writes.push(StateWrite {
                        key: erasure_marker(session),
                        value: Some("".into()),
                        ttl: None,
                    });
                    store.write(endpoint, write).await?;
                }
            }
        }
        self.empty_queues(&self.selection.clone(), &[]).await.map(drop)
    }
}
