//! The table of handlers' components. Each is a series of parts, so no write depends on a component's size.

use bytes::Bytes;
use sprag_macros::async_trait;

use crate::error::Error;

#[async_trait]
pub trait Components: Send + Sync {
    /// Stores a part durably. An existing part stays as it is.
    async fn insert_part(&self, id: &str, part: u32, content: Bytes) -> Result<(), Error>;

    async fn read_part(&self, id: &str, part: u32) -> Result<Option<Bytes>, Error>;

    /// The components that have at least one part, in order.
    async fn component_ids(&self) -> Result<Vec<String>, Error>;

    /// Deletes all parts. An unknown id is ignored.
    async fn delete_component(&self, id: &str) -> Result<(), Error>;
}
