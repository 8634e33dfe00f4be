//! The one thread that writes, and how commands reach it.
//!
//! It takes whatever waits and commits it together: one `fsync` for many callers. A command is a closure over the open transaction; it
//! refuses before its first write or not at all, so that the others of its group need not care. If SQLite itself fails in a group, the group
//! is rolled back and its commands run one by one, so that only the faulty one fails. The index changes after the commit, then the callers
//! hear of it. Callers only wait: a command that is queued runs to its end whether or not somebody still listens.
//!
//! When the disk is full or an `fsync` fails, nobody knows what is on the disk any more; the group is refused and nothing is written until the
//! engine is opened again and has looked (case A60).

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use parking_lot::Mutex;
use rusqlite::{Connection, ErrorCode};
use sprag_clock::{Instant, real};
use sprag_core::time::Timestamp;
use tokio::{
    runtime::Handle,
    sync::{Notify, Semaphore, oneshot},
};

use crate::{
    cache::CachedMessage,
    counters::Local,
    entity::{Topology, Unmatched},
    error::{SqlFailure, Stop},
    index::{Change, Pin},
    messages,
    shared::Shared,
};

/// A pin that comes to a command after it was queued.
pub(crate) type LatePin = Arc<Mutex<Option<Pin>>>;

/// What a command works with.
pub(crate) struct Tx<'a> {
    pub(crate) connection: &'a Connection,
    pub(crate) shared: &'a Shared,
    pub(crate) topology: &'a Topology,
    pub(crate) local: &'a mut Local,
    pub(crate) now: Timestamp,
    /// Many commands share this transaction.
    pub(crate) is_busy: bool,
    /// For the index, once this is committed.
    pub(crate) changes: Vec<Change>,
    /// For the cache of fresh messages, once this is committed.
    pub(crate) fresh: Vec<(i64, CachedMessage)>,
    /// For the log and the metric, once this is committed.
    pub(crate) unmatched: Vec<Unmatched>,
    /// Statements of a run stand before what is written now, behind a savepoint.
    pub(crate) in_run: bool,
}

