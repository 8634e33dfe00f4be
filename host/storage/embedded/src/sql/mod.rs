//! SQL of runs ([`Sql`]) in the engine's own file (P36).
//!
//! One run at a time has a transaction. It begins on a connection for reading; at its first write it takes the writer's thread, which then serves it until
//! its commit, its rollback or the end of its time, inside the transaction of the group that it came in. So nothing of a handler's waits for a
//! lock of SQLite's, and what a run read cannot change before it writes: nobody else writes handlers' tables meanwhile.
//!
//! The statements stand behind a savepoint. A commit that refuses, or that drops the unit of work, goes back to it and takes nothing else of its group
//! down. If SQLite itself fails in the group, the statements are lost with it and the run is repeated (P4).

mod guard;
mod migration_hint;
mod snapshot;
mod statement;
mod typed;

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use async_trait::async_trait;
use parking_lot::Mutex;
use rusqlite::Connection;
use sprag_clock::{Instant, real};
use sprag_core::{
    ids::EndpointName,
    sql::{Rows, Statement, StatementError, TransactionId},
};
use sprag_engine::Committed;
use sprag_store::Sql;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    time::Sleep,
};

pub(crate) use guard::{Guard, why_not};
pub(crate) use migration_hint::migration_hint;
pub(crate) use snapshot::ReadSnapshot;

use crate::{
    Engine,
    error::Stop,
    index::Pin,
    shared::Shared,
    writer::{LatePin, Queued, Tx},
};

