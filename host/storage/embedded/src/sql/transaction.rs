//! The SQL transactions of handler runs (P36). Only one is active at a time.
//!
//! A transaction starts on a read-only connection. At its first write it takes over the writer, inside the transaction
//! of a group, until it commits, rolls back or reaches its time limit. Handlers therefore never wait for SQLite's locks,
//! and the rows that a run has read cannot change before it writes.
//!
//! One that has only read is suspended while its run waits for a response. If another has written meanwhile, its
//! [`ReadSet`] is validated before it continues.
//!
//! Its statements follow a savepoint, so rolling them back spares the rest of the group. If SQLite itself fails in the
//! group, the statements are lost and the run is repeated (P4).

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use parking_lot::Mutex;
use rusqlite::Connection;
use sprag_clock::{Instant, queued, real};
use sprag_core::{
    ids::EndpointName,
    sql::{Mode, Rows, Statement, StatementError, TransactionId},
    sql_savepoints::{Command, Operation, Savepoints},
};
use sprag_engine::Committed;
use sprag_store::Suspension;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    time::Sleep,
};

use super::{
    access,
    guard::Guard,
    read_set::{self, ReadSet},
    readers::{Reader, Readers},
    statement, timeout,
};
use crate::{
    error::Stop,
    index::Pin,
    shared::Shared,
    sql_clock::Times,
    writer::{LatePin, Queued, Tx},
};