impl Tx<'_> {
    /// Runs a cached statement.
    pub(crate) fn execute(&self, sql: &str, params: impl rusqlite::Params) -> Result<usize, Stop> {
        Ok(self.connection.prepare_cached(sql)?.execute(params)?)
    }

    /// The first row of a cached statement, if there is one.
    pub(crate) fn first<T>(
        &self,
        sql: &str,
        params: impl rusqlite::Params,
        read: impl FnOnce(&rusqlite::Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Option<T>, Stop> {
        let mut statement = self.connection.prepare_cached(sql)?;
        let mut rows = statement.query(params)?;
        Ok(rows.next()?.map(read).transpose()?)
    }
}

trait Command: Send {
    /// May be called a second time, after a rollback.
    fn poll(&mut self, tx: &mut Tx<'_>, context: &mut Context<'_>) -> Poll<Result<(), Stop>>;
    fn answer(self: Box<Self>, stop: Option<Stop>);
}

struct Call<F, T> {
    apply: F,
    done: Option<T>,
    reply: oneshot::Sender<Result<T, Stop>>,
}

impl<F, T> Command for Call<F, T>
where
    F: FnMut(&mut Tx<'_>, &mut Context<'_>) -> Poll<Result<T, Stop>> + Send,
    T: Send,
{
    fn poll(&mut self, tx: &mut Tx<'_>, context: &mut Context<'_>) -> Poll<Result<(), Stop>> {
        self.done = Some(ready!((self.apply)(tx, context))?);
        Poll::Ready(Ok(()))
    }

    fn answer(self: Box<Self>, stop: Option<Stop>) {
        let answer = match (stop, self.done) {
            (None, Some(done)) => Ok(done),
            (Some(stop), _) => Err(stop),
            (None, None) => Err(Stop::Unavailable("the command was not run".into())),
        };
        // Nobody has to listen.
        let _ = self.reply.send(answer);
    }
}

/// A command in the queue.
pub(crate) struct Queued {
    command: Box<dyn Command>,
    bytes: usize,
    /// Let go when the command has ended, either way.
    pins: Vec<Pin>,
    late_pin: Option<LatePin>,
    /// For the index, if the command fails.
    undo: Vec<Change>,
    holds_permit: bool,
    changes: Vec<Change>,
    fresh: Vec<(i64, CachedMessage)>,
    unmatched: Vec<Unmatched>,
    stop: Option<Stop>,
}

impl Queued {
    pub(crate) fn new<T: Send + 'static>(
        bytes: usize,
        mut apply: impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send + 'static,
    ) -> (Self, oneshot::Receiver<Result<T, Stop>>) {
        Self::interactive(bytes, move |tx, _| Poll::Ready(apply(tx)))
    }

    /// A command that can wait for its caller. The transaction stays open meanwhile, and no other command runs.
    pub(crate) fn interactive<T: Send + 'static>(
        bytes: usize,
        apply: impl FnMut(&mut Tx<'_>, &mut Context<'_>) -> Poll<Result<T, Stop>> + Send + 'static,
    ) -> (Self, oneshot::Receiver<Result<T, Stop>>) {
        let (reply, answer) = oneshot::channel();
        let command = Box::new(Call { apply, done: None, reply });
        let queued = Self {
            command,
            bytes,
            pins: Vec::new(),
            late_pin: None,
            undo: Vec::new(),
            holds_permit: false,
            changes: Vec::new(),
            fresh: Vec::new(),
            unmatched: Vec::new(),
            stop: None,
        };
        (queued, answer)
    }

    pub(crate) fn with_pins(self, pins: Vec<Pin>) -> Self {
        Self { pins, ..self }
    }

    pub(crate) fn with_late_pin(self, pin: LatePin) -> Self {
        Self { late_pin: Some(pin), ..self }
    }

    pub(crate) fn with_undo(self, undo: Vec<Change>) -> Self {
        Self { undo, ..self }
    }
}

/// Commands on their way to the writer. Callers that hold nothing wait for room in it; what settles something that is held, and what the
/// engine asks of itself, is bounded by what can be held and goes in at once.
pub(crate) struct Queue {
    waiting: Mutex<Waiting>,
    filled: Notify,
    room: Arc<Semaphore>,
}

#[derive(Default)]
struct Waiting {
    commands: VecDeque<Queued>,
    /// No more commands are taken; what is there is done.
    ends: bool,
}

impl Queue {
    pub(crate) fn new(size: usize) -> Self {
        Self { waiting: Mutex::default(), filled: Notify::new(), room: Arc::new(Semaphore::new(size)) }
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.lock().commands.len()
    }

    /// False: the writer has ended.
    pub(crate) async fn push(&self, mut queued: Queued) -> bool {
        match self.room.acquire().await {
            Ok(permit) => permit.forget(),
            Err(_) => return false,
        }
        queued.holds_permit = true;
        self.push_now(queued)
    }

    /// False: the writer has ended.
    pub(crate) fn push_now(&self, queued: Queued) -> bool {
        let mut waiting = self.waiting.lock();
        if waiting.ends {
            return false;
        }
        waiting.commands.push_back(queued);
        // Only the first one finds the writer asleep.
        if waiting.commands.len() == 1 {
            self.filled.notify_one();
        }
        true
    }

    pub(crate) fn end(&self) {
        self.waiting.lock().ends = true;
        self.filled.notify_one();
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.waiting.lock().ends
    }

    /// The next group; none when the engine ends and nothing is left.
    async fn take(&self, max_count: usize, max_bytes: usize, group: &mut Vec<Queued>) -> bool {
        let mut waiting = loop {
            {
                let waiting = self.waiting.lock();
                if waiting.ends || !waiting.commands.is_empty() {
                    break waiting;
                }
            }
            self.filled.notified().await;
        };
        let mut bytes = 0;
        while group.len() < max_count
            && let Some(next) = waiting.commands.front()
            && (group.is_empty() || bytes + next.bytes <= max_bytes)
        {
            bytes += next.bytes;
            group.extend(waiting.commands.pop_front());
        }
        !group.is_empty()
    }
}

