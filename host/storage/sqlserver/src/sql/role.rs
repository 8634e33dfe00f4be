//! The user that handlers' statements are carried out as: a user of the database without rights on the host's tables (P37).
//!
//! A connection becomes that user with `EXECUTE AS USER ... WITH COOKIE` and the store's own again with the cookie, which is the server's secret and
//! this process's: no statement of a handler can go back. A second login would have connections of its own and so another transaction than the host's; an
//! application role cannot be taken within a transaction. `AS USER`, not `AS LOGIN`: such a user ends at the database.
//!
//! Looked at once, when the store is opened. Where the server knows no `EXECUTE AS` a connection stays the store's own, and [`reach`](super::reach) is all that keeps
//! handlers from the host's tables.

use sprag_sql::common::row::Row;
use tiberius::Column;

use super::super::{
    connections::{BEGIN, Connection, OpenFault},
    fault::{Fault, NO_NUMBER},
    options::OpenError,
    schema,
    script::{Script, bytes, optional_number, text},
};
use crate::fault::SqlServerFault as _;

/// No such user, or not to be taken.
const NOT_TO_BE_TAKEN: [u32; 3] = [15517, 15406, 15404];

/// What it takes to become the store's own user again.
pub(crate) struct Cookie {
    /// None: it has never been anybody else.
    hexadecimal: Option<String>,
    /// The user that statements are carried out as, as the server names it.
    who: String,
}

/// A name within quotes.
fn literal(name: &str) -> String {
    format!("N'{}'", name.replace('\'', "''"))
}

/// A name as it stands in a statement.
fn quoted(name: &str) -> String {
    format!("[{}]", name.replace(']', "]]"))
}

/// The settings that statements are carried out with.
const SETTINGS: &str = "SET XACT_ABORT OFF; SET QUOTED_IDENTIFIER ON; ";

/// Becomes the user, if there is one, and begins a transaction.
pub(crate) async fn begin(connection: &mut Connection, role: Option<&str>) -> Result<Cookie, Fault> {
    connection.begins();
    if let Some(role) = role {
        return take(connection, role, &format!("{BEGIN}; ")).await;
    }
    let row = connection.batch_row(&format!("{SETTINGS}{BEGIN}; SELECT USER_NAME()")).await?;
    let row = row.ok_or_else(|| Fault::Unreadable("the server names no user".to_owned()))?;
    Ok(Cookie { hexadecimal: None, who: text(&row, 0)? })
}

/// Becomes the user, for all that comes on this connection; `and` is the next statement of the same batch.
async fn take(connection: &mut Connection, role: &str, and: &str) -> Result<Cookie, Fault> {
    connection.set_impersonating(true);
    let role = literal(role);
    let row = connection
        .batch_row(&format!(
            "{SETTINGS}DECLARE @cookie varbinary(8000); \
             EXECUTE AS USER = {role} WITH COOKIE INTO @cookie; {and}SELECT @cookie, USER_NAME()"
        ))
        .await?;
    let row = row.ok_or_else(|| Fault::Unreadable("EXECUTE AS returned no cookie".to_owned()))?;
    let hexadecimal = data_encoding::HEXLOWER.encode(bytes(&row, 0)?);
    Ok(Cookie { hexadecimal: Some(hexadecimal), who: text(&row, 1)? })
}

/// Becomes the store's own user again, with its own time for locks.
pub(crate) async fn give_back(connection: &mut Connection, cookie: &Cookie) -> Result<(), Fault> {
    let Cookie { hexadecimal, who } = cookie;
    let locks = connection.bound_of_locks(None);
    let Some(hexadecimal) = hexadecimal else {
        return connection.batch(&format!("{locks}SELECT USER_NAME()")).await;
    };
    let row = connection
        .batch_row(&format!(
            "DECLARE @cookie varbinary(8000); SET @cookie = 0x{hexadecimal}; REVERT WITH COOKIE = @cookie; {locks}SELECT USER_NAME()"
        ))
        .await?;
    match row.map(|row| text(&row, 0)).transpose()? {
        Some(now) if now != *who => {
            connection.set_impersonating(false);
            Ok(())
        }
        _ => Err(Fault::Unreadable("the connection did not revert to the store's user".to_owned())),
    }
}

/// Whether the user can be taken, and cannot reach the host's tables.
pub(crate) async fn check(connection: &mut Connection, role: &str) -> Result<(), OpenFault> {
    let refuse = |problem: String| Err(OpenFault::Open(OpenError::Role { role: role.to_owned(), problem }));
    let names = connection.names();
    let own = connection.row(Script::of("SELECT USER_NAME()", vec![])).await?;
    let own = own.map(|row| text(&row, 0)).transpose()?.unwrap_or_default();
    if own.eq_ignore_ascii_case(role) {
        return refuse("it must be a separate user: the store's user can access the host's tables".to_owned());
    }
    let cookie = match take(connection, role, "").await {
        Err(fault) if fault.number().is_some_and(|number| NOT_TO_BE_TAKEN.contains(&number)) => {
            return refuse(format!(
                "there is no such user, or the store's user may not act as it: CREATE USER {0} WITHOUT LOGIN; GRANT IMPERSONATE ON USER::{0} TO {1}",
                quoted(role),
                quoted(&own)
            ));
        }
        Err(fault) if fault.number() == Some(NO_NUMBER) => {
            return refuse("the server has no EXECUTE AS: see sql_as_store, which is weaker".to_owned());
        }
        other => other?,
    };
    let mut reached = Vec::new();
    for table in schema::tables(&names) {
        let asked = Script::of("SELECT HAS_PERMS_BY_NAME(?, 'OBJECT', 'ANY')", vec![table.as_str().into()]);
        let row = connection.row(asked).await?;
        if row.map(|row| optional_number(&row, 0)).transpose()?.flatten() == Some(1) {
            reached.push(table);
        }
    }
    give_back(connection, &cookie).await?;
    if reached.is_empty() {
        return Ok(());
    }
    refuse(format!(
        "it has privileges on the host's tables {}: revoke them, and remove it from roles such as db_owner and db_datareader",
        reached.join(", ")
    ))
}

/// The columns of what stands behind every statement of a handler.
const END: [&str; 3] = ["sprag_rows", "sprag_user", "sprag_open"];

/// What stands there: how many rows it was, and whether the transaction and the user are still the ones they were.
pub(crate) const AND_THEN: &str =
    "\n;SELECT @@ROWCOUNT AS sprag_rows, USER_NAME() AS sprag_user, @@TRANCOUNT AS sprag_open";

/// Whether an answer is that of [`AND_THEN`]. A handler that names its own columns so hides its own rows, for the last such answer counts.
pub(crate) fn is_end(columns: &[Column]) -> bool {
    columns.iter().map(Column::name).eq(END)
}

/// The answer to [`AND_THEN`]. None: the transaction or the user is another one.
pub(crate) fn rows_of(row: &Row, cookie: &Cookie) -> Result<Option<u64>, Fault> {
    let (count, user, open) = (optional_number(row, 0)?, text(row, 1)?, optional_number(row, 2)?);
    Ok(u64::try_from(count.unwrap_or(0)).ok().filter(|_| user == cookie.who && open == Some(1)))
}
