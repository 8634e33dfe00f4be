//! Finds the tables whose row-level security treats the handlers' role worse than the store's user.

use crate::{
    connections::Connection,
    driver::{ReadColumn as _, quoted},
    fault::Fault,
};

const LISTED_TABLES: usize = 5;

/// The warning for `sprag check`, `sprag doctor` and the host's start.
pub(crate) async fn warning(connection: Connection<'_>, role: &str) -> Result<Option<String>, Fault> {
    let rows = connection.rows(include_str!("row_security.sql"), &[&role]).await?;
    let tables = rows.iter().take(LISTED_TABLES).map(|row| row.read(0)).collect::<Result<Vec<&str>, _>>()?;
    let Some(first) = tables.first() else { return Ok(None) };
    let more = match rows.len() - tables.len() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    let role = quoted(role);
    Ok(Some(format!(
        "row-level security can hide rows of {}{more} from the role {role} (sql_role), so handlers would skip them \
         without an error; run `ALTER ROLE {role} BYPASSRLS`, or give each table a policy for that role, such as \
         `CREATE POLICY handlers ON {first} TO {role} USING (true)`",
        tables.join(", ")
    )))
}
