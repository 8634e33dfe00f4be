//! SQL of runs ([`Sql`](sprag_store::Sql)): a connection that a run holds from its first statement to its commit.
//!
//! Statements are carried out as the user that the configuration names, which has no rights on the host's tables (P37); the write that ends the
//! transaction becomes the store's own user again first. Where a server has no such users the text alone decides ([`Guard::Text`]). Each statement stands behind a savepoint, so one that fails changes nothing and the run may go
//! on. Where the server itself has ended the transaction (some errors do that, a failed conversion among them) it is over, and the run is told so.
//!
//! A connection goes back to the pool only when all of that was answered: as itself, without a transaction. In every other case it is closed (A31).

mod guard;
mod lexer;
mod reach;
mod role;
mod values;

use std::{sync::Arc, time::Duration};

use futures_util::TryStreamExt as _;
use guard::{Checked, Piece};
use reach::Reach;
use role::Cookie;
use sprag_clock::real;
use sprag_core::{
    sql::{Mode, Rows, Statement, StatementError, Value},
    sql_savepoints::Command,
};
use sprag_macros::async_trait;
use sprag_sql::sql_store::{
    link::Link,
    transactions::{HandlerRole, OpenTransaction, is_over},
};
use sprag_store::{Error, run_history::RunHistory};
use tiberius::{Column, Query, QueryItem, Row};
use tracing::{instrument::WithSubscriber as _, subscriber::NoSubscriber};

use crate::{
    connections::{Connection, OpenFault},
    fault::{Fault, NO_NUMBER, SqlServerFault as _, driver_fault},
    pool::{Connections, Lease},
    script::{convert, optional_number},
};

/// What keeps handlers' statements from the host's tables.
pub(crate) enum Guard {
    /// The rights of this user, whom they are carried out as.
    User(String),
    /// What a statement may name.
    Text(Reach),
}

/// The guard as the options ask for it, once the server was asked whether it holds. None: handlers have no SQL here.
pub(crate) async fn guard_of(
    connection: &mut Connection,
    role: Option<String>,
    as_store: bool,
) -> Result<Option<Guard>, OpenFault> {
    Ok(match role {
        Some(role) => {
            role::check(connection, &role).await?;
            Some(Guard::User(role))
        }
        None if as_store => Some(Guard::Text(Reach::of(connection).await?)),
        None => None,
    })
}

pub(super) struct Role {
    pub(super) connections: Connections,
    pub(super) guard: Guard,
}

struct Open(Lease, Cookie, Arc<Role>);

impl Role {
    fn query<'a>(&self, statement: &'a Statement) -> Result<Query<'a>, StatementError> {
        let reach = if let Guard::Text(reach) = &self.guard { Some(reach) } else { None };
        query(&guard::check(&statement.text, reach).map_err(StatementError::Refused)?, &statement.parameters)
    }
}

#[async_trait]
impl HandlerRole for Role {
    fn check(&self, statement: &Statement) -> Result<(), StatementError> {
        let missing = if matches!(statement.mode, Mode::Text { .. } | Mode::Settings) {
            "PostgreSQL drivers"
        } else if Command::of(statement).is_some() {
            "savepoints"
        } else {
            return self.query(statement).map(drop);
        };
        Err(StatementError::Refused(format!(
            "handlers cannot use {missing} on SQL Server; use a PostgreSQL store or the embedded engine"
        )))
    }

    async fn begin(
        self: Arc<Self>,
        _: Duration,
        _: Arc<RunHistory>,
    ) -> Result<Box<dyn OpenTransaction>, StatementError> {
        let mut lease = self.connections.lend().await.map_err(|error| unavailable(error.into()))?;
        let user = if let Guard::User(user) = &self.guard { Some(user.as_str()) } else { None };
        let cookie = role::begin(lease.connection(), user).await.map_err(unavailable)?;
        Ok(Box::new(Open(lease, cookie, self)))
    }
}

#[async_trait]
impl OpenTransaction for Open {
    async fn statement(&mut self, statement: &Statement) -> Result<Rows, StatementError> {
        let rows = behind_savepoint(self.0.connection(), self.2.query(statement)?, statement, &self.1).await?;
        Ok(Rows { is_write: guard::is_write(&statement.text), ..rows })
    }