/// The writes that commit together with a run's statements.
type Finish = Box<dyn FnOnce(&mut Tx<'_>) -> Result<Committed, Stop> + Send>;

pub(crate) struct Transactions {
    shared: Arc<Shared>,
    pub(crate) readers: Arc<Readers>,
    writer_guard: Guard,
    next: AtomicU64,
    open: Mutex<HashMap<TransactionId, Arc<tokio::sync::Mutex<Transaction>>>>,
    room: Arc<Semaphore>,
    /// The number of transactions that have taken the writer.
    writers: AtomicU64,
}

struct Transaction {
    endpoint: EndpointName,
    stage: Stage,
    reads: ReadSet,
    /// The value of `now()`, from the first statement on.
    start: Option<i64>,
    /// SQLite gets them only once the transaction writes.
    savepoints: Savepoints,
    /// `None` while it is suspended.
    room: Option<OwnedSemaphorePermit>,
}

enum Stage {
    /// The first statement takes a connection.
    Reading(Option<Reader>),
    /// With the value of [`Transactions::writers`] at which its reads were valid.
    Suspended(u64),
    Writing(Writing),
    Over(StatementError),
}

/// The caller's end of a [`Turn`].
struct Writing {
    orders: mpsc::UnboundedSender<Order>,
    done: oneshot::Receiver<Result<Committed, Stop>>,
    pin: LatePin,
}

impl Writing {
    fn send_savepoints(&self, operations: impl IntoIterator<Item = Operation>) {
        for operation in operations {
            // If the turn is over, the next statement or the commit says why.
            let _ = self.orders.send(Order::Savepoint(operation));
        }
    }
}

enum Order {
    Statement {
        statement: Statement,
        times: Times,
        reply: oneshot::Sender<Result<Rows, StatementError>>,
    },
    /// Needs no reply: its failure ends the turn, so the run cannot commit.
    Savepoint(Operation),
    Finish(Finish),
}

impl Transactions {
    pub(crate) fn new(shared: Arc<Shared>, writer: &mut Connection) -> rusqlite::Result<Self> {
        let writer_guard = Guard::default();
        writer_guard.watch(writer)?;
        let (readers, room) = (Readers::new(Arc::clone(&shared)), Arc::new(Semaphore::new(1)));
        Ok(Self { shared, readers, writer_guard, next: 1.into(), open: Mutex::default(), room, writers: 0.into() })
    }

    pub(super) async fn begin(&self, endpoint: &EndpointName) -> Result<TransactionId, StatementError> {
        let stage = Stage::Reading(None);
        let mut transaction = Transaction {
            endpoint: endpoint.clone(),
            stage,
            reads: ReadSet::default(),
            start: None,
            savepoints: Savepoints::default(),
            room: None,
        };
        self.wait_for_room(&mut transaction).await;
        let id = TransactionId(self.next.fetch_add(1, Relaxed));
        self.open.lock().insert(id, Arc::new(transaction.into()));
        Ok(id)
    }

    async fn wait_for_room(&self, transaction: &mut Transaction) {
        if transaction.room.is_none() {
            let room = queued(Arc::clone(&self.room).acquire_owned()).await;
            transaction.room = Some(room.expect("the semaphore is never closed"));
        }
    }

    pub(super) fn suspend(&self, id: TransactionId) -> Suspension {
        let transaction = self.open.lock().get(&id).cloned();
        let Some(mut transaction) = transaction.and_then(|it| it.try_lock_owned().ok()) else {
            return Suspension::Refused;
        };
        match transaction.stage {
            Stage::Suspended(_) => {}
            Stage::Reading(_) if read_set::allows_suspension(&transaction.reads) => {
                transaction.stage = Stage::Suspended(self.writers.load(Relaxed));
                // On PostgreSQL, the run returns its connection, and its next statement begins a new transaction.
                transaction.start = None;
            }
            _ => return Suspension::Refused,
        }
        transaction.room = None;
        Suspension::Suspended
    }

    /// Ends a suspension. The transaction must have its room again.
    async fn resume(&self, transaction: &mut Transaction) {
        let Stage::Suspended(writers) = transaction.stage else { return };
        if writers == self.writers.load(Relaxed) {
            transaction.stage = Stage::Reading(None);
            return;
        }
        let readers = Arc::clone(&self.readers);
        let reads = std::mem::take(&mut transaction.reads);
        let validation = tokio::task::spawn_blocking(move || {
            let reader = readers.begin().map_err(unavailable)?;
            read_set::validate(&reads, |statement, times| reader.read(statement, times))?;
            Ok((reader, reads))
        });
        match validation.await.unwrap_or_else(|error| Err(aborted(error))) {
            Ok((reader, reads)) => {
                transaction.stage = Stage::Reading(Some(reader));
                transaction.reads = reads;
            }
            Err(error) => transaction.stage = Stage::Over(error),
        }
    }

    pub(super) fn holds_writer(&self, id: TransactionId) -> bool {
        self.open.lock().get(&id).is_some_and(|it| it.try_lock().is_ok_and(|it| matches!(it.stage, Stage::Writing(_))))
    }

    /// A running statement keeps the transaction until it ends. The writer rolls back when the channel closes.
    pub(super) fn roll_back(&self, id: TransactionId) {
        self.open.lock().remove(&id);
    }

    pub(crate) fn roll_back_all(&self) {
        self.open.lock().clear();
        self.readers.close_idle();
    }

    pub(super) async fn execute(
        self: Arc<Self>,
        id: TransactionId,
        statement: Statement,
    ) -> Result<Rows, StatementError> {
        let Some(transaction) = self.open.lock().get(&id).cloned() else {
            return Err(StatementError::Over("the transaction has ended".to_owned()));
        };
        let mut transaction = transaction.lock_owned().await;
        // An ORM's commit after a request reads nothing, so it must not turn outdated reads into a conflict.
        if matches!(transaction.stage, Stage::Suspended(_))
            && let Some(command) = Command::of(&statement)
        {
            return transaction.savepoints.apply(command).map(|_| Rows::default());
        }
        self.wait_for_room(&mut transaction).await;
        if let Some(rows) = self.read_if_short(&mut transaction, &statement)? {
            return Ok(rows);
        }
        // A task, so that cancelling the caller cannot leave the transaction between two stages.
        let task = tokio::spawn(async move {
            use StatementError as E;
            let result = self.advance(&mut transaction, statement).await;
            if let Err(error @ (E::Over(_) | E::Aborted(_) | E::Conflict | E::Unavailable(_))) = &result {
                transaction.stage = Stage::Over(error.clone());
            }
            result
        });
        task.await.map_err(aborted)?
    }

    fn read_if_short(
        &self,
        transaction: &mut Transaction,
        statement: &Statement,
    ) -> Result<Option<Rows>, StatementError> {
        let Stage::Reading(reader) = &mut transaction.stage else { return Ok(None) };
        let reader = match reader.take().map_or_else(|| self.readers.begin(), Ok) {
            Ok(begun) => reader.insert(begun),
            Err(error) => {
                transaction.stage = Stage::Over(unavailable(&error));
                return Err(unavailable(error));
            }
        };
        let times = self.shared.sql_clock.start_statement(transaction.start);
        let Some(rows) = reader.read_if_short(statement, &times) else { return Ok(None) };
        transaction.start = Some(times.transaction);
        transaction.reads.add(statement, times, Ok(&rows));
        Ok(Some(rows))
    }

    async fn advance(&self, transaction: &mut Transaction, statement: Statement) -> Result<Rows, StatementError> {
        let times = self.shared.sql_clock.start_statement(transaction.start);
        // A savepoint statement alone does not reach PostgreSQL.
        if Command::of(&statement).is_none() {
            transaction.start = Some(times.transaction);
        }
        loop {
            let reader = match &mut transaction.stage {
                Stage::Over(error) => return Err(error.clone()),
                Stage::Suspended(_) => {
                    self.resume(transaction).await;
                    continue;
                }
                Stage::Reading(reader) => match Command::of(&statement) {
                    Some(command) => return transaction.savepoints.apply(command).map(|_| Rows::default()),
                    None => reader.take(),
                },
                Stage::Writing(writing) => {
                    if let Some(command) = Command::of(&statement) {
                        writing.send_savepoints(transaction.savepoints.apply(command)?);
                        return Ok(Rows::default());
                    }
                    writing.send_savepoints(transaction.savepoints.establish());
                    let (time, (reply, result)) = (statement.time, oneshot::channel());
                    // If the turn is over, this drops `reply`.
                    let _ = writing.orders.send(Order::Statement { statement, times, reply });
                    return result.await.unwrap_or_else(|_| Err(StatementError::Over(too_long(time))));
                }
            };
            let (readers, copy, copied_times) = (Arc::clone(&self.readers), statement.clone(), times.clone());
            let read = tokio::task::spawn_blocking(move || {
                let reader = reader.map_or_else(|| readers.begin(), Ok).map_err(unavailable)?;
                let result = reader.read(&copy, &copied_times);
                // No result means that the statement writes.
                Ok::<_, StatementError>(result.map(|result| (reader, result)))
            });
            if let Some((reader, result)) = read.await.map_err(aborted)?? {
                transaction.stage = Stage::Reading(Some(reader));
                transaction.reads.add(&statement, times, result.as_ref());
                return result;
            }
            self.writers.fetch_add(1, Relaxed);
            transaction.stage = Stage::Writing(self.take_writer(transaction.endpoint.clone(), statement.time).await?);
        }
    }

    /// Queues the run's turn. Orders wait in the channel until the writer reaches it.
    async fn take_writer(&self, endpoint: EndpointName, time: Duration) -> Result<Writing, StatementError> {
        self.shared.refuse_when_closed().map_err(unavailable)?;
        let ((sender, orders), pin) = (mpsc::unbounded_channel(), LatePin::default());
        let (shared, guard) = (Arc::clone(&self.shared), self.writer_guard.clone());
        let mut turn = Some(Turn { endpoint, shared, guard, orders, time, deadline: None, timeout: None });
        let (mut queued, done) = Queued::interactive(1 << 16, move |tx, context| {
            // The group was rolled back after this run, and the run's statements with it.
            let Some(current) = &mut turn else { return Poll::Ready(Err(sprag_store::Error::StateConflict.into())) };
            let result = ready!(current.poll(tx, context));
            turn = None;
            Poll::Ready(result)
        });
        queued.late_pin = Some(Arc::clone(&pin));
        self.shared.queue.push(queued).await;
        if self.shared.queue.has_ended() {
            return Err(unavailable("the engine has been closed"));
        }
        Ok(Writing { orders: sender, done, pin })
    }

    /// Runs `apply` and commits it together with the transaction's statements.
    pub(crate) async fn commit(
        &self,
        id: TransactionId,
        pin: Option<Pin>,
        bytes: usize,
        apply: impl FnMut(&mut Tx<'_>) -> Result<Committed, Stop> + Send + 'static,
    ) -> Result<Committed, Stop> {
        let (shared, transaction) = (&self.shared, self.open.lock().remove(&id));
        let refused = |text: String| Stop::Store(sprag_store::Error::Refused(text));
        let mut transaction = match &transaction {
            Some(transaction) => Some(transaction.lock().await),
            None => None,
        };
        if let Some(transaction) = &mut transaction {
            self.wait_for_room(transaction).await;
            self.resume(transaction).await;
        }
        let (result, pin) = match transaction.as_mut().map(|it| std::mem::replace(&mut it.stage, Stage::Reading(None)))
        {
            // Its reads are still valid, because no other run can begin until `transaction` is dropped.
            Some(Stage::Reading(_)) if pin.is_none() => return shared.write(bytes, apply).await,
            Some(Stage::Reading(_)) => return shared.write_pinned(pin.into_iter().collect(), bytes, apply).await,
            Some(Stage::Writing(writing)) => {
                *writing.pin.lock() = pin;
                // If the turn is over, its result says why.
                let _ = writing.orders.send(Order::Finish(Box::new(apply)));
                let result = shared.result(writing.done).await;
                (result, writing.pin.lock().take())
            }
            Some(Stage::Over(StatementError::Conflict) | Stage::Suspended(_)) => {
                (Err(sprag_store::Error::StateConflict.into()), pin)
            }
            Some(Stage::Over(StatementError::Unavailable(text))) => (Err(Stop::Unavailable(text)), pin),
            Some(Stage::Over(error)) => (Err(refused(error.to_string())), pin),
            None => (Err(refused("the run's transaction has ended".to_owned())), pin),
        };
        pin.iter().for_each(|pin| shared.with_index(|index| index.unpin(pin)));
        result
    }
}

fn unavailable(error: impl std::fmt::Display) -> StatementError {
    StatementError::Unavailable(error.to_string())
}

fn aborted(error: tokio::task::JoinError) -> StatementError {
    unavailable(format_args!("a statement was aborted: {error}"))
}

fn too_long(time: Duration) -> String {
    format!("the transaction held the store for longer than {time:?} (limits.sql_time); nothing of it was committed")
}

/// A run's exclusive use of the writer.
struct Turn {
    endpoint: EndpointName,
    shared: Arc<Shared>,
    guard: Guard,
    orders: mpsc::UnboundedReceiver<Order>,
    time: Duration,
    /// Set when the writer reaches the run.
    deadline: Option<Instant>,
    timeout: Option<std::pin::Pin<Box<Sleep>>>,
}

impl Turn {
    /// Executes the orders that have arrived. Ready when the run has committed or rolled back.
    fn poll(&mut self, tx: &mut Tx<'_>, context: &mut Context<'_>) -> Poll<Result<Committed, Stop>> {
        if self.deadline.is_none() {
            // Outside the savepoint, because the endpoint's number is cached whatever becomes of the run.
            tx.local.endpoint(tx.connection, &self.endpoint)?;
            tx.execute("SAVEPOINT run", [])?;
        }
        let deadline = *self.deadline.get_or_insert_with(|| Instant::now() + self.time);
        let finish = loop {
            match self.orders.poll_recv(context) {
                Poll::Ready(Some(Order::Statement { statement, times, reply })) => {
                    times.during(|| self.execute(tx, &statement, reply, deadline - Instant::now()))?;
                }
                Poll::Ready(Some(Order::Savepoint(operation))) => {
                    tx.connection.execute_batch(&operation.to_string())?
                }
                Poll::Ready(Some(Order::Finish(finish))) => break Ok(finish),
                Poll::Pending if !self.shared.queue.has_ended() => {
                    let timeout = self.timeout.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(deadline)));
                    ready!(timeout.as_mut().poll(context));
                    break Err(too_long(self.time));
                }
                Poll::Ready(None) | Poll::Pending => break Err("the run was rolled back".to_owned()),
            }
        };
        // The group's time was read before the run, which may have taken seconds.
        tx.now = sprag_clock::now();
        let state_writes = tx.local.state_writes.len();
        tx.in_run = true;
        let result = finish.map_err(|text| sprag_store::Error::Refused(text).into()).and_then(|finish| finish(tx));
        match result {
            Err(Stop::Sql(_)) => return Poll::Ready(result),
            Err(_) => {
                tx.local.state_writes.truncate(state_writes);
                tx.drop_statements_of_run()?;
            }
            Ok(_) => {}
        }
        tx.execute("RELEASE run", [])?;
        Poll::Ready(result)
    }

    fn execute(
        &self,
        tx: &mut Tx<'_>,
        statement: &Statement,
        reply: oneshot::Sender<Result<Rows, StatementError>>,
        remaining: Duration,
    ) -> Result<(), Stop> {
        // A typed statement can fail after its writes, while its results are converted.
        if statement.mode != Mode::Untyped {
            tx.execute("SAVEPOINT statement", [])?;
        }
        let deadline = real::instant() + remaining;
        let result = timeout::of(statement)
            .and_then(|_| timeout::read(&self.guard, tx.connection, statement, remaining))
            .unwrap_or_else(|| {
                let rows = self.guard.during(deadline, || statement::write(tx, &self.guard, statement))?;
                access::describe(tx.connection, rows)
            });
        // SQLite rolls the whole group back to stop a statement that takes too long, or when the disk is full.
        let is_rolled_back = tx.connection.is_autocommit();
        if statement.mode != Mode::Untyped && !is_rolled_back {
            if result.is_err() {
                tx.execute("ROLLBACK TO statement", [])?;
            }
            tx.execute("RELEASE statement", [])?;
        }
        let result = match result {
            // For example, INSERT OR ROLLBACK met a constraint.
            Err(error @ StatementError::Failed { .. }) if is_rolled_back && real::instant() < deadline => {
                Err(StatementError::Aborted(format!("the database has ended the transaction: {error}")))
            }
            Err(_) if is_rolled_back => Err(StatementError::Over(too_long(self.time))),
            result => result,
        };
        // The caller may have been cancelled.
        let _ = reply.send(result);
        if is_rolled_back { Err(Stop::lost_transaction()) } else { Ok(()) }
    }
}