/// A group of more commands or settlements than this leaves work that can wait to later ones.
const BUSY_FROM: usize = 16;

/// Commits the queued commands.
pub(crate) struct Writer {
    connection: Connection,
    shared: Arc<Shared>,
    local: Local,
    /// The runtime whose clock the locks follow.
    runtime: Handle,
    /// Pages in the write-ahead log after the last commit.
    log_pages: Arc<AtomicU32>,
    /// Pages in the log when it was last moved into the file.
    checkpointed_at: u32,
}

impl Writer {
    pub(crate) fn new(
        mut connection: Connection,
        shared: Arc<Shared>,
        local: Local,
        runtime: Handle,
    ) -> rusqlite::Result<Self> {
        let log_pages = Arc::new(AtomicU32::new(0));
        let pages = Arc::clone(&log_pages);
        connection.wal_hook(Some(move |_: &mut rusqlite::hooks::Wal, count: std::ffi::c_int| {
            pages.store(u32::try_from(count).unwrap_or(0), Relaxed);
            Ok(())
        }))?;
        shared.guard.watch(&mut connection)?;
        Ok(Self { connection, shared, local, runtime, log_pages, checkpointed_at: 0 })
    }

    /// Until the queue ends; then what was left to later is done.
    pub(crate) async fn run(mut self) {
        // If a command panics, this thread ends with it; then nobody may wait for an answer that never comes.
        struct Ending(Arc<Shared>);
        impl Drop for Ending {
            fn drop(&mut self) {
                self.0.close("the writer has stopped".into());
                self.0.queue.end();
                self.0.queue.waiting.lock().commands.clear();
                self.0.queue.room.close();
            }
        }
        let _ending = Ending(Arc::clone(&self.shared));
        let (count, bytes) = (self.shared.options.group_count, self.shared.options.group_bytes);
        let mut group = Vec::with_capacity(count);
        while self.shared.queue.take(count.max(1), bytes, &mut group).await {
            self.commit(&mut group, sprag_clock::now()).await;
            self.checkpoint();
        }
        if self.local.settled != Some(0) {
            self.commit(&mut Vec::new(), sprag_clock::now()).await;
        }
        if let Err(error) = self.move_log("TRUNCATE") {
            tracing::warn!(%error, "WAL checkpoint failed; it will run at the next start");
        }
    }

    async fn commit(&mut self, group: &mut Vec<Queued>, now: Timestamp) {
        let started = real::instant();
        match self.attempt(group, now).await {
            Ok(synced) => {
                self.shared.stats.group(group.len(), real::instant() - started, synced);
                self.answer(std::mem::take(group));
            }
            Err(failure) if failure.is_fatal() => self.refuse_all(group, failure),
            Err(failure) if group.len() == 1 => {
                group[0].stop = Some(failure.into_stop());
                self.answer(std::mem::take(group));
            }
            Err(failure) => {
                tracing::warn!(
                    error = failure.text,
                    commands = group.len(),
                    "a group commit failed; retrying its commands individually"
                );
                for queued in group.drain(..) {
                    let mut single = vec![queued];
                    match self.attempt(&mut single, now).await {
                        Ok(_) => {}
                        Err(failure) if failure.is_fatal() => {
                            self.refuse_all(&mut single, failure);
                            continue;
                        }
                        Err(failure) => single[0].stop = Some(failure.into_stop()),
                    }
                    self.answer(single);
                }
            }
        }
    }

