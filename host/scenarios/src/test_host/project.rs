//! The project of a `TestHost`, in which a stub answers the calls to any queue.

use std::sync::Arc;

use sprag_embedded::{Engine, Tier};
use sprag_macros::async_trait;
use sprag_runtime::{Anywhere, Registry};
use sprag_worker::EndpointConfig;

use crate::{Project, ProjectError};

pub(super) struct StubbedProject<'a>(pub &'a dyn Project);

#[async_trait]
impl Project for StubbedProject<'_> {
    fn registry(&self) -> &Arc<Registry> {
        self.0.registry()
    }

    fn tier(&self) -> Option<Tier> {
        None
    }

    fn schedules(&self) -> &[sprag_schedules::Schedule] {
        &[]
    }

    async fn prepare(&self, engine: &Engine) -> Result<(), ProjectError> {
        self.0.prepare(engine).await
    }

    async fn endpoints(&self, engine: &Engine) -> Result<Vec<EndpointConfig>, ProjectError> {
        let allow_calls = |endpoint| EndpointConfig { destinations: Arc::new(Anywhere), readers: None, ..endpoint };
        Ok(self.0.endpoints(engine).await?.into_iter().map(allow_calls).collect())
    }
}
