//! Endpoints, and the handlers that serve them.

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::ids::{EndpointName, EntityName, EventType, HandlerName};
use sprag_macros::async_trait;

use crate::{
    Caller, Reason, Result,
    args::parse_id,
    view::{Done, Endpoint, EndpointTurned, Handler, Listing},
};

#[async_trait]
pub trait Endpoints {
    async fn endpoints(&self) -> Result<Listing<Endpoint>>;
    /// Stops receiving until the endpoint is resumed, even across restarts. Pausing again replaces the reason.
    async fn pause_endpoint(&self, name: &EndpointName, request: Pause, caller: &Caller) -> Result<EndpointTurned>;
    /// Ends a pause and closes the circuit breaker. Also succeeds if the endpoint is running.
    async fn resume_endpoint(&self, name: &EndpointName, request: Reason, caller: &Caller) -> Result<EndpointTurned>;
}

/// Decides whether an entity is within a token's restriction to an endpoint.
pub trait EndpointSources {
    /// The queue or subscription that an endpoint reads. This does no I/O, so it can run for every request.
    fn endpoint_source(&self, endpoint: &EndpointName) -> Option<&EntityName>;
}

#[async_trait]
pub trait Handlers {
    async fn handlers(&self, filter: HandlerFilter) -> Result<Listing<Handler>>;
    /// Retires a handler, or restores a retired one.
    async fn set_handler_retired(&self, name: &HandlerName, retired: bool, caller: &Caller) -> Result<Done>;
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "PauseInput")]
pub struct Pause {
    /// Reason, shown while the endpoint is paused.
    #[arg(long)]
    pub reason: String,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct HandlerFilter {
    /// Filter by endpoint.
    #[arg(long)]
    pub endpoint: Option<EndpointName>,
    /// Filter by event type.
    #[serde(rename = "type")]
    #[arg(long = "type", value_name = "TYPE", value_parser = parse_id::<EventType>)]
    pub event_type: Option<EventType>,
}
