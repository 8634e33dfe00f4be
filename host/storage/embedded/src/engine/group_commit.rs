//! The single writer. It commits the commands that are waiting in one transaction, with at most one `fsync`.
//!
//! The index changes after the commit, and then the callers get their results. If SQLite fails in a group, the group
//! is rolled back and its commands run one by one, so that only the faulty one fails. After a full disk or a failed
//! `fsync` the file's contents are unknown, so writes stay disabled until the engine is opened again (case A60).

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    task::{Poll, ready},
};

use rusqlite::{Connection, ErrorCode};
use sprag_clock::real;
use sprag_core::time::Timestamp;
use tokio::runtime::Handle;

use crate::{
    error::{SqlFailure, Stop},
    failures,
    index::Change,
    messages,
    shared::Shared,
    writer::{Effects, Local, Queued, Tx},
};

/// A group of more commands or settlements than this leaves work that can wait to later groups.
const BUSY_FROM: usize = 16;

pub(super) struct Writer {
    connection: Connection,
    shared: Arc<Shared>,
    local: Local,
    /// Pages in the write-ahead log after the last commit.
    log_pages: Arc<AtomicU32>,
    /// Pages in the log at the last checkpoint.
    checkpointed_at: u32,
    /// The connection is set not to sync its commits.
    is_provisional: bool,
    /// It cannot change in WAL mode.
    page_size: i64,
}

/// The writer is also dropped when a command panics. No caller may then wait forever.
impl Drop for Writer {
    fn drop(&mut self) {
        self.shared.close("the writer has stopped".into());
        self.shared.queue.abort();
    }
}

impl Writer {
    pub(super) fn new(mut connection: Connection, shared: Arc<Shared>) -> rusqlite::Result<Self> {
        let log_pages = Arc::new(AtomicU32::new(0));
        let pages = Arc::clone(&log_pages);
        connection.wal_hook(Some(move |_: &mut rusqlite::hooks::Wal, count: std::ffi::c_int| {
            pages.store(u32::try_from(count).unwrap_or(0), Relaxed);
            Ok(())
        }))?;
        let local = Local::load(&connection)?;
        let page_size = connection.pragma_query_value(None, "page_size", |row| row.get(0))?;
        let writer =
            Self { local, connection, shared, log_pages, checkpointed_at: 0, is_provisional: false, page_size };
        writer.shared.used_bytes.store(writer.measure()?, Relaxed);
        Ok(writer)
    }

    /// Runs until the queue has ended and is drained. Locks follow the clock of `runtime`.
    pub(super) async fn run(mut self, runtime: Handle) {
        let (count, bytes) = (self.shared.options.group_count, self.shared.options.group_bytes);
        loop {
            let group = self.shared.queue.take(count, bytes).await;
            let is_last = group.is_empty();
            // The last, empty group deletes the rows that busy groups have left.
            if !is_last || self.local.settled != Some(0) {
                self.commit(group, &runtime).await;
            }
            if is_last {
                break;
            }
            self.checkpoint_if_due();
            for work in self.local.between_groups.drain(..) {
                (work.0)(&self.connection);
                // The work manages the log itself. The next commit reports its size again.
                self.log_pages.store(0, Relaxed);
            }
        }
        if let Err(error) = self.checkpoint("TRUNCATE") {
            tracing::warn!(%error, "WAL checkpoint failed; it will run at the next start");
        }
    }

    async fn commit(&mut self, mut group: Vec<Queued>, runtime: &Handle) {
        match self.attempt(&mut group, sprag_clock::now()).await {
            Err(failure) if group.len() > 1 && !failure.is_fatal() => {
                let (error, commands) = (failure.text, group.len());
                tracing::warn!(error, commands, "a group commit failed; retrying its commands individually");
                for queued in group {
                    let mut single = vec![queued];
                    let result = self.attempt(&mut single, sprag_clock::now()).await;
                    self.finish(single, result, runtime);
                }
            }
            result => self.finish(group, result, runtime),
        }
    }

    /// Runs the group in one transaction, and rolls that back if SQLite fails.
    async fn attempt(&mut self, group: &mut [Queued], now: Timestamp) -> Result<(), SqlFailure> {
        if let Some(reason) = self.shared.closed() {
            group.iter_mut().for_each(|queued| queued.outcome = Err(Stop::Closed(reason.to_owned())));
            return Ok(());
        }
        let Err(stop) = self.transact(group, now).await else { return Ok(()) };
        if !self.connection.is_autocommit()
            && let Err(error) = self.connection.execute_batch("ROLLBACK")
        {
            tracing::error!(%error, "a rollback failed");
        }
        self.local.rolled_back();
        Err(match stop {
            Stop::Sql(failure) => failure,
            other => SqlFailure { code: ErrorCode::Unknown, text: other.to_string() },
        })
    }

