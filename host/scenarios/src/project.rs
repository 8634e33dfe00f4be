//! The application under test.

use std::sync::Arc;

use sprag_embedded::{Engine, Tier};
use sprag_macros::async_trait;
use sprag_postgres::scratch::ScratchTables;
use sprag_runtime::Registry;
use sprag_worker::EndpointConfig;

/// Why the application cannot be set up.
pub type ProjectError = Box<dyn std::error::Error + Send + Sync>;

/// Supplies the handlers, entities and endpoints of each execution.
#[async_trait]
pub trait Project: Sync {
    fn registry(&self) -> &Arc<Registry>;

    fn tier(&self) -> Option<Tier>;

    fn schedules(&self) -> &[sprag_schedules::Schedule];

    /// Creates the queues, topics and tables on an empty engine.
    async fn prepare(&self, engine: &Engine) -> Result<(), ProjectError>;

    /// The endpoints, all on `engine`. Called again after each simulated crash.
    async fn endpoints(&self, engine: &Engine) -> Result<Vec<EndpointConfig>, ProjectError>;

    /// Newly migrated tables for one execution, if handlers' SQL does not run on the embedded engine.
    async fn postgres(&self) -> Result<Option<ScratchTables>, ProjectError> {
        Ok(None)
    }
}
