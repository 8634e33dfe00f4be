//! Endpoints that an operator has paused.
//!
//! Durable stores keep a pause as JSON in their pause table. Releases up to 0.2.0 know only a state key, and can use
//! the same database during a rolling upgrade or after a rollback. So that neither side ignores the other's pause,
//! [`save`] also writes that key and [`load`] falls back to it. Remove both once a schema step locks those releases out.

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use sprag_core::{
    effect::StoreWrite,
    ids::EndpointName,
    run::{StateWrite, UnitOfWork},
    time::Timestamp,
};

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

/// Where releases up to 0.2.0 look: an endpoint name that the configuration refuses, and a state key.
fn legacy_location(endpoint: &EndpointName) -> (EndpointName, String) {
    ("\u{1}sprag".into(), format!("paused/{endpoint}"))
}

/// Implements [`Pauses::pause`], given the endpoint's row of the pause table.
pub async fn load(store: &impl State, endpoint: &EndpointName, row: Option<&[u8]>) -> Result<Option<Paused>, Error> {
    // A pause that cannot be decoded is still a pause, and an operator can end it.
    let decode = |json: &[u8]| {
        serde_json::from_slice(json).unwrap_or_else(|error| {
            tracing::error!(%endpoint, %error, "cannot decode the endpoint's pause state");
            Paused { by: String::new(), reason: "paused by another version of the host".to_owned(), at: Timestamp(0) }
        })
    };
    if let Some(json) = row {
        return Ok(Some(decode(json)));
    }
    let (namespace, key) = legacy_location(endpoint);
    Ok(store.state_get(&namespace, &key).await?.map(|found| decode(&found.value)))
}

/// Implements [`Pauses::set_pause`]. `write_row` replaces or deletes the endpoint's row of the pause table.
pub async fn save<F: Future<Output = Result<(), Error>>>(
    store: &impl Records,
    endpoint: &EndpointName,
    pause: Option<&Paused>,
    write_row: impl FnOnce(Option<Vec<u8>>) -> F,
) -> Result<(), Error> {
    let json = pause.map(serde_json::to_vec).transpose().map_err(|error| Error::Invalid(error.to_string()))?;
    let (namespace, key) = legacy_location(endpoint);
    let writes = vec![StateWrite { key, value: json.clone().map(Into::into), ttl: None }];
    let legacy = StoreWrite { unit: UnitOfWork { writes, ..UnitOfWork::default() }, ..StoreWrite::default() };
    // In these two orders, a concurrent pause and resume cannot leave a row without its key, which old hosts would miss.
    if pause.is_some() {
        write_row(json).await?;
        store.write(&namespace, legacy).await.map(drop)
    } else {
        store.write(&namespace, legacy).await?;
        write_row(None).await
    }
}