    /// Runs the group in one transaction. Answers how long its commit took.
    async fn attempt(&mut self, group: &mut [Queued], now: Timestamp) -> Result<Duration, SqlFailure> {
        if let Some(reason) = self.shared.closed() {
            group.iter_mut().for_each(|queued| queued.stop = Some(Stop::Closed(reason.to_owned())));
            return Ok(Duration::ZERO);
        }
        let result = self.try_group(group, now).await;
        if result.is_err() {
            if !self.connection.is_autocommit()
                && let Err(error) = self.connection.execute_batch("ROLLBACK")
            {
                tracing::error!(%error, "a rollback failed");
            }
            self.local.rolled_back();
        }
        result.map_err(|stop| match stop {
            Stop::Sql(failure) => failure,
            other => SqlFailure { code: ErrorCode::Unknown, text: other.to_string() },
        })
    }

    async fn try_group(&mut self, group: &mut [Queued], mut now: Timestamp) -> Result<Duration, Stop> {
        let topology = Arc::clone(&self.shared.topology.read());
        let is_busy = group.iter().map(|queued| queued.pins.len().max(1)).sum::<usize>() > BUSY_FROM;
        self.connection.prepare_cached("BEGIN IMMEDIATE")?.execute([])?;
        for queued in group.iter_mut() {
            let (connection, shared, local) = (&mut self.connection, &*self.shared, &mut self.local);
            let (topology, now) = (&*topology, &mut now);
            let applied = std::future::poll_fn(move |context| {
                let (changes, fresh, unmatched) = Default::default();
                let mut tx = Tx {
                    connection,
                    shared,
                    topology,
                    local,
                    now: *now,
                    is_busy,
                    changes,
                    fresh,
                    unmatched,
                    in_run: false,
                };
                queued.stop = match ready!(queued.command.poll(&mut tx, context)) {
                    Ok(()) => None,
                    Err(stop @ Stop::Sql(_)) => return Poll::Ready(Err(stop)),
                    Err(refused) => Some(refused),
                };
                // An interactive command moves the time forward by how long it has waited.
                *now = tx.now;
                if queued.stop.is_none() {
                    (queued.changes, queued.fresh, queued.unmatched) = (tx.changes, tx.fresh, tx.unmatched);
                }
                Poll::Ready(Ok(()))
            });
            applied.await?;
        }
        messages::sweep(&self.connection, &mut self.local, is_busy)?;
        self.local.save(&self.connection)?;
        let syncing = real::instant();
        self.connection.prepare_cached("COMMIT")?.execute([])?;
        self.shared.state.lock().update(self.local.state_writes.drain(..));
        Ok(real::instant() - syncing)
    }

    fn answer(&mut self, group: Vec<Queued>) {
        let (mut commands, mut released, mut declared) = (Vec::with_capacity(group.len()), 0, None);
        {
            let mut cache = self.shared.cache.lock();
            for (seq, message) in group.iter().filter(|queued| queued.stop.is_none()).flat_map(|queued| &queued.fresh) {
                cache.insert(*seq, message.clone());
            }
        }
        for unmatched in group.iter().filter(|queued| queued.stop.is_none()).flat_map(|queued| &queued.unmatched) {
            self.shared.unmatched.record(unmatched);
        }
        let _clock = self.runtime.enter();
        self.shared.with_index(|index| {
            let now = Instant::now();
            for queued in group {
                let changes = if queued.stop.is_none() { queued.changes } else { queued.undo };
                for change in changes {
                    if let Change::Declared { topology } = &change {
                        declared = Some(Arc::clone(topology));
                    }
                    index.apply(change, now);
                }
                let late = queued.late_pin.and_then(|pin| pin.lock().take());
                for pin in queued.pins.into_iter().chain(late) {
                    index.unpin(&pin, now);
                }
                released += usize::from(queued.holds_permit);
                commands.push((queued.command, queued.stop));
            }
        });
        // After the index knows the entities, and before anybody hears that they are declared.
        if let Some(topology) = declared {
            *self.shared.topology.write() = topology;
        }
        self.shared.queue.room.add_permits(released);
        // First, so that a health check after a purge sees the freed space.
        self.measure();
        commands.into_iter().for_each(|(command, stop)| command.answer(stop));
    }

