//! The measurements of the storage forecast.

use sprag_core::time::Timestamp;
use sprag_store::Error;

use super::handle::PostgresEngine;
use crate::driver::ReadColumn as _;

const SIZE: &str = "SELECT sum(pg_total_relation_size(oid))::bigint FROM pg_class \
     WHERE relkind = 'r' AND starts_with(relname, 'sprag_') \
     AND relnamespace = (SELECT relnamespace FROM pg_class WHERE oid = 'sprag_event'::regclass)";
const OLDEST_COMPLETED: &str = "SELECT min(at) FROM sprag_event WHERE outcome = 'completed'";

impl PostgresEngine {
    /// The size of Sprag's tables and indexes on disk, which includes their free space.
    pub async fn table_bytes(&self) -> Result<u64, Error> {
        self.queues.count(SIZE, Vec::new()).await
    }

    /// When the oldest completed event last changed.
    pub async fn oldest_completed(&self) -> Result<Option<Timestamp>, Error> {
        Ok(self.queues.rows(OLDEST_COMPLETED, Vec::new()).await?[0].read::<Option<i64>>(0)?.map(Timestamp))
    }
}
