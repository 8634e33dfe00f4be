//! Saves this host's run counts and shadow findings.

use std::sync::Arc;

use sprag_api::{Result, shared::SharedState};

use crate::{router::VersionRouter, status::StatusBoard};

pub(crate) const SAVE_STEP: &str = "save the results of runs";

#[derive(Clone)]
pub(crate) struct ResultWriter {
    pub(crate) state: SharedState,
    pub(crate) router: Arc<VersionRouter>,
    pub(crate) status: Arc<StatusBoard>,
}

impl ResultWriter {
    pub(crate) async fn save(&self) -> Result<()> {
        self.router.tally.save(&self.state, &self.status.record()).await?;
        let running = self.router.routes.running_trials();
        let ended = self.router.routes.ended_shadows();
        for trial in ended.iter().chain(&running) {
            if let Some(shadow) = &trial.shadow {
                shadow.flush(&self.state).await?;
            }
        }
        self.router.routes.forget_shadows(&ended);
        Ok(())
    }
}
