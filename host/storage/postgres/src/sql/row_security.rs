//! Finds the tables whose row-level security hides rows from the handlers' role, although no policy names that role.

use crate::{
    connections::{Connection, OpenFault},
    driver::{ReadColumn as _, quoted},
    options::OpenError,
};

const LISTED_TABLES: usize = 5;

/// Fails if there is such a table, because an `UPDATE` or a `DELETE` skips hidden rows without an error.
pub(crate) async fn check(connection: Connection<'_>, role: &str) -> Result<(), OpenFault> {
    let rows = connection.rows(include_str!("row_security.sql"), &[&role]).await?;
    let name = quoted(role);
    let mut tables = Vec::new();
    let mut remedy = None;
    for row in rows.iter().take(LISTED_TABLES) {
        let (table, restricting): (&str, Option<&str>) = (row.read(0)?, row.read(1)?);
        tables.push(table);
        remedy.get_or_insert_with(|| match restricting {
            Some(policy) => format!(
                "list the roles of the restrictive policy {} on {table} in its TO clause, with or without {name}",
                quoted(policy)
            ),
            None => format!(
                "name the role in a policy for each command that it may use, as in \
                 `CREATE POLICY handlers ON {table} TO {name} USING (true)`"
            ),
        });
    }
    let Some(remedy) = remedy else { return Ok(()) };
    let more = match rows.len() - tables.len() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    let problem = format!(
        "row-level security can hide rows of {}{more} from it, and handlers would skip them without an error; \
         {remedy}, or run `ALTER ROLE {name} BYPASSRLS`",
        tables.join(", ")
    );
    Err(OpenError::Role { role: role.to_owned(), problem }.into())
}