    fn refuse_all(&mut self, group: &mut Vec<Queued>, failure: SqlFailure) {
        tracing::error!(error = failure.text, "writing failed; writes are disabled until the host restarts");
        self.shared.close(failure.text.clone());
        for queued in group.iter_mut() {
            queued.stop = Some(failure.clone().into_stop());
        }
        self.answer(std::mem::take(group));
    }

    /// How much of the file is in use, for `max_size`.
    fn measure(&mut self) {
        if self.shared.options.max_size.is_none() {
            return;
        }
        let read = |sql: &str| -> rusqlite::Result<u64> {
            self.connection
                .prepare_cached(sql)?
                .query_row([], |row| row.get::<_, i64>(0))
                .map(|n| u64::try_from(n).unwrap_or(0))
        };
        if let (Ok(pages), Ok(free)) = (read("PRAGMA page_count"), read("PRAGMA freelist_count")) {
            self.shared.set_used_pages(pages.saturating_sub(free));
        }
    }

    fn move_log(&self, mode: &str) -> rusqlite::Result<()> {
        self.connection.prepare_cached(&format!("PRAGMA wal_checkpoint({mode})"))?.query_row([], |_| Ok(()))
    }

    /// Moves the log into the file once it has grown, a bounded piece at a time, so that nobody waits for long.
    fn checkpoint(&mut self) {
        let pages = self.log_pages.load(Relaxed);
        let limit = self.shared.options.checkpoint_pages.max(64);
        if pages < self.checkpointed_at {
            self.checkpointed_at = 0;
        }
        self.shared.stats.log_pages(pages);
        if pages < limit || pages - self.checkpointed_at < limit / 4 || self.shared.closed().is_some() {
            return;
        }
        let started = real::instant();
        // Readers are short; if one has kept the log from starting over for long, wait for it (up to the busy timeout).
        let mode = if pages >= limit.saturating_mul(8) { "RESTART" } else { "PASSIVE" };
        let result = self.move_log(mode);
        self.checkpointed_at = pages;
        self.shared.stats.checkpoint(real::instant() - started);
        if let Err(error) = result {
            match Stop::from(error) {
                Stop::Sql(failure) if failure.is_fatal() => {
                    tracing::error!(
                        error = failure.text,
                        "WAL checkpoint failed; writes are disabled until the host restarts"
                    );
                    self.shared.close(failure.text);
                }
                other => tracing::warn!(error = %other, "WAL checkpoint failed; retrying"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Engine, EntitySpec, Options};
    use sprag_transport::{EntityMonitor as _, MessageReceiver as _, MessageSender as _};

    /// Commands that are queued until the result is dropped form one group.
    fn hold_writer(engine: &Engine) -> std::sync::mpsc::SyncSender<()> {
        let (go, wait) = std::sync::mpsc::sync_channel(0);
        let wait = Mutex::new(wait);
        let (hold, _) = Queued::new(0, move |_| {
            wait.lock().iter().for_each(drop);
            Ok(())
        });
        assert!(engine.shared.queue.push_now(hold));
        // This returns once the writer is inside the command, so nothing else can join that command's group.
        go.send(()).unwrap();
        go
    }

    /// A statement that fails takes its own command down and no other of its group; so does a refusal.
    #[tokio::test(flavor = "multi_thread")]
    async fn only_the_faulty_command_of_a_group_fails() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(Options::new(dir.path())).unwrap();
        engine.declare(vec![EntitySpec::queue("q")]).await.unwrap();
        let go = hold_writer(&engine);
        let mut answers = Vec::new();
        for n in 0..10 {
            let (queued, answer) = Queued::new(0, move |tx| match n {
                4 => tx.execute("INSERT INTO counter (name, value) VALUES (NULL, NULL)", []).map(|_| n),
                7 => Err(Stop::Full("refused".into())),
                _ => tx.execute("INSERT INTO counter (name, value) VALUES (?1, 1)", [format!("test-{n}")]).map(|_| n),
            });
            assert!(engine.shared.queue.push_now(queued));
            answers.push(answer);
        }
        drop(go);
        for (n, answer) in answers.into_iter().enumerate() {
            let answer = answer.await.unwrap();
            match n {
                4 => assert!(matches!(answer, Err(Stop::Unavailable(_))), "{answer:?}"),
                7 => assert!(matches!(answer, Err(Stop::Full(_))), "{answer:?}"),
                _ => assert_eq!(answer.unwrap(), n),
            }
        }
        let count = engine.shared.read(|connection| {
            Ok(connection
                .query_row("SELECT count(*) FROM counter WHERE name LIKE 'test-%'", [], |row| row.get::<_, i64>(0))?)
        });
        assert_eq!(count.unwrap(), 8);
        assert!(engine.stats().largest_group >= 1 && engine.shared.closed().is_none());
        engine.send(&"q".into(), vec![Default::default()]).await.unwrap();
    }

    /// Messages that end in a busy group leave their rows for a while: nobody sees them, also not an engine that opens a copy of the file as
    /// it is then.
    #[tokio::test(flavor = "multi_thread")]
    async fn rows_of_done_messages_are_none() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(Options::new(dir.path())).unwrap();
        engine.declare(vec![EntitySpec::queue("q")]).await.unwrap();
        let count = 3 * BUSY_FROM;
        engine.send(&"q".into(), vec![Default::default(); count + 1]).await.unwrap();
        let deliveries = engine.receive(&"q".into(), count, Duration::from_secs(10)).await.unwrap();
        assert_eq!(deliveries.len(), count);
        let go = hold_writer(&engine);
        let settling: Vec<_> = deliveries
            .iter()
            .map(|delivery| {
                let (queued, answer) = Queued::new(0, {
                    let seq = delivery.sequence.0;
                    move |tx| crate::messages::end(tx, seq, 100)
                });
                assert!(engine.shared.queue.push_now(queued));
                answer
            })
            .collect();
        drop(go);
        for answer in settling {
            answer.await.unwrap().unwrap();
        }
        let rows = |engine: &Engine, table: &str| {
            let sql = format!("SELECT count(*) FROM {table}");
            let count =
                engine.shared.read(|connection| Ok(connection.query_row(&sql, [], |row| row.get::<_, i64>(0))?));
            usize::try_from(count.unwrap()).unwrap()
        };
        assert_eq!((rows(&engine, "message"), rows(&engine, "settled")), (count + 1, count));

        let copy = tempfile::tempdir().unwrap();
        engine.backup(&copy.path().join(crate::FILE), Vec::new()).await.unwrap();
        let again = Engine::open(Options::new(copy.path())).unwrap();
        assert_eq!(again.describe(&"q".into()).await.unwrap().active, 1);
        let id = deliveries[0].message.message_id.clone().unwrap();
        // A host's message whose id was that of a done one is new.
        again
            .enqueue(&"q".into(), sprag_core::message::Message { message_id: Some(id), ..Default::default() })
            .await
            .unwrap();
        assert_eq!(again.describe(&"q".into()).await.unwrap().active, 2);
        // A quiet group sweeps.
        assert_eq!((rows(&again, "message"), rows(&again, "settled")), (2, 0));
    }

    /// A command that panics ends the writer; nobody waits for ever, and writing is refused.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_panic_in_the_writer_leaves_nobody_waiting() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(Options::new(dir.path())).unwrap();
        engine.declare(vec![EntitySpec::queue("q")]).await.unwrap();
        let result = engine.shared.write(0, |_| -> Result<(), Stop> { panic!("a test") }).await;
        assert!(matches!(result, Err(Stop::Closed(_))), "{result:?}");
        assert!(engine.send(&"q".into(), vec![Default::default()]).await.is_err());
    }
}
