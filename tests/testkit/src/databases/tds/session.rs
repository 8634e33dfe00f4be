//! One connection to the fake, and its connection to PostgreSQL.

use std::sync::{Arc, atomic::Ordering};

use tokio::{
    io::{AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
    sync::mpsc,
    task::JoinHandle,
};
use tokio_postgres::{Client, NoTls, error::SqlState, types::ToSql};

use super::{BEGINS, ENDS, NO_NUMBER};
use super::{
    PASSWORD, Sent, Shared, Trouble, USER, handshake,
    protocol::{
        ANSWER, ATTENTION, BATCH, Call, RPC, Reader, Writer, bound, packet, read_call, read_message, type_of,
        write_message,
    },
    translate::{Declared, Statement, translate},
    user::User,
};

type Message = (u8, Vec<u8>);

/// The most values of one call, as SQL Server has it.
const MOST_VALUES: usize = 2_100;

/// What the store asks behind a statement of a handler.
const HOW_IT_WENT: &str = "\n;SELECT @@ROWCOUNT AS sprag_rows, USER_NAME() AS sprag_user, @@TRANCOUNT AS sprag_open";

/// An error of the server: its number, and a text that nobody must read.
pub(super) struct Refusal(pub(super) u32, pub(super) String);

impl From<String> for Refusal {
    /// What the fake does not know is no error that a store could take for something else.
    fn from(problem: String) -> Self {
        eprintln!("the fake SQL Server refuses: {problem}");
        Self(50_000, problem)
    }
}

pub(super) async fn serve(tcp: TcpStream, shared: Arc<Shared>) {
    // A client that hangs up is no news.
    let _ = converse(tcp, shared).await;
}

async fn converse(tcp: TcpStream, shared: Arc<Shared>) -> std::io::Result<()> {
    tcp.set_nodelay(true)?;
    let policy = shared.planned.lock().policy.clone();
    let (stream, login) = handshake::accept(tcp, &shared, policy.force_encryption).await?;
    let (mut reading, mut writing) = tokio::io::split(stream);
    if let Some((server, port)) = &policy.redirect {
        let mut out = Writer::default();
        out.login_ack();
        out.route(server, *port);
        out.done(false);
        return write_message(&mut writing, &out.0).await;
    }
    let is_known =
        login.token == policy.token && (login.token.is_some() || (login.user == USER && login.password == PASSWORD));
    let has_database = shared.postgres.contains(&format!("/{}?", login.database));
    let cause = policy.error.or((is_known && !has_database).then_some(4060));
    let postgres = if is_known && cause.is_none() { log_in(&shared, &login.application).await } else { None };
    let Some(postgres) = postgres else { return refuse_login(writing, cause).await };
    let (sender, messages) = mpsc::channel(4);
    let reader = Guard(tokio::spawn(async move {
        while let Ok(message) = read_message(&mut reading).await {
            if sender.send(message).await.is_err() {
                return;
            }
        }
    }));
    let mut session = Session {
        shared,
        postgres,
        messages,
        stream: Box::new(writing),
        transaction: 0,
        numbers: 1,
        failed: false,
        is_doomed: false,
        user: User::default(),
        meanwhile: None,
        _reader: reader,
    };
    let mut out = Writer::default();
    out.login_ack();
    out.done(false);
    write_message(&mut session.stream, &out.0).await?;
    while let Some((kind, body)) = session.messages.recv().await {
        if !session.answer(kind, &body).await? {
            return Ok(());
        }
    }
    Ok(())
}

/// Ends a task with what it belongs to.
struct Guard(JoinHandle<()>);

impl Drop for Guard {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The connection to PostgreSQL of who may come in.
async fn log_in(shared: &Shared, application: &str) -> Option<Client> {
    let url = shared.postgres.replace("sslmode=prefer", "sslmode=disable");
    let mut config: tokio_postgres::Config = url.parse().ok()?;
    let (client, connection) = config.application_name(application).connect(NoTls).await.ok()?;
    tokio::spawn(async move {
        // Its error is the client's next one too.
        let _ = connection.await;
    });
    // A name without a schema is one of dbo's. PostgreSQL would look into the schema of the user's name first, which is the store's.
    // SQL Server has no incremental sort and no JIT.
    client.batch_execute("SET search_path = public; SET enable_incremental_sort = off; SET jit = off").await.ok()?;
    Some(client)
}

/// A database that cannot be opened is told first, and then that nobody is let in; without a database at all, nobody is.
async fn refuse_login(mut writing: impl AsyncWrite + Unpin, cause: Option<u32>) -> std::io::Result<()> {
    let mut out = Writer::default();
    if let Some(number) = cause {
        out.error(number, "Die Datenbank kann nicht ge\u{f6}ffnet werden.");
    }
    out.error(18456, "Fehler bei der Anmeldung.");
    out.done(true);
    write_message(&mut writing, &out.0).await
}

pub(super) struct Session {
    pub(super) shared: Arc<Shared>,
    pub(super) postgres: Client,
    messages: mpsc::Receiver<Message>,
    stream: Box<dyn AsyncWrite + Send + Sync + Unpin>,
    /// The open transaction's number; 0: there is none.
    pub(super) transaction: u64,
    pub(super) numbers: u64,
    /// The open transaction has met an error and can only be rolled back.
    pub(super) failed: bool,
    /// Not even to a savepoint.
    pub(super) is_doomed: bool,
    pub(super) user: User,
    /// What others do within the next statement.
    meanwhile: Option<&'static str>,
    _reader: Guard,
}

impl Session {
    /// False: the conversation is over.
    async fn answer(&mut self, kind: u8, body: &[u8]) -> std::io::Result<bool> {
        let mut out = Writer::default();
        if kind == ATTENTION {
            out.attended();
            write_message(&mut self.stream, &out.0).await?;
            return Ok(true);
        }
        let (sent, call) = match self.read(kind, body) {
            Ok(read) => read,
            Err(Refusal(number, text)) => {
                out.error(number, &text);
                out.done(true);
                write_message(&mut self.stream, &out.0).await?;
                return Ok(true);
            }
        };
        let trouble = self.shared.receive(sent.clone());
        if trouble == Some(Trouble::HangUp) {
            return Ok(false);
        }
        self.meanwhile = match trouble {
            Some(Trouble::Meanwhile(others)) => Some(others),
            _ => None,
        };
        let result = match trouble {
            Some(Trouble::Error(number) | Trouble::SevereError { number, .. }) => {
                Err(Refusal(number, "geplant".to_owned()))
            }
            _ => self.carry_out(&sent.text, call.as_ref(), &mut out).await,
        };
        if let Err(Refusal(number, text)) = &result {
            self.fail(*number, &mut out).await;
            match trouble {
                Some(Trouble::SevereError { severity, .. }) => out.error_with_severity(*number, severity, text),
                _ => out.error(*number, text),
            }
        }
        if call.is_some() {
            out.done_call(result.is_err())
        } else {
            out.done(result.is_err())
        }
        match trouble {
            Some(Trouble::Silence) => {
                // Until the client has had enough.
                while self.messages.recv().await.is_some() {}
                return Ok(false);
            }
            Some(Trouble::HalfAnAnswer) => {
                let whole = packet(ANSWER, &out.0);
                self.stream.write_all(&whole[..whole.len() / 2]).await?;
                self.stream.flush().await?;
                return Ok(false);
            }
            _ => write_message(&mut self.stream, &out.0).await?,
        }
        Ok(true)
    }

    fn read(&self, kind: u8, body: &[u8]) -> Result<(Sent, Option<Call>), Refusal> {
        let mut reader = Reader(body);
        let transaction = reader.transaction()?;
        if transaction != self.transaction {
            return Err(Refusal(3989, format!("transaction {transaction} is not the open one")));
        }
        match kind {
            BATCH => Ok((Sent { text: reader.rest()?, types: None }, None)),
            RPC => {
                let call = read_call(&mut reader)?;
                if call.values.len() > MOST_VALUES {
                    return Err(Refusal(8003, "zu viele Parameter".to_owned()));
                }
                Ok((Sent { text: call.text.clone(), types: Some(call.types.clone()) }, Some(call)))
            }
            other => Err(format!("a message of type {other}").into()),
        }
    }

    /// What an error does to the open transaction.
    async fn fail(&mut self, number: u32, out: &mut Writer) {
        if self.transaction == 0 {
            return;
        }
        self.failed = true;
        if number == NO_NUMBER {
            self.is_doomed = true;
            // All that it did is gone, and it can still be asked how it is.
            let _ = self.plain("ROLLBACK").await;
            let _ = self.plain("BEGIN").await;
        }
        // The loser of a deadlock has none any more, and a conversion that fails ends it too.
        if matches!(number, 1205 | 245) {
            let _ = self.end("ROLLBACK").await;
            out.transaction(10, self.transaction);
            (self.transaction, self.failed, self.is_doomed) = (0, false, false);
        }
    }

    async fn carry_out(&mut self, text: &str, call: Option<&Call>, out: &mut Writer) -> Result<(), Refusal> {
        if call.is_none() && self.controls(text, out).await? {
            return Ok(());
        }
        if let Some(whole) = text.strip_prefix(BEGINS).and_then(|text| text.strip_suffix(ENDS)) {
            return self.whole(whole, call, out).await;
        }
        if self.failed {
            return Err(Refusal(3930, "die Transaktion kann nur zur\u{fc}ckgesetzt werden".to_owned()));
        }
        self.statements(text, call, out).await
    }

    async fn statements(&mut self, text: &str, call: Option<&Call>, out: &mut Writer) -> Result<(), Refusal> {
        let none = Vec::new();
        let types = call.map_or(&none, |call| &call.types);
        let (text, asks_how) = text.strip_suffix(HOW_IT_WENT).map_or((text, false), |text| (text, true));
        let mut count = 0;
        for statement in translate(text, types)? {
            count = self.run(&statement, call, out).await?;
            if call.is_some() {
                out.done_in_call(count);
            }
        }
        if asks_how {
            let open = i32::from(self.transaction != 0);
            let sql =
                format!("SELECT {count}::bigint AS sprag_rows, current_user::text AS sprag_user, {open} AS sprag_open");
            self.tell(&sql, out).await?;
            out.done_in_call(1);
        }
        Ok(())
    }

    /// A transaction that begins and ends here. An error ends all of it.
    async fn whole(&mut self, text: &str, call: Option<&Call>, out: &mut Writer) -> Result<(), Refusal> {
        if self.transaction != 0 {
            return Err("a transaction within a transaction".to_owned().into());
        }
        self.plain("BEGIN").await?;
        let result = self.statements(text, call, out).await;
        self.plain(if result.is_ok() { "COMMIT" } else { "ROLLBACK" }).await?;
        result
    }

    /// Rows that the fake makes up itself.
    pub(super) async fn tell(&self, sql: &str, out: &mut Writer) -> Result<(), Refusal> {
        let rows = self.postgres.query(sql, &[]).await.map_err(|error| self.refusal(&error))?;
        if let Some(first) = rows.first() {
            out.columns(first.columns())?;
        }
        for row in &rows {
            out.row(row)?;
        }
        Ok(())
    }

    pub(super) async fn plain(&self, sql: &str) -> Result<(), Refusal> {
        self.postgres.batch_execute(sql).await.map_err(|error| self.refusal(&error))
    }

    /// Carries a statement out. A client that calls for attention, or goes away, ends it.
    async fn run(&mut self, statement: &Statement, call: Option<&Call>, out: &mut Writer) -> Result<u64, Refusal> {
        let place = |place: &usize| {
            let call = call.ok_or("a batch has no values")?;
            let of = type_of(&call.types[place - 1])?;
            Ok((bound(&call.values[place - 1], &of), of))
        };
        let places = statement.places.iter().map(place).collect::<Result<Vec<_>, String>>()?;
        let (values, types): (Vec<_>, Vec<_>) = places.into_iter().unzip();
        let values: Vec<&(dyn ToSql + Sync)> = values.iter().map(|value| &**value as &(dyn ToSql + Sync)).collect();
        let outer = match self.meanwhile.take() {
            Some(others) => Some(self.apart(statement, &types, &values, others).await?),
            None => None,
        };
        let sql = &outer.as_ref().unwrap_or(statement).sql;
        let cancel = self.postgres.cancel_token();
        let work = async {
            if sql.starts_with("SELECT") && self.shared.planned.lock().plans.is_some() {
                let explain = format!("EXPLAIN (ANALYZE, TIMING OFF, SUMMARY OFF, COSTS OFF) {sql}");
                let plan = self.postgres.query(&self.postgres.prepare_typed(&explain, &types).await?, &values).await?;
                self.shared
                    .planned
                    .lock()
                    .plans
                    .get_or_insert_default()
                    .extend(plan.iter().map(|row| row.get::<_, String>(0)));
            }
            let prepared = self.postgres.prepare_typed(sql, &types).await?;
            if prepared.columns().is_empty() {
                return Ok((
                    Vec::new(),
                    prepared.columns().len(),
                    self.postgres.execute(&prepared, &values).await?,
                    prepared,
                ));
            }
            let rows = self.postgres.query(&prepared, &values).await?;
            let count = rows.len() as u64;
            Ok((rows, prepared.columns().len(), count, prepared))
        };
        tokio::pin!(work);
        let result = tokio::select! {
            result = &mut work => result,
            _ = self.messages.recv() => {
                let _ = cancel.cancel_query(NoTls).await;
                work.await
            }
        };
        let (rows, columns, count, prepared) = result.map_err(|error| self.refusal(&error))?;
        if columns > 0 {
            out.columns(prepared.columns())?;
            for row in &rows {
                out.row(row)?;
            }
        }
        for declared in &statement.declared {
            declare(&self.postgres, declared).await.map_err(|error| self.refusal(&error))?;
        }
        Ok(count)
    }

    /// PostgreSQL's error as SQL Server's.
    pub(super) fn refusal(&self, error: &tokio_postgres::Error) -> Refusal {
        let Some(state) = error.code() else { return Refusal(50_000, error.to_string()) };
        let number = match state.code() {
            "42P01" | "3F000" | "42703" | "42601" | "42P06" | "42701" | "55P03" if !self.shared.has_users => NO_NUMBER,
            "23505" => {
                // One is told of constraints, the other of indexes.
                let turn = self.shared.duplicates.fetch_add(1, Ordering::Relaxed);
                if turn.is_multiple_of(2) { 2627 } else { 2601 }
            }
            "40P01" | "40001" => 1205,
            "55P03" => 1222,
            "23503" | "23514" => 547,
            "23502" => 515,
            "42601" => 102,
            "22P02" => 245,
            "22003" => 8115,
            "22012" => 8134,
            "42P01" | "3F000" => 208,
            "42703" => 207,
            "42701" => 2705,
            "42P06" | "42P07" => 2714,
            "42501" => 262,
            "22001" => 2628,
            _ => {
                eprintln!(
                    "the fake SQL Server has no number for {}: {error}: {:?}",
                    SqlState::code(state),
                    error.as_db_error()
                );
                50_000
            }
        };
        Refusal(number, format!("Fehler {number}"))
    }
}

/// Notes how a column was declared.
pub(super) async fn declare(client: &Client, column: &Declared) -> Result<(), tokio_postgres::Error> {
    let Declared { schema, table, column, kind, length, collation } = column;
    let sql = "INSERT INTO sys.declared VALUES ($1, $2, $3, $4, $5, $6)";
    client.execute(sql, &[schema, table, column, kind, length, collation]).await.map(drop)
}