    async fn transact(&mut self, group: &mut [Queued], mut now: Timestamp) -> Result<(), Stop> {
        let (started, topology) = (real::instant(), self.shared.topology());
        let is_busy = group.iter().map(|queued| queued.pins.len().max(1)).sum::<usize>() > BUSY_FROM;
        self.choose_durability(group)?;
        self.connection.prepare_cached("BEGIN IMMEDIATE")?.execute([])?;
        for queued in group.iter_mut() {
            let (connection, shared, local) = (&mut self.connection, &**self.shared, &mut self.local);
            let (command, topology, now) = (&mut queued.command, &*topology, &mut now);
            let outcome = poll_fn(move |context| {
                let effects = Effects::default();
                let mut tx = Tx { connection, shared, topology, local, now: *now, is_busy, in_run: false, effects };
                let result = ready!(command.poll(&mut tx, context));
                // An interactive command moves the time forward by how long it has waited.
                *now = tx.now;
                Poll::Ready(result.map(|()| tx.effects))
            });
            queued.outcome = match outcome.await {
                Err(stop @ Stop::Sql(_)) => return Err(stop),
                outcome => outcome,
            };
        }
        messages::sweep(&self.connection, &mut self.local, is_busy)?;
        failures::fold::fold(&self.connection)?;
        self.local.save(&self.connection)?;
        // Afterwards, it would need read transactions of its own.
        let used_bytes = self.measure()?;
        let syncing = real::instant();
        self.shared.wal.commit(&self.connection, self.is_provisional)?;
        self.local.serials.clear();
        self.shared.used_bytes.store(used_bytes, Relaxed);
        let ended = real::instant();
        self.shared.state.lock().update(self.local.state_writes.drain(..));
        self.shared.stats.group(group.len(), ended - started, (!self.is_provisional).then(|| ended - syncing));
        Ok(())
    }

    /// A group of provisional commands is not synced, unless a power failure could then make a counter go back.
    fn choose_durability(&mut self, group: &[Queued]) -> rusqlite::Result<()> {
        let is_provisional = self.shared.options.is_durable()
            && !group.is_empty()
            && group.iter().all(|queued| queued.is_provisional)
            && self.local.has_reserved(group.len());
        if is_provisional != self.is_provisional {
            // Unlike OFF, NORMAL still syncs around checkpoints, so a power failure cannot corrupt the file.
            self.connection.pragma_update(None, "synchronous", if is_provisional { "NORMAL" } else { "FULL" })?;
            self.is_provisional = is_provisional;
        }
        Ok(())
    }

    /// Applies the group's effects to memory, and then replies to its callers.
    fn finish(&self, mut group: Vec<Queued>, result: Result<(), SqlFailure>, runtime: &Handle) {
        let shared = &self.shared;
        if let Err(failure) = result {
            if failure.is_fatal() {
                tracing::error!(error = failure.text, "writing failed; writes are disabled until the host restarts");
                shared.close(failure.text.clone());
            }
            group.iter_mut().for_each(|queued| queued.outcome = Err(failure.clone().into_stop()));
        }
        let mut cache = shared.cache.lock();
        for effects in group.iter_mut().flat_map(|queued| &mut queued.outcome) {
            effects.fresh.drain(..).for_each(|(seq, message)| cache.insert(seq, message));
        }
        drop(cache);
        for effects in group.iter().flat_map(|queued| &queued.outcome) {
            effects.unmatched.iter().for_each(|unmatched| shared.unmatched.record(unmatched));
        }
        let (_clock, mut declared) = (runtime.enter(), None);
        shared.with_index(|index| {
            for queued in &mut group {
                for change in queued.outcome.as_mut().map_or(&mut queued.undo, |it| &mut it.changes).drain(..) {
                    if let Change::Declared { topology } = &change {
                        declared = Some(Arc::clone(topology));
                    }
                    index.apply(change);
                }
                let late = queued.late_pin.as_ref().and_then(|pin| pin.lock().take());
                queued.pins.iter().chain(&late).for_each(|pin| index.unpin(pin));
            }
        });
        // After the index knows the entities, and before their caller continues.
        if let Some(topology) = declared {
            *shared.topology.write() = topology;
        }
        shared.queue.room.add_permits(group.iter().filter(|queued| queued.holds_permit).count());
        group.into_iter().for_each(|queued| queued.command.reply(queued.outcome.map(drop)));
    }

    /// How many bytes of the file are in use. Zero if its size is not limited.
    fn measure(&self) -> rusqlite::Result<u64> {
        if self.shared.options.max_size.is_none() {
            return Ok(0);
        }
        let read = |sql| self.connection.prepare_cached(sql)?.query_row([], |row| row.get::<_, i64>(0));
        let used = (read("PRAGMA page_count")? - read("PRAGMA freelist_count")?) * self.page_size;
        Ok(u64::try_from(used).unwrap_or(0))
    }

    fn checkpoint(&self, mode: &str) -> rusqlite::Result<()> {
        self.connection.prepare_cached(&format!("PRAGMA wal_checkpoint({mode})"))?.query_row([], |_| Ok(()))
    }

    /// Checkpoints a bounded piece of the log at a time, so that no caller waits for long.
    fn checkpoint_if_due(&mut self) {
        let (pages, limit) = (self.log_pages.load(Relaxed), self.shared.options.checkpoint_pages.max(64));
        if pages < self.checkpointed_at {
            self.checkpointed_at = 0;
        }
        if pages < limit || pages - self.checkpointed_at < limit / 4 || self.shared.closed().is_some() {
            return;
        }
        let started = real::instant();
        // If a reader has long kept the log from restarting, wait for it, up to the busy timeout.
        let result = self.checkpoint(if pages >= limit.saturating_mul(8) { "RESTART" } else { "PASSIVE" });
        self.checkpointed_at = pages;
        self.shared.stats.checkpoint(real::instant() - started);
        match result.map_err(Stop::from) {
            Ok(()) => {}
            Err(Stop::Sql(failure)) if failure.is_fatal() => {
                let error = failure.text;
                tracing::error!(error, "WAL checkpoint failed; writes are disabled until the host restarts");
                self.shared.close(error);
            }
            Err(error) => tracing::warn!(%error, "WAL checkpoint failed; retrying"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use parking_lot::Mutex;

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
        engine.shared.queue.push_now(hold);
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
            engine.shared.queue.push_now(queued);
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
                    move |tx| messages::end(tx, seq, 100)
                });
                engine.shared.queue.push_now(queued);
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