    async fn roll_back(mut self: Box<Self>) {
        let connection = self.0.connection();
        let is_clean = connection.roll_back().await.is_ok() && role::give_back(connection, &self.1).await.is_ok();
        self.0.set_clean(is_clean);
    }

    async fn leave_role(mut self: Box<Self>) -> Result<Link, Fault> {
        role::give_back(self.0.connection(), &self.1).await?;
        Ok(Box::new(self.0))
    }

    fn commit_error(&self) -> fn(Fault) -> Error {
        |fault| if fault.is_in_the_way() { Error::StateConflict } else { fault.into_error() }
    }
}

/// The statement with its values. A null is written, since no type that could be declared for it goes into every column.
fn query<'a>(checked: &Checked, parameters: &'a [Value]) -> Result<Query<'a>, StatementError> {
    if checked.places != parameters.len() {
        let text = format!("the statement has {} parameters, {} were given", checked.places, parameters.len());
        // As the server says it of one that is not given.
        return Err(StatementError::failed("8178", text));
    }
    let (mut text, mut bound, mut names) = (String::new(), Vec::new(), Vec::new());
    for value in parameters {
        let value = values::parameter(value).map_err(StatementError::Refused)?;
        names.push(value.map_or_else(
            || "NULL".to_owned(),
            |value| {
                bound.push(value);
                format!("@P{}", bound.len())
            },
        ));
    }
    for piece in &checked.pieces {
        match piece {
            Piece::Text(part) => text.push_str(part),
            Piece::Place(number) => match number.checked_sub(1).and_then(|at| names.get(at)) {
                Some(name) => text.push_str(name),
                None => return Err(StatementError::Refused("parameters are counted from 1".to_owned())),
            },
        }
    }
    text.push_str(role::AND_THEN);
    let mut query = Query::new(text);
    bound.into_iter().for_each(|value| query.bind(crate::script::Value(value)));
    Ok(query)
}

/// Back to before the statement. The server refuses where it has ended the transaction, or lets it only end.
const BACK: &str = "ROLLBACK TRANSACTION run; SELECT @@TRANCOUNT";

async fn behind_savepoint(
    connection: &mut Connection,
    query: Query<'_>,
    statement: &Statement,
    cookie: &Cookie,
) -> Result<Rows, StatementError> {
    let time = statement.time.as_millis().clamp(2, i32::MAX as u128);
    // The lock timeout comes first, so that waiting for a lock is retried as a conflict and does not fail the run.
    let lock_time = time - time.div_ceil(10);
    let locks = connection.bound_of_locks(Some(lock_time));
    connection.batch(&format!("{locks}SAVE TRANSACTION run")).await.map_err(unavailable)?;
    // The server measures its lock timeout in real time.
    let started = real::instant();
    match tokio::time::timeout(statement.time, carry_out(connection, query, statement, cookie)).await {
        Err(_) => Err(StatementError::Over(format!(
            "a statement took more than {} ms (limits.sql_time)",
            statement.time.as_millis()
        ))),
        Ok(Ok(rows)) => Ok(rows),
        // Babelfish has no error number for a lock timeout, so only its timing identifies it.
        Ok(Err(StatementError::Failed { code, .. }))
            if code.parse() == Ok(NO_NUMBER)
                && !locks.is_empty()
                && (real::instant() - started).as_millis() >= lock_time =>
        {
            Err(StatementError::Conflict)
        }
        Ok(Err(error)) if is_over(&error) => Err(error),
        Ok(Err(error)) => {
            let open = match connection.batch_row(BACK).await {
                Ok(row) => row.and_then(|row| optional_number(&row, 0).ok().flatten()),
                Err(fault) if fault.number().is_some() && !fault.is_outage() => None,
                Err(fault) => return Err(unavailable(fault)),
            };
            if open == Some(1) {
                return Err(error);
            }
            Err(StatementError::Aborted(format!("the database has ended the transaction: {error}")))
        }
    }
}

