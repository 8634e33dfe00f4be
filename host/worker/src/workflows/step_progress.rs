//! Connects the runtime's progress reports to the engine's list of running steps.

use std::sync::Arc;

use sprag_core::{
    ids::{EntityName, SessionId},
    workflow::RunningStep,
};
use sprag_macros::async_trait;
use sprag_runtime::{ProgressReporter, RunningSteps, Unavailable};
use sprag_transport::{StepSupport, Transport};

use crate::config::EndpointConfig;

struct SessionSteps {
    transport: Arc<dyn Transport>,
    source: EntityName,
    session: SessionId,
}

/// `None` where no workflow can run.
pub(crate) fn of_session(config: &EndpointConfig, session: Option<&SessionId>) -> Option<Arc<dyn RunningSteps>> {
    config.transport.step_support()?;
    let session = session?.clone();
    Some(Arc::new(SessionSteps { transport: Arc::clone(&config.transport), source: config.source.clone(), session }))
}

impl SessionSteps {
    fn support(&self) -> &dyn StepSupport {
        self.transport.step_support().expect("`of_session` has checked this")
    }
}

#[async_trait]
impl RunningSteps for SessionSteps {
    fn add(&self, step: RunningStep) -> ProgressReporter {
        let mut listed = self.support().local_steps().add((self.source.clone(), self.session.clone()), step);
        Box::new(move |progress| listed.report(progress))
    }

    async fn list(&self) -> Result<Vec<RunningStep>, Unavailable> {
        self.support().running_steps(&self.source, &self.session).await.map_err(|error| Unavailable(error.to_string()))
    }
}
