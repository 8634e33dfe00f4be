//! [`Sql`] on the engine.

use std::sync::Arc;

use sprag_core::{
    ids::EndpointName,
    sql::{Mode, Rows, Statement, StatementError, TransactionId},
};
use sprag_macros::async_trait;
use sprag_store::{Sql, Suspension};

use crate::Engine;

#[async_trait]
impl Sql for Engine {
    fn accepts_writes(&self) -> bool {
        self.shared.options.max_size.is_none_or(|max| self.shared.used_bytes() < max)
    }

    fn blocks_all_writes(&self, id: TransactionId) -> bool {
        self.inner.transactions.holds_writer(id)
    }

    async fn begin(&self, endpoint: &EndpointName) -> Result<TransactionId, StatementError> {
        self.inner.transactions.begin(endpoint).await
    }

    async fn statement(&self, id: TransactionId, statement: Statement) -> Result<Rows, StatementError> {
        if statement.mode == Mode::Settings {
            return Ok(Rows::default_settings());
        }
        Arc::clone(&self.inner.transactions).execute(id, statement).await
    }

    fn suspend(&self, id: TransactionId) -> Suspension {
        self.inner.transactions.suspend(id)
    }

    fn validates_reads(&self) -> bool {
        true
    }

    fn roll_back(&self, id: TransactionId) {
        self.inner.transactions.roll_back(id);
    }
}
