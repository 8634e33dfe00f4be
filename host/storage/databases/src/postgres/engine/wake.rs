//! Hints that an entity has work, within this host and through `NOTIFY sprag, 'ID'`. Waiters also poll.
//!
//! A transaction with `NOTIFY` holds a server-wide lock while it flushes, which would serialise all commits. Hints are
//! therefore sent afterwards, several at a time, on the connection that listens.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use sprag_core::backoff::Backoff;
use tokio::{
    sync::{Notify, watch},
    task::JoinHandle,
    time::{sleep, timeout},
};

use crate::postgres::{connections::Connections, fault::Fault, login::Session};

/// The shortest time between two notifications of one host.
const SPACING: Duration = Duration::from_millis(10);
/// How often an idle listener checks that its connection still works.
const HEARTBEAT: Duration = Duration::from_secs(10);

pub(super) struct Wake {
    hints: Arc<Hints>,
    listener: JoinHandle<()>,
}

#[derive(Default)]
struct Hints {
    waiters: Mutex<HashMap<i32, watch::Sender<()>>>,
    unsent: Mutex<BTreeSet<i32>>,
    has_unsent: Notify,
}

impl Wake {
    pub(super) fn start(connections: Connections) -> Self {
        let hints = Arc::new(Hints::default());
        Self { listener: tokio::spawn(Arc::clone(&hints).run(connections)), hints }
    }

    /// Changes with each later hint. Subscribe before looking for work.
    pub(super) fn subscribe(&self, id: i32) -> watch::Receiver<()> {
        self.hints.waiters.lock().entry(id).or_default().subscribe()
    }

    /// Wakes the waiters on all hosts.
    pub(super) fn notify(&self, ids: impl IntoIterator<Item = i32>) {
        ids.into_iter().for_each(|id| self.hints.notify(id));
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

    async fn run(self: Arc<Self>, connections: Connections) {
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));
        loop {
            if let Err(error) = self.listen(&connections, &mut backoff).await {
                tracing::debug!(%error, "cannot listen for notifications; polling until reconnected");
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn listen(&self, connections: &Connections, backoff: &mut Backoff) -> Result<(), String> {
        let listening = connections.dedicated("SET synchronous_commit = off; LISTEN sprag").await;
        let Session { client, mut notifications } = listening.map_err(|error| error.to_string())?;
        let connection = connections.wrap(&client);
        let own = std::sync::OnceLock::new();
        let receive = async {
            while let Some(hint) = notifications.recv().await {
                if own.get() != Some(&hint.process_id())
                    && let Ok(id) = hint.payload().parse()
                {
                    self.wake(id);
                }
            }
            Ok(())
        };
        let send = async {
            let pid: i32 = connection.row("SELECT pg_backend_pid()", &[]).await?.ok_or(Fault::NoAnswer)?.try_get(0)?;
            own.get_or_init(|| pid);
            backoff.reset();
            loop {
                // After a timeout the request is empty, and serves as a heartbeat.
                _ = timeout(HEARTBEAT, self.has_unsent.notified()).await;
                let ids = std::mem::take(&mut *self.unsent.lock());
                connection.batch(&String::from_iter(ids.iter().map(|id| format!("NOTIFY sprag, '{id}';")))).await?;
                sleep(SPACING).await;
            }
        };
        let result: Result<(), Fault> = tokio::select! {
            result = receive => result,
            result = send => result,
        };
        result.map_err(|error| error.to_string())
    }
}
