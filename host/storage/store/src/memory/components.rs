//! The parts of handlers' components.

use bytes::Bytes;
use sprag_macros::async_trait;

use super::tables::MemoryStore;
use crate::{components::Components, error::Error};

#[async_trait]
impl Components for MemoryStore {
    async fn insert_part(&self, id: &str, part: u32, content: Bytes) -> Result<(), Error> {
        self.tables.lock().components.entry(id.to_owned()).or_default().entry(part).or_insert(content);
        Ok(())
    }

    async fn read_part(&self, id: &str, part: u32) -> Result<Option<Bytes>, Error> {
        Ok(self.tables.lock().components.get(id).and_then(|parts| parts.get(&part)).cloned())
    }

    async fn component_ids(&self) -> Result<Vec<String>, Error> {
        Ok(self.tables.lock().components.keys().cloned().collect())
    }

    async fn delete_component(&self, id: &str) -> Result<(), Error> {
        self.tables.lock().components.remove(id);
        Ok(())
    }
}
