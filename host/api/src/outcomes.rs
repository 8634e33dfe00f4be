//! What has become of accepted actions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::ids::{EndpointName, EventId};
use sprag_macros::async_trait;

pub use crate::view::Receipt;
use crate::{Result, view::WorkflowRef};

#[async_trait]
pub trait Outcomes {
    async fn outcome(&self, receipt: &Receipt) -> Result<ActionOutcome>;
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OutcomeQuery {
    /// At most 1,000.
    pub receipts: Vec<Receipt>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum OutcomeState {
    Completed,
    /// The action was applied, but its event or its workflow has not succeeded.
    Failed,
    /// The action had no effect.
    Refused,
    Open,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ActionOutcome {
    pub state: OutcomeState,
    /// It names a failure's kind, but never quotes a handler.
    pub text: String,
    pub endpoint: EndpointName,
    /// The event that shows the details.
    pub event_id: Option<EventId>,
    pub workflow: Option<WorkflowRef>,
}