/// What the writer does at the end of a run's transaction. May be called a second time only after a rollback, which it is not: see [`Turn`].
type Finish = Box<dyn FnMut(&mut Tx<'_>) -> Result<Committed, Stop> + Send>;

/// The transactions of runs; one at a time.
pub(crate) struct Transactions {
    next: AtomicU64,
    open: Mutex<HashMap<TransactionId, Slot>>,
    room: Arc<Semaphore>,
    snapshots: Arc<Semaphore>,
}

impl Default for Transactions {
    fn default() -> Self {
        let snapshots = Arc::new(Semaphore::new(snapshot::MAX_SNAPSHOTS));
        Self { next: AtomicU64::new(1), open: Mutex::default(), room: Arc::new(Semaphore::new(1)), snapshots }
    }
}

impl Transactions {
    /// Ends all without effect.
    pub(crate) fn end(&self) {
        self.open.lock().clear();
    }
}

type Slot = Arc<tokio::sync::Mutex<Transaction>>;

struct Transaction {
    endpoint: EndpointName,
    stage: Stage,
    _room: OwnedSemaphorePermit,
}

enum Stage {
    New,
    Reading(Reader),
    Writing(Writing),
    Over(StatementError),
}

/// A connection for this run's look at the file as it is.
struct Reader {
    connection: Connection,
    guard: Guard,
}

/// The writer serves this run.
struct Writing {
    orders: mpsc::UnboundedSender<Order>,
    done: oneshot::Receiver<Result<Committed, Stop>>,
    pin: LatePin,
}

enum Order {
    Statement { statement: Statement, reply: oneshot::Sender<Result<Rows, StatementError>> },
    Finish(Finish),
}

#[async_trait]
impl Sql for Engine {
    fn accepts_writes(&self) -> bool {
        self.shared.options.max_size.is_none_or(|max| self.shared.used_bytes() < max)
    }

    fn blocks_all_writes(&self, id: TransactionId) -> bool {
        let slot = self.shared.transactions.open.lock().get(&id).cloned();
        slot.is_some_and(|slot| slot.try_lock().is_ok_and(|transaction| matches!(transaction.stage, Stage::Writing(_))))
    }

    async fn begin(&self, endpoint: &EndpointName) -> Result<TransactionId, StatementError> {
        let transactions = &self.shared.transactions;
        let room = Arc::clone(&transactions.room).acquire_owned().await;
        let room = room.map_err(|_| StatementError::Unavailable("the engine has been closed".to_owned()))?;
        let id = TransactionId(transactions.next.fetch_add(1, Relaxed));
        let transaction = Transaction { endpoint: endpoint.clone(), stage: Stage::New, _room: room };
        transactions.open.lock().insert(id, Arc::new(tokio::sync::Mutex::new(transaction)));
        Ok(id)
    }

    async fn statement(&self, id: TransactionId, statement: Statement) -> Result<Rows, StatementError> {
        let Some(slot) = self.shared.transactions.open.lock().get(&id).cloned() else {
            return Err(StatementError::Over("the transaction has ended".to_owned()));
        };
        let shared = Arc::clone(&self.shared);
        let task = tokio::spawn(async move {
            let mut transaction = slot.lock_owned().await;
            let result = carry_out(&shared, &mut transaction, statement).await;
            use StatementError as E;
            if let Err(error @ (E::Over(_) | E::Aborted(_) | E::Conflict | E::Unavailable(_))) = &result {
                transaction.stage = Stage::Over(error.clone());
            }
            result
        });
        task.await.unwrap_or_else(|error| Err(StatementError::Unavailable(format!("a statement was aborted: {error}"))))
    }

    fn roll_back(&self, id: TransactionId) {
        // A statement that is under way holds it until its end; the writer goes back when nobody can order anything any more.
        drop(self.shared.transactions.open.lock().remove(&id));
    }
}

async fn carry_out(
    shared: &Arc<Shared>,
    transaction: &mut Transaction,
    statement: Statement,
) -> Result<Rows, StatementError> {
    let reader = match std::mem::replace(&mut transaction.stage, Stage::New) {
        Stage::Over(error) => return Err(error),
        Stage::Writing(writing) => {
            let answer = order(&writing, statement).await;
            transaction.stage = Stage::Writing(writing);
            return answer;
        }
        Stage::New => None,
        Stage::Reading(reader) => Some(reader),
    };
    // SQLite blocks, and a look can be long.
    let shared_for_read = Arc::clone(shared);
    let asked = statement.clone();
    let looked = tokio::task::spawn_blocking(move || {
        let reader = match reader {
            Some(reader) => reader,
            None => begin_reading(&shared_for_read)?,
        };
        let until = real::instant() + asked.time;
        let result = reader.guard.during(until, || statement::read(&reader.connection, &asked));
        Ok::<_, StatementError>((reader, result))
    });
    let looked =
        looked.await.map_err(|error| StatementError::Unavailable(format!("a statement was aborted: {error}")))?;
    let (reader, result) = looked?;
    match result {
        Some(result) => {
            transaction.stage = Stage::Reading(reader);
            result
        }
        None => {
            drop(reader);
            shared.refuse_when_closed().map_err(|stop| StatementError::Unavailable(stop.to_string()))?;
            let writing = take_writer(shared, &transaction.endpoint, statement.time).await?;
            let answer = order(&writing, statement).await;
            transaction.stage = Stage::Writing(writing);
            answer
        }
    }
}

fn begin_reading(shared: &Shared) -> Result<Reader, StatementError> {
    let unavailable = |error: &dyn std::fmt::Display| StatementError::Unavailable(error.to_string());
    let mut connection = shared.open_reader().map_err(|error| unavailable(&error))?;
    let guard = Guard::default();
    guard
        .watch(&mut connection)
        .and_then(|()| connection.execute_batch("BEGIN"))
        .map_err(|error| unavailable(&error))?;
    Ok(Reader { connection, guard })
}

/// Queues the run at the writer. The first order waits there for its turn.
async fn take_writer(shared: &Arc<Shared>, endpoint: &EndpointName, time: Duration) -> Result<Writing, StatementError> {
    let (orders, given) = mpsc::unbounded_channel();
    let pin = LatePin::default();
    let mut turn = Some(Turn { endpoint: endpoint.clone(), orders: given, time, deadline: None, timeout: None });
    let (queued, done) = Queued::interactive(1 << 16, move |tx, context| {
        // The group was rolled back after this run, and the run's statements with it.
        let Some(current) = &mut turn else { return Poll::Ready(Err(sprag_store::Error::StateConflict.into())) };
        let result = ready!(current.poll(tx, context));
        turn = None;
        Poll::Ready(result)
    });
    match shared.queue.push(queued.with_late_pin(pin.clone())).await {
        true => Ok(Writing { orders, done, pin }),
        false => Err(StatementError::Unavailable("the engine has been closed".to_owned())),
    }
}

async fn order(writing: &Writing, statement: Statement) -> Result<Rows, StatementError> {
    let time = statement.time;
    let (reply, answer) = oneshot::channel();
    let sent = writing.orders.send(Order::Statement { statement, reply });
    let over = || StatementError::Over(too_long(time));
    if sent.is_err() {
        return Err(over());
    }
    answer.await.unwrap_or_else(|_| Err(over()))
}

fn too_long(time: Duration) -> String {
    format!("the transaction held the store for longer than {time:?} (limits.sql_time); nothing of it was committed")
}

/// A run's exclusive use of the writer.
struct Turn {
    endpoint: EndpointName,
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
                Poll::Ready(Some(Order::Statement { statement, reply })) => {
                    self.execute(tx, &statement, reply, deadline - Instant::now())?;
                }
                Poll::Ready(Some(Order::Finish(finish))) => break Ok(finish),
                Poll::Pending if !tx.shared.queue.has_ended() => {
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
        let result = finish.map_err(|text| sprag_store::Error::Refused(text).into()).and_then(|mut finish| finish(tx));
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
        tx: &Tx<'_>,
        statement: &Statement,
        reply: oneshot::Sender<Result<Rows, StatementError>>,
        remaining: Duration,
    ) -> Result<(), Stop> {
        // A typed statement can fail after its writes, while its results are converted.
        if statement.typed {
            tx.execute("SAVEPOINT statement", [])?;
        }
        let deadline = real::instant() + remaining;
        let result = tx.shared.guard.during(deadline, || statement::write(tx, statement));
        // SQLite rolls the whole group back to stop a statement that takes too long, or when the disk is full.
        let is_rolled_back = tx.connection.is_autocommit();
        if statement.typed && !is_rolled_back {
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

impl Tx<'_> {
    /// Back to before the first statement of the run. What the writer did before and does after stays.
    pub(crate) fn drop_statements_of_run(&self) -> Result<(), Stop> {
        self.execute("ROLLBACK TO run", []).map(drop)
    }
}

impl Shared {
    /// Carries out the last step of a unit of work: in the run's transaction if it has written one.
    pub(crate) async fn finish_run(
        &self,
        id: TransactionId,
        pin: Option<Pin>,
        bytes: usize,
        apply: impl FnMut(&mut Tx<'_>) -> Result<Committed, Stop> + Send + 'static,
    ) -> Result<Committed, Stop> {
        let over = |text: &str| Stop::Store(sprag_store::Error::Refused(text.to_owned()));
        let unpin = |pin: Option<Pin>| {
            if let Some(pin) = pin {
                self.with_index(|index| index.unpin(&pin, Instant::now()));
            }
        };
        let slot = self.transactions.open.lock().remove(&id);
        let Some(slot) = slot else {
            unpin(pin);
            return Err(over("the run's transaction has ended"));
        };
        let mut transaction = slot.lock_owned().await;
        let writing = match std::mem::replace(&mut transaction.stage, Stage::New) {
            // It has only read: what it read is as it was, because no other run has written meanwhile.
            Stage::New | Stage::Reading(_) => {
                return match pin {
                    Some(pin) => self.write_pinned(vec![pin], bytes, apply).await,
                    None => self.write(bytes, apply).await,
                };
            }
            Stage::Over(error) => {
                unpin(pin);
                return Err(match error {
                    StatementError::Conflict => sprag_store::Error::StateConflict.into(),
                    StatementError::Unavailable(text) => Stop::Unavailable(text),
                    error => over(&error.to_string()),
                });
            }
            Stage::Writing(writing) => writing,
        };
        *writing.pin.lock() = pin;
        // Where the writer serves it no more, its answer is there already and says why.
        let _ = writing.orders.send(Order::Finish(Box::new(apply)));
        let ended = || Stop::Closed(self.closed().unwrap_or("the engine has been closed").to_owned());
        let written = writing.done.await.unwrap_or_else(|_| Err(ended()));
        unpin(writing.pin.lock().take());
        written
    }
}
