//! Continuous orders for hosts on the PostgreSQL engine. They are sent with SQL, so killing a host loses no send.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use sprag_testkit::databases::Database;
use sprag_tests::{flow, host::pass, orders::order};

/// With this many, a 50% canary practically always gets some sessions and leaves some.
pub(super) const SESSIONS: usize = 24;
/// How many rounds the sender may be ahead of the hosts.
const WINDOW: usize = 3;

#[derive(Default)]
struct Progress {
    rounds: AtomicUsize,
    stop: AtomicBool,
}

/// Each round has one order for each of the sessions `s0`, `s1` and so on. Its number is the order's position.
pub(super) struct Load {
    progress: Arc<Progress>,
    sender: Option<JoinHandle<()>>,
}

impl Load {
    pub(super) fn start(database: &Database) -> Self {
        let runtime = flow::runtime();
        let client = runtime.block_on(database.client());
        let progress = Arc::new(Progress::default());
        let shared = Arc::clone(&progress);
        let sender = thread::spawn(move || {
            while !shared.stop.load(SeqCst) {
                let received = flow::number(&runtime, &client, "SELECT count(*) FROM sprag_event") as usize;
                if shared.rounds.load(SeqCst) < received / SESSIONS + WINDOW {
                    let position = shared.rounds.fetch_add(1, SeqCst) + 1;
                    let body = &order("", position)["body"];
                    let sql = format!(
                        "SELECT sprag_send('orders', '{body}', type => 'Order', session => 's' || n, \
                         id => 's' || n || '-{position}') FROM generate_series(0, {SESSIONS} - 1) n"
                    );
                    flow::execute(&runtime, &client, &sql);
                }
                pass(Duration::from_millis(400));
            }
        });
        Self { progress, sender: Some(sender) }
    }

    /// A round that is sent after this call.
    pub(super) fn next_round(&self) -> usize {
        self.progress.rounds.load(SeqCst) + 1
    }

    /// Returns the number of rounds that were sent.
    pub(super) fn stop(mut self) -> usize {
        self.progress.stop.store(true, SeqCst);
        self.sender.take().unwrap().join().unwrap();
        self.progress.rounds.load(SeqCst)
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.progress.stop.store(true, SeqCst);
    }
}
