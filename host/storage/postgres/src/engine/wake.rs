//! Hints that an entity has work, within this host and through `NOTIFY sprag, 'ID'`. The host also polls.
//! `NOTIFY sprag, 'call KEY'` wakes the callers of one call, and `'call *'` all of them.
//!
//! A transaction with `NOTIFY` holds a server-wide lock while it flushes, which would serialise all commits. Hints are
//! therefore sent afterwards, several at a time, on the connection that listens.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
use sprag_clock::Backoff;
use sprag_transport::{Callers, LocalSteps};
use tokio::{
    sync::{Notify, watch},
    task::JoinHandle,
    time::{sleep, timeout},
};

use crate::{driver::ReadColumn as _, fault::Fault, locks::hold_host_lock, login::Session, pool::Connections};

/// The shortest time between two notifications of one host.
const SPACING: Duration = Duration::from_millis(10);
/// How often an idle listener checks that its connection still works.
const HEARTBEAT: Duration = Duration::from_secs(10);

pub(super) struct Wake {
    hints: Arc<Hints>,
    listener: JoinHandle<()>,
    steps: LocalSteps,
}

/// A server process. Process ids are reused.
#[derive(Clone, Copy)]
pub(super) struct Backend {
    pub(super) pid: i32,
    pub(super) started_at: SystemTime,
    pub(super) server_started_at: SystemTime,
}

#[derive(Default)]
struct Hints {
    /// The process that serves the listening connection, if there is one.
    backend: Mutex<Option<Backend>>,
    waiters: Mutex<HashMap<i32, watch::Sender<()>>>,
    unsent: Mutex<BTreeSet<i32>>,
    callers: Callers,
    /// `None` without a connection. Nothing is collected then, because reconnecting wakes all callers.
    unsent_calls: Mutex<Option<BTreeSet<u64>>>,
    has_unsent: Notify,
}

impl Wake {
    pub(super) fn start(connections: Connections) -> Self {
        let hints = Arc::new(Hints::default());
        let steps = LocalSteps::new(hints.callers.clone());
        Self { listener: tokio::spawn(Arc::clone(&hints).run(connections)), hints, steps }
    }

    /// Changes with each later hint. Subscribe before looking for work.
    pub(super) fn subscribe(&self, id: i32) -> watch::Receiver<()> {
        self.hints.waiters.lock().entry(id).or_default().subscribe()
    }

    /// Wakes the waiters on all hosts.
    pub(super) fn notify(&self, ids: impl IntoIterator<Item = i32>) {
        ids.into_iter().for_each(|id| self.hints.notify(id));
    }

    pub(super) fn wake_locally(&self, ids: impl IntoIterator<Item = i32>) {
        ids.into_iter().for_each(|id| self.hints.wake(id));
    }

    pub(super) fn listener(&self) -> Option<Backend> {
        *self.hints.backend.lock()
    }

    pub(super) fn callers(&self) -> &Callers {
        &self.hints.callers
    }

    pub(super) fn local_steps(&self) -> &LocalSteps {
        &self.steps
    }

    pub(super) fn notify_callers(&self, key: u64) {
        self.hints.callers.wake(key);
        if let Some(unsent) = &mut *self.hints.unsent_calls.lock() {
            unsent.insert(key);
            self.hints.has_unsent.notify_one();
        }
    }

    pub(super) fn notify_after(&self, id: i32, delay: Duration) {
        if delay.is_zero() {
            return self.hints.notify(id);
        }
        let hints = Arc::clone(&self.hints);
        tokio::spawn(async move {
            sleep(delay).await;
            hints.notify(id);
        });
    }
}

impl Drop for Wake {
    fn drop(&mut self) {
        self.listener.abort();
    }
}

impl Hints {
    fn notify(&self, id: i32) {
        self.wake(id);
        self.unsent.lock().insert(id);
        self.has_unsent.notify_one();
    }

    fn wake(&self, id: i32) {
        if let Some(waiters) = self.waiters.lock().get(&id) {
            waiters.send_replace(());
        }
    }

    fn receive(&self, payload: &str) {
        match payload.strip_prefix("call ") {
            Some("*") => self.callers.wake_all(),
            Some(key) => key.parse().into_iter().for_each(|key| self.callers.wake(key)),
            None => payload.parse().into_iter().for_each(|id| self.wake(id)),
        }
    }

    async fn run(self: Arc<Self>, connections: Connections) {
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));
        loop {
            if let Err(error) = self.listen(&connections, &mut backoff).await {
                tracing::debug!(%error, "cannot listen for notifications; polling until reconnected");
            }
            *self.backend.lock() = None;
            *self.unsent_calls.lock() = None;
            sleep(backoff.next_delay()).await;
        }
    }

    async fn listen(
        &self,
        connections: &Connections,
        backoff: &mut Backoff,
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        // With the lock on two connections, the loss of one does not look like the death of the host.
        let lock = hold_host_lock(connections.host_number());
        let listening = connections.dedicated(&format!("SET synchronous_commit = off; LISTEN sprag; {lock}")).await;
        let Session { client, mut notifications } = listening?;
        let connection = connections.wrap(&client);
        let own = std::sync::OnceLock::new();
        let receive = async {
            while let Some(hint) = notifications.recv().await {
                if own.get() != Some(&hint.process_id()) {
                    self.receive(hint.payload());
                }
            }
            Ok(())
        };
        let send = async {
            let sql =
                "SELECT pid, backend_start, pg_postmaster_start_time() FROM pg_stat_get_activity(pg_backend_pid())";
            let row = connection.row(sql, &[]).await?.ok_or(Fault::NoAnswer)?;
            let pid: i32 = row.read(0)?;
            own.get_or_init(|| pid);
            // A role that the login has switched to may not see the start time.
            let started_at: Option<SystemTime> = row.read(1)?;
            let server_started_at = row.read(2)?;
            *self.backend.lock() = started_at.map(|started_at| Backend { pid, started_at, server_started_at });
            backoff.reset();
            // Without a connection, notifications were lost in both directions.
            *self.unsent_calls.lock() = Some(BTreeSet::new());
            self.callers.wake_all();
            connection.batch("NOTIFY sprag, 'call *'").await?;
            loop {
                // After a timeout the request is empty, and serves as a heartbeat.
                _ = timeout(HEARTBEAT, self.has_unsent.notified()).await;
                let ids = std::mem::take(&mut *self.unsent.lock());
                let calls = self.unsent_calls.lock().replace(BTreeSet::new()).unwrap_or_default();
                connection.batch(&notify_statements(&ids, &calls)).await?;
                sleep(SPACING).await;
            }
        };
        let result: Result<(), Fault> = tokio::select! {
            result = receive => result,
            result = send => result,
        };
        Ok(result?)
    }
}

/// The calls share one statement, because each commit of a backlog or a group repair can add one.
fn notify_statements(entities: &BTreeSet<i32>, calls: &BTreeSet<u64>) -> String {
    let mut statements = Vec::from_iter(entities.iter().map(|id| format!("NOTIFY sprag, '{id}'")));
    if !calls.is_empty() {
        let payloads = Vec::from_iter(calls.iter().map(|key| format!("call {key}"))).join(",");
        statements.push(format!("SELECT pg_notify('sprag', unnest('{{{payloads}}}'::text[]))"));
    }
    statements.join(";")
}
