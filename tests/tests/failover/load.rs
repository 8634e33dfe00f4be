//! Publishes numbered messages with pika, and checks their effects in the database and on RabbitMQ.
//!
//! Message N belongs to session `N % SESSIONS`. Its handler (`guests/test/counter`) publishes one message to a queue of
//! the engine and one to an exchange.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{Read as _, Write as _},
    process::{Child, ChildStdin, ChildStdout, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use serde_json::json;
use sprag_tests::{host::pass, random::Random};

use super::cluster::Cluster;

const SESSIONS: usize = 12;
/// RabbitMQ queues and their endpoints. Sessions alternate between them.
const QUEUES: [&str; 2] = ["quorum", "classic"];
/// How far the publisher may be ahead of the handlers. Each wait on a busy machine has to work through this many.
const WINDOW: usize = 36;

#[derive(Default)]
struct Progress {
    confirmed: AtomicUsize,
    applied: AtomicUsize,
    stop: AtomicBool,
}

pub(super) struct Load {
    progress: Arc<Progress>,
    python: Child,
    publisher: Option<JoinHandle<()>>,
}

impl Load {
    pub(super) fn start(cluster: &Cluster, seed: u64) -> Self {
        let mut command = cluster.rabbitmq.python();
        command.args(["-c", include_str!("publish.py")]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut python = command.spawn().expect("start Python");
        let (input, output) = python.stdin.take().zip(python.stdout.take()).expect("both are piped");
        let progress = Arc::new(Progress::default());
        let shared = Arc::clone(&progress);
        let publisher = thread::spawn(move || Publisher { input, output, seed }.run(&shared));
        Self { progress, python, publisher: Some(publisher) }
    }

    /// Waits until more messages are applied, so that the next fault hits a working system. Returns their total.
    pub(super) fn wait_for_progress(&self, cluster: &Cluster) -> usize {
        let total = || self.applied(cluster).values().sum::<usize>();
        let target = total() + 1;
        cluster.wait("any message is applied", || target.saturating_sub(total()));
        self.progress.applied.load(SeqCst)
    }

    /// Waits until every session has applied a message that is published after this call.
    pub(super) fn catch_up(&self, cluster: &Cluster) {
        self.wait_for_position(cluster, self.progress.confirmed.load(SeqCst) / SESSIONS + 2);
    }

    pub(super) fn finish_and_verify(mut self, cluster: &Cluster) {
        self.progress.stop.store(true, SeqCst);
        self.publisher.take().expect("the publisher is running").join().expect("the publisher succeeds");
        let total = self.progress.confirmed.load(SeqCst);
        self.wait_for_position(cluster, total / SESSIONS);
        let unfinished = || cluster.count("(SELECT FROM sprag_message UNION ALL SELECT FROM sprag_outbox) unfinished");
        cluster.wait("queues and outbox are empty", unfinished);

        let expected: BTreeMap<_, _> = (0..SESSIONS).map(|index| (format!("s{index}"), total / SESSIONS)).collect();
        assert_eq!(counters(cluster, &QUEUES), expected);
        assert_eq!(counters(cluster, &["downstream"]), expected, "messages published within the engine");
        assert_eq!(read_output(cluster), expected, "messages published to RabbitMQ");
        assert_eq!(cluster.count("sprag_event WHERE endpoint <> 'probe' AND outcome = 'completed'"), 2 * total);
        eprintln!("{total} messages were applied once and in order");
    }

    fn wait_for_position(&self, cluster: &Cluster, position: usize) {
        let reached = || self.applied(cluster).into_values().map(|applied| applied.min(position)).sum::<usize>();
        cluster.wait("all sessions catch up", || SESSIONS * position - reached());
    }

    /// Reads the counters and moves the publisher's window.
    fn applied(&self, cluster: &Cluster) -> BTreeMap<String, usize> {
        let applied = counters(cluster, &QUEUES);
        self.progress.applied.store(applied.values().sum(), SeqCst);
        applied
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.progress.stop.store(true, SeqCst);
        self.python.kill().and_then(|()| self.python.wait()).expect("end Python");
    }
}

/// Applied messages by session. Fails if one was applied at the wrong position.
fn counters(cluster: &Cluster, endpoints: &[&str]) -> BTreeMap<String, usize> {
    let rows = cluster.query(&format!(
        "SELECT convert_from(key || ' ' || value, 'UTF8') FROM sprag_state WHERE endpoint IN ('{}')",
        endpoints.join("', '")
    ));
    let parse = |row: &String| match row.split(' ').collect::<Vec<_>>()[..] {
        [session, applied, "0"] => (session.to_owned(), applied.parse().expect("a count")),
        _ => {
            panic!("messages were lost, repeated or reordered at {endpoints:?} (session, applied, misplaced): {rows:?}")
        }
    };
    rows.iter().map(parse).collect()
}

/// Distinct published messages by session. Delivery is at least once, so order is checked as a consumer with an inbox
/// would see it.
fn read_output(cluster: &Cluster) -> BTreeMap<String, usize> {
    let output = cluster.rabbitmq.pika(
        "
        count = channel.queue_declare('out', passive=True).method.message_count
        for _, (_, properties, body) in zip(range(count), channel.consume('out', auto_ack=True)):
            print(json.dumps([properties.message_id, properties.headers['session-id'], int(body)]))
        ",
    );
    let (mut inbox, mut positions) = (BTreeSet::new(), BTreeMap::<String, usize>::new());
    for line in output.lines() {
        let (id, session, position): (String, String, usize) = serde_json::from_str(line).expect(line);
        if inbox.insert(id) {
            let last = positions.insert(session, position).unwrap_or(0);
            assert_eq!(position, last + 1, "published out of order, or twice with different ids: {line}");
        }
    }
    eprintln!("{} published messages were repeated with the same id", output.lines().count() - inbox.len());
    positions
}

struct Publisher {
    input: ChildStdin,
    output: ChildStdout,
    seed: u64,
}

impl Publisher {
    fn run(mut self, progress: &Progress) {
        let mut random = Random::new(self.seed);
        let mut next = 0;
        while !progress.stop.load(SeqCst) {
            if next < progress.applied.load(SeqCst) + WINDOW {
                self.publish(next);
                if random.one_in(10) {
                    self.publish(next.saturating_sub(random.below(50) as usize));
                }
                next += 1;
                progress.confirmed.store(next, SeqCst);
            }
            pass(Duration::from_millis(random.below(50)));
        }
        // Every session ends with a new message. Once that is applied, no duplicate is still on its way.
        let end = next.next_multiple_of(SESSIONS) + SESSIONS;
        (next..end).for_each(|number| self.publish(number));
        progress.confirmed.store(end, SeqCst);
    }

    /// Returns when RabbitMQ has confirmed the message. The same number gives the same message.
    fn publish(&mut self, number: usize) {
        let mut random = Random::new(self.seed ^ number as u64);
        let (session, position) = (number % SESSIONS, number / SESSIONS + 1);
        let (wait, failures) = (random.below(40), u8::from(random.one_in(40)));
        let body = format!("{position} publish=downstream publish=out wait={wait} fail={failures}");
        let line = json!([QUEUES[session % QUEUES.len()], format!("s{session}"), format!("m{number}"), body]);
        self.input.write_all(format!("{line}\n").as_bytes()).expect("Python is running");
        self.output.read_exact(&mut [0]).expect("Python reports the confirmation");
    }
}