async fn carry_out(
    connection: &mut Connection,
    query: Query<'_>,
    statement: &Statement,
    cookie: &Cookie,
) -> Result<Rows, StatementError> {
    let mut result = Reading::default();
    // To the last row even if there are too many: what is on its way to this connection is for nobody else.
    let read = async {
        let mut answers = query.query(connection.client()).await?;
        while let Some(item) = answers.try_next().await? {
            result.take(item, statement);
        }
        Ok(())
    };
    // The driver logs what servers say, at a level that people see.
    read.with_subscriber(NoSubscriber::default()).await.map_err(failed)?;
    result.end(cookie)
}

/// What came of a statement so far.
#[derive(Default)]
struct Reading {
    rows: Rows,
    bytes: usize,
    has_own: bool,
    is_at: At,
    problem: Option<StatementError>,
    end: Option<Row>,
}

/// Which answer it is whose rows are coming.
#[derive(Default, PartialEq)]
enum At {
    Own,
    /// Of a trigger, say: only the first answer is the statement's.
    #[default]
    Another,
    End,
}

impl Reading {
    fn take(&mut self, item: QueryItem, statement: &Statement) {
        match (item, &self.is_at) {
            (QueryItem::Metadata(found), _) => self.columns(found.columns()),
            (QueryItem::Row(row), At::End) => self.end = Some(row),
            (QueryItem::Row(row), At::Own) if self.problem.is_none() => self.keep(row, statement),
            (QueryItem::Row(_), _) => {}
        }
    }

    fn columns(&mut self, columns: &[Column]) {
        self.is_at = match self.has_own {
            _ if role::is_end(columns) => At::End,
            true => At::Another,
            false => At::Own,
        };
        if self.is_at == At::Own {
            self.has_own = true;
            self.rows.columns = columns.iter().map(|column| column.name().to_owned()).collect();
            self.problem = columns.iter().map(values::check).find_map(Result::err).map(StatementError::Refused);
        }
    }

    fn keep(&mut self, row: Row, statement: &Statement) {
        let Statement { max_rows, max_bytes, .. } = statement;
        let convert = if statement.mode == Mode::Typed { values::typed_value } else { values::value };
        let values: Vec<Value> = row.into_iter().map(convert).collect();
        self.bytes += values.iter().map(Value::bytes).sum::<usize>();
        let problem = if self.rows.rows.len() == *max_rows {
            format!("the result has more than {max_rows} rows (limits.sql_rows)")
        } else if self.bytes > *max_bytes {
            format!("the result has more than {max_bytes} bytes (limits.sql_bytes)")
        } else {
            return self.rows.rows.push(values);
        };
        self.problem = Some(StatementError::TooMuch(problem));
        self.rows.rows = Vec::new();
    }

    fn end(self, cookie: &Cookie) -> Result<Rows, StatementError> {
        let end = self
            .end
            .ok_or_else(|| unavailable(Fault::Unreadable("a statement's response is incomplete".to_owned())))?;
        // Should a statement have found a way to end the transaction or to become somebody else, it was the last one (P37).
        let Some(affected) = role::rows_of(&convert(end), cookie).map_err(unavailable)? else {
            return Err(StatementError::Aborted(
                "a handler's statement ended its transaction or changed its user".to_owned(),
            ));
        };
        match self.problem {
            Some(problem) => Err(problem),
            None => Ok(Rows { affected, ..self.rows }),
        }
    }
}

fn unavailable(fault: Fault) -> StatementError {
    if fault.is_in_the_way() {
        StatementError::Conflict
    } else {
        StatementError::Unavailable(fault.into_error().to_string())
    }
}

/// What a statement of a handler failed with. The text is the server's, about the handler's own statement; it goes to the handler, not to our log.
fn failed(error: tiberius::error::Error) -> StatementError {
    let fault = driver_fault(error);
    if fault.is_in_the_way() {
        return StatementError::Conflict;
    }
    match fault.server_error() {
        // The server is stopping, full or broken, or takes no writes: nothing that a handler did. So is a connection that is lost.
        Some(told) if !fault.is_outage() => StatementError::Failed {
            code: told.code().to_string(),
            // It stands in the text alone, in the server's language.
            constraint: None,
            text: told.message().to_owned(),
            fields: Vec::new(),
        },
        _ => unavailable(fault),
    }
}
