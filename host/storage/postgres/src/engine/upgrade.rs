//! The database's own conversions in `sprag upgrade`. Any database may be some host's engine, so all get them.

use sprag_sql::MIGRATION_TIMEOUT;
use sprag_store::Error;

use super::{handle::PostgresEngine, stranded};
use crate::{
    fault::Fault,
    options::{OpenError, Options},
    reindex,
    schema::{self, Purpose},
};

impl PostgresEngine {
    /// Opens a database that hosts still refuse, and starts no background task.
    pub async fn open_for_upgrade(options: Options) -> Result<Self, OpenError> {
        Self::connect(options, Purpose::Upgrade).await
    }

    /// Repairs the queues and the indexes, and then lets hosts open the database.
    pub async fn complete_upgrade(&self) -> Result<(), Error> {
        stranded::rescue_stranded(&self.queues).await?;
        let completed = self.queues.call(|connection| {
            Box::pin(async move {
                let connection = connection.with_patience(MIGRATION_TIMEOUT);
                let timeout = MIGRATION_TIMEOUT.as_millis();
                let begin =
                    format!("BEGIN; SET LOCAL statement_timeout = {timeout}; LOCK sprag_state IN EXCLUSIVE MODE");
                connection.batch(&begin).await?;
                let result = async {
                    reindex::index_state(connection).await?;
                    connection.batch(&format!("{}COMMIT", schema::completion_mark())).await
                };
                let result = result.await;
                if result.as_ref().is_err_and(Fault::leaves_connection_clean) {
                    connection.batch("ROLLBACK").await?;
                }
                result
            })
        });
        completed.await
    }
}
