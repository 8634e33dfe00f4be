//! Starts and stops the writer, the timer and the loader of the Bloom filter.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    thread::JoinHandle,
};

use parking_lot::Mutex;
use sprag_clock::VirtualClock;
use tokio::{
    runtime::{Builder, Handle},
    task::{AbortHandle, unconstrained},
};

use super::{group_commit::Writer, lock::FolderLock};
use crate::{shared::Shared, sql::transaction::Transactions, writer::Queued};

/// The inline writer's future. Its task polls it here, so that `stop` can finish it without the runtime.
type InlineWriter = Mutex<Option<Pin<Box<dyn Future<Output = ()> + Send>>>>;

pub(super) struct Tasks {
    shared: Arc<Shared>,
    transactions: Arc<Transactions>,
    timer: Option<AbortHandle>,
    inline_writer: Arc<InlineWriter>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    /// Released after the writer has ended.
    lock: Mutex<Option<FolderLock>>,
}

impl Tasks {
    pub(super) fn start(
        shared: &Arc<Shared>,
        transactions: Arc<Transactions>,
        writer: Writer,
        lock: FolderLock,
    ) -> io::Result<Self> {
        let (timer, inline_writer, threads) = Default::default();
        let lock = Mutex::new(Some(lock));
        let mut tasks = Self { shared: Arc::clone(shared), transactions, timer, inline_writer, threads, lock };
        let runtime = if shared.options.inline {
            let runtime = Handle::try_current().map_err(io::Error::other)?;
            *tasks.inline_writer.lock() = Some(Box::pin(unconstrained(writer.run(runtime.clone()))));
            let writer = Arc::clone(&tasks.inline_writer);
            runtime.spawn(poll_fn(move |context| poll_writer(&writer, context)));
            runtime
        } else {
            // The writer's own runtime times handlers' transactions, which must end even if the caller's is blocked.
            // If the caller has none, it also runs the timer, on a second thread because a busy writer never yields.
            let current = Handle::try_current();
            let mut builder = if current.is_ok() { Builder::new_current_thread() } else { Builder::new_multi_thread() };
            let clock = VirtualClock::current();
            let timer_clock = clock.clone();
            builder.on_thread_start(move || std::mem::forget(timer_clock.clone().map(VirtualClock::inject)));
            let own = builder.worker_threads(1).enable_time().build()?;
            let runtime = current.unwrap_or_else(|_| own.handle().clone());
            let callers_runtime = runtime.clone();
            tasks.spawn("sprag-writer", move |shared| {
                let _clock = clock.map(VirtualClock::inject);
                shared.stats.name_writer();
                own.block_on(writer.run(callers_runtime));
            })?;
            tasks
                .spawn("sprag-known", |shared| shared.known.run(|| flush_blocking(shared), || shared.open_reader()))?;
            runtime
        };
        if !shared.options.simulated {
            tasks.timer = Some(runtime.spawn(Arc::clone(shared).run_timer()).abort_handle());
        }
        Ok(tasks)
    }

    fn spawn(&self, name: &str, work: impl FnOnce(&Shared) + Send + 'static) -> io::Result<()> {
        let shared = Arc::clone(&self.shared);
        self.threads.lock().push(std::thread::Builder::new().name(name.to_owned()).spawn(move || work(&shared))?);
        Ok(())
    }

    pub(super) fn stop(&self) {
        self.timer.iter().for_each(AbortHandle::abort);
        self.shared.known.end();
        // Abandoned runs will not commit, and their reads would block the last checkpoint.
        self.transactions.roll_back_all();
        self.shared.queue.end();
        // Once the queue has ended, the writer waits for nothing.
        let _ready = poll_writer(&self.inline_writer, &mut Context::from_waker(Waker::noop()));
        for thread in self.threads.lock().drain(..) {
            if thread.join().is_err() {
                tracing::error!("a thread of the engine has panicked");
            }
        }
        self.shared.drop_readers();
        self.lock.lock().take();
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Takes the future out while it runs, so that it is dropped when it ends or panics.
fn poll_writer(slot: &InlineWriter, context: &mut Context<'_>) -> Poll<()> {
    let mut slot = slot.lock();
    let Some(mut writer) = slot.take() else { return Poll::Ready(()) };
    let poll = writer.as_mut().poll(context);
    *slot = poll.is_pending().then_some(writer);
    poll
}

/// Returns false if the writer has ended.
fn flush_blocking(shared: &Shared) -> bool {
    let (queued, reply) = Queued::new(0, |_| Ok(()));
    shared.queue.push_now(queued);
    matches!(reply.blocking_recv(), Ok(Ok(())))
}
