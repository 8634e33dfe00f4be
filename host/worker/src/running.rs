//! The runs in progress, for the stall check and for the report of a shutdown that took too long.

use std::{sync::Arc, time::Duration};

use sprag_core::{
    ids::{EndpointName, EventId, SessionId},
    machine::Arrival,
};
use tokio::{sync::watch, time::Instant};

use crate::{
    progress::Subject,
    registry::{Registered, Registry},
};

/// A run that has not ended.
#[derive(Debug, Clone)]
pub struct Left {
    pub endpoint: EndpointName,
    pub event_id: EventId,
    pub session: Option<SessionId>,
    pub subject: Subject,
    pub running_for: Duration,
}

/// The runs of a worker. Cheap to clone; empty when the worker has ended.
#[derive(Clone, Default)]
pub struct Running {
    runs: Arc<Registry<(Left, Instant)>>,
    /// Each running turn of a workflow has a receiver.
    is_aborting: watch::Sender<bool>,
}

impl Running {
    pub fn list(&self) -> Vec<Left> {
        self.runs
            .entries
            .lock()
            .values()
            .map(|(run, since)| Left { running_for: since.elapsed(), ..run.clone() })
            .collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.runs.entries.lock().len()
    }

    /// Aborts the turns of workflows, and returns whether there are any.
    pub(crate) fn abort_turns(&self) -> bool {
        self.is_aborting.send(true).is_ok()
    }

    pub(crate) async fn wait_for_abort(&self) {
        self.is_aborting.subscribe().wait_for(|is_aborting| *is_aborting).await.expect("`self` has the sender");
    }

    pub(crate) fn add(
        &self,
        endpoint: &EndpointName,
        subject: Subject,
        arrival: &Arrival,
    ) -> Registered<'_, (Left, Instant)> {
        let (endpoint, event_id, session) = (endpoint.clone(), arrival.event_id.clone(), arrival.session.clone());
        self.runs.add((Left { endpoint, event_id, session, subject, running_for: Duration::ZERO }, Instant::now()))
    }
}
