//! Reads of handlers' key-value state. Changes are part of a delivery's write.

use bytes::Bytes;
use sprag_core::{ids::EndpointName, run::Version, time::Timestamp};
use sprag_macros::async_trait;

use crate::{components::Components, error::Error};

/// A value with its version.
#[derive(Debug, Clone, PartialEq)]
pub struct Versioned {
    pub value: Bytes,
    pub version: Version,
    /// On the store's clock. From then on the key reads as absent.
    pub expires_at: Option<Timestamp>,
}

#[async_trait]
pub trait State: Send + Sync + 'static {
    /// The table for components, which are too large for the state. Only a store that can be an engine has it.
    fn components(&self) -> Option<&dyn Components> {
        None
    }

    async fn state_get(&self, endpoint: &EndpointName, key: &str) -> Result<Option<Versioned>, Error>;

    /// At most `limit` entries whose key starts with `prefix` and follows `after`, in byte order.
    async fn state_scan(
        &self,
        endpoint: &EndpointName,
        prefix: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<Vec<(String, Versioned)>, Error>;
}
