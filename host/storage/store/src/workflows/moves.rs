//! The versions that waiting workflows have moved to. A deployment stores this instead of rewriting every record.

use serde::{Deserialize, Serialize};
use sprag_core::{
    ids::{EndpointName, EventType, HandlerName},
    run::Version,
    workflow::{Workflow, WorkflowStatus},
};

use super::rows::WorkflowGroup;
use crate::{error::Error, state::State};

/// The waiting workflows of a type that are pinned to `from` fit the version `to`, unless their record has `unfit`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionMove {
    pub event_type: EventType,
    pub from: String,
    pub handler: HandlerName,
    pub to: String,
}

/// The moves of one endpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionMoves(pub Vec<VersionMove>);

impl VersionMoves {
    /// In the endpoint's state.
    pub const KEY: &str = "$sprag/call/workflow-data/moves";

    pub async fn read(state: &dyn State, endpoint: &EndpointName) -> Result<(Self, Version), Error> {
        let Some(stored) = state.state_get(endpoint, Self::KEY).await? else { return Ok(Default::default()) };
        let moves = serde_json::from_slice(&stored.value)
            .map_err(|error| Error::Invalid(format!("the stored value {} is unreadable: {error}", Self::KEY)))?;
        Ok((moves, stored.version))
    }

    /// Gives a copy of a record the version that operators see.
    pub fn apply(&self, workflow: &mut Workflow) {
        let is_waiting = workflow.overall_status() == WorkflowStatus::Waiting;
        if let Some(version) = workflow.version.as_mut().filter(|version| is_waiting && version.unfit.is_none())
            && let Some(moved) = self.find(&workflow.event_type, &version.digest)
        {
            version.handler = moved.handler.clone();
            version.digest = moved.to.clone();
        }
    }

    pub(super) fn of_group(&self, group: &WorkflowGroup) -> Option<&VersionMove> {
        let can_move = group.status == WorkflowStatus::Waiting && group.unfit.is_none();
        self.find(&group.event_type, group.digest.as_deref().filter(|_| can_move)?)
    }

    fn find(&self, event_type: &EventType, pinned: &str) -> Option<&VersionMove> {
        self.0.iter().find(|moved| moved.event_type == *event_type && moved.from == pinned)
    }
}
