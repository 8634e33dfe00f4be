//! What others do while a statement is under way. The rows that an inner SELECT finds are free again at once in SQL Server, and locked to the end here: so where a test has
//! planned something for the moment between, the two parts are carried out one after the other.

use tokio_postgres::types::{ToSql, Type};

use super::{
    super::connect,
    session::{Refusal, Session},
    translate::Statement,
};

impl Session {
    /// Carries the inner SELECT out, then what others do, and answers with the outer statement: about the rows that were found.
    pub(super) async fn apart(
        &self,
        statement: &Statement,
        types: &[Type],
        values: &[&(dyn ToSql + Sync)],
        others: &str,
    ) -> Result<Statement, Refusal> {
        let parts = statement.sql.split_once(" IN(SELECT ").and_then(|(before, rest)| {
            rest.split_once(" FOR UPDATE SKIP LOCKED)").map(|(inner, after)| (before, inner, after))
        });
        let Some((before, inner, after)) = parts else {
            return Err(format!("{:?} has no inner SELECT", statement.sql).into());
        };
        let failed = |error: tokio_postgres::Error| self.refusal(&error);
        let inner = self.postgres.prepare_typed(&format!("SELECT {inner}"), types).await.map_err(failed)?;
        let found = self.postgres.query(&inner, values).await.map_err(failed)?;
        let keys: Vec<String> = found
            .iter()
            .map(|row| row.get::<_, &[u8]>(0).iter().map(|byte| format!("{byte:02x}")).collect::<String>())
            .map(|key| format!("'\\x{key}'::bytea"))
            .collect();
        connect(&self.shared.postgres).await.batch_execute(others).await.map_err(failed)?;
        let sql = format!("{before} = ANY(ARRAY[{}]::bytea[]){after}", keys.join(", "));
        Ok(Statement { sql, ..statement.clone() })
    }
}
