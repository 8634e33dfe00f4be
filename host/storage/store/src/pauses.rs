//! Endpoints that an operator has paused.
//!
//! Every store keeps a pause as JSON under a reserved state key, so pauses need no table of their own.

use serde::{Deserialize, Serialize};
use sprag_core::{
    effect::StoreWrite,
    ids::EndpointName,
    run::{StateWrite, UnitOfWork},
    time::Timestamp,
};
use sprag_macros::async_trait;

use crate::{error::Error, records::Records, state::State};

/// Who paused an endpoint, why and when.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Paused {
    pub by: String,
    pub reason: String,
    pub at: Timestamp,
}

#[async_trait]
pub trait Pauses: Send + Sync + 'static {
    async fn pause(&self, endpoint: &EndpointName) -> Result<Option<Paused>, Error>;

    /// Stores or replaces the endpoint's pause. `None` resumes the endpoint.
    async fn set_pause(&self, endpoint: &EndpointName, pause: Option<&Paused>) -> Result<(), Error>;
}

/// An endpoint name that the configuration refuses, and a state key.
fn location(endpoint: &EndpointName) -> (EndpointName, String) {
    ("\u{1}sprag".into(), format!("paused/{endpoint}"))
}

#[async_trait]
impl<T: Records + State> Pauses for T {
    async fn pause(&self, endpoint: &EndpointName) -> Result<Option<Paused>, Error> {
        let (namespace, key) = location(endpoint);
        let Some(stored) = self.state_get(&namespace, &key).await? else { return Ok(None) };
        // A pause that cannot be decoded is still a pause, and an operator can end it.
        Ok(Some(serde_json::from_slice(&stored.value).unwrap_or_else(|error| {
            tracing::error!(%endpoint, %error, "cannot decode the endpoint's pause state");
            Paused { by: String::new(), reason: "paused by another version of the host".to_owned(), at: Timestamp(0) }
        })))
    }

    async fn set_pause(&self, endpoint: &EndpointName, pause: Option<&Paused>) -> Result<(), Error> {
        let json = pause.map(serde_json::to_vec).transpose().map_err(|error| Error::Invalid(error.to_string()))?;
        let (namespace, key) = location(endpoint);
        let writes = vec![StateWrite { key, value: json.map(Into::into), ttl: None }];
        let unit = UnitOfWork { writes, ..UnitOfWork::default() };
        self.write(&namespace, StoreWrite { unit, ..StoreWrite::default() }).await.map(drop)
    }
}
