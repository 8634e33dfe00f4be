//! Two cells of two hosts each read one topic under seeded faults, on real connectors and embedded engines.
//!
//! Hosts crash, stop and lose Kafka. Commits fail before or after they take effect, or take effect late. The topic gets
//! more partitions, is truncated or is created again, an operator seeks, and the second cell may list a partition of the
//! first. In the end, the queues must hold exactly the records that follow from the log and the seeks, in order. Each
//! record must have one id of its own. `SPRAG_SEEDS=0..500` runs other seeds.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use sprag_api::offsets::{OffsetChange, Seek};
use sprag_connector::{Connector, ConnectorOptions, ConnectorStatus};
use sprag_core::{
    ids::SequenceNumber,
    message::{Body, Message},
    time::Timestamp,
};
use sprag_embedded::{Engine, Options};
use sprag_entities::EntitySpec;
use sprag_transport::{EntityMonitor as _, MessageBrowser as _, Part, Watermark};
use tempfile::TempDir;
use tokio::{
    sync::oneshot,
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{
    fake_kafka::{Entry, FakeClient, FakeLog, below, delay},
    faulty_feed::Faulty,
    options,
};
use crate::{Backlog, Monitor, SourceOptions, TopicSource, run_connector};

pub(super) const QUEUE: &str = "billing.inbound";
const EMPTY_QUEUE: &str = "empty";
pub(super) const PATIENCE: Duration = Duration::from_secs(120);

pub(super) struct Host {
    pub(super) monitors: Vec<Arc<Monitor>>,
    pub(super) is_held: Arc<AtomicBool>,
    pub(super) cut_until: Arc<Mutex<Instant>>,
    tasks: JoinSet<()>,
    stop: oneshot::Sender<()>,
}

pub(super) type Topics = Vec<(SourceOptions, Arc<Mutex<FakeLog>>)>;

pub(super) struct Cell {
    pub(super) topics: Topics,
    pub(super) engine: Faulty<Engine>,
    /// Where new hosts look for unfinished records. By default it is empty, so stored records count as finished.
    pub(super) backlog: &'static str,
    pub(super) hosts: Vec<Host>,
    _directory: TempDir,
}

impl Cell {
    pub(super) async fn start(
        partitions: &'static str,
        log: &Arc<Mutex<FakeLog>>,
        has_faults: &Arc<AtomicBool>,
    ) -> Self {
        Self::with_topics(vec![(options(Some(partitions)), Arc::clone(log))], has_faults).await
    }

    pub(super) async fn with_topics(topics: Topics, has_faults: &Arc<AtomicBool>) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let inner = Engine::open(Options { inline: true, ..Options::new(directory.path()) }).unwrap();
        let queue = EntitySpec { lock_duration: Duration::from_secs(3), ..EntitySpec::queue(QUEUE).with_sessions() };
        inner.declare(vec![queue, EntitySpec::queue(EMPTY_QUEUE)]).await.unwrap();
        let engine = Faulty { inner, has_faults: Arc::clone(has_faults) };
        let mut cell = Self { topics, engine, backlog: EMPTY_QUEUE, hosts: Vec::new(), _directory: directory };
        cell.start_host();
        cell.start_host();
        cell
    }

    pub(super) fn start_host(&mut self) {
        let cut_until = Arc::new(Mutex::new(Instant::now()));
        let mut monitors = Vec::new();
        for (options, log) in self.topics.clone() {
            let client = FakeClient { log, cut_until: Arc::clone(&cut_until) };
            monitors.push(Monitor::new(options, Arc::new(client), Arc::new(self.engine.inner.clone())));
        }
        let connector = Connector::new(
            TopicSource::new(monitors.clone()),
            ConnectorOptions {
                target: QUEUE.into(),
                max_backlog: 10,
                needs_more: Box::new(|| false),
                has_workflows: Box::new(|| true),
            },
            ConnectorStatus::new("connector billing", "Kafka"),
        );
        let (stop, stopped) = oneshot::channel();
        let stopped = stopped.map(drop).shared();
        let mut tasks = JoinSet::new();
        let is_held = Arc::new(AtomicBool::new(false));
        for monitor in &monitors {
            let engine = Arc::new(self.engine.inner.clone());
            let backlog = Backlog { queue: self.backlog.into(), transport: engine.clone(), store: engine };
            let is_held = Arc::clone(&is_held);
            let attached = monitor.attach(backlog, move |reason| is_held.store(reason.is_some(), Relaxed));
            attached.now_or_never().expect("an inline engine reads at once").expect("the engine is open");
            tasks.spawn(Arc::clone(monitor).run(Box::pin(stopped.clone())));
        }
        tasks.spawn(run_connector(connector, Arc::new(self.engine.clone()), Box::pin(stopped)));
        self.hosts.push(Host { monitors, is_held, cut_until, tasks, stop });
    }

    pub(super) async fn stop(&mut self) {
        for Host { tasks, stop, .. } in self.hosts.drain(..) {
            drop(stop);
            tasks.join_all().await;
        }
    }

    pub(super) async fn disturb(&mut self) {
        let index = below(2) as usize;
        match below(3) {
            0 => *self.hosts[index].cut_until.lock() = Instant::now() + Duration::from_secs(below(10)),
            1 => {
                self.hosts.remove(index).tasks.abort_all();
                self.start_host();
            }
            _ => {
                let Host { tasks, stop, .. } = self.hosts.remove(index);
                drop(stop);
                tasks.join_all().await;
                self.start_host();
            }
        }
    }

    pub(super) async fn stored(&self) -> Vec<Arc<Message>> {
        let peeked = self.engine.inner.peek(&QUEUE.into(), Part::Active, None, SequenceNumber(0), 10_000).await;
        peeked.unwrap().into_iter().map(|it| it.message.into()).collect()
    }

    pub(super) async fn has_read_past(&self, time: Timestamp) -> bool {
        let pending = self.engine.inner.pending_input(&QUEUE.into(), &"0".into(), time).await;
        let watermark = pending.expect("the queue exists").map(|pending| pending.watermark);
        matches!(watermark, Some(Watermark::At(at)) if at > time)
    }

    pub(super) fn problems(&self) -> Vec<String> {
        self.hosts[0].monitors[0].report().problems.into_iter().map(|problem| problem.kind).collect()
    }
}

struct World {
    seed: u64,
    log: Arc<Mutex<FakeLog>>,
    has_faults: Arc<AtomicBool>,
    cells: Vec<Cell>,
    /// The seeks in the current topic.
    seeks: Vec<OffsetChange>,
    /// The values that were read before the topic was deleted or truncated, by session.
    earlier: BTreeMap<String, Vec<String>>,
}

impl World {
    fn set_faults(&self, has_faults: bool) {
        self.has_faults.store(has_faults, Relaxed);
        self.log.lock().has_faults = has_faults;
    }

    fn produce(&self, count: u64) {
        let mut log = self.log.lock();
        for _ in 0..count {
            let partition = below(log.partitions.len() as u64) as usize;
            let epoch = log.epoch;
            let value = format!("{}/{partition}/{}/{epoch}", log.incarnation, log.partitions[partition].len());
            log.partitions[partition].push(Entry { value: (below(5) > 0).then_some(value), epoch });
        }
    }

    /// Moves a partition that only one cell lists, backwards or forwards. A seek that fails has no effect.
    async fn seek_at_random(&mut self) {
        let (cell, partition) = [(0, 0), (1, 2), (1, 3)][below(3) as usize];
        let end = self.log.lock().partitions[partition].len() as u64;
        let partitions = Some(partition.to_string());
        let request = Seek { to: below(end + 1).to_string(), partitions, ..Seek::default() };
        match self.cells[cell].hosts[0].monitors[0].seek(&request).await {
            Ok(changes) => self.seeks.extend(changes),
            Err(error) => assert!(error.to_string().contains("cut off"), "seed {}: {error}", self.seed),
        }
    }

    /// Each partition's values from its beginning to its end, with a jump at every seek.
    fn expected(&self) -> BTreeMap<String, Vec<String>> {
        let mut expected = self.earlier.clone();
        for (partition, entries) in (0..).zip(&self.log.lock().partitions) {
            let values = expected.entry(partition.to_string()).or_default();
            let mut next = 0;
            for seek in self.seeks.iter().filter(|seek| seek.partition == partition) {
                let read = &entries[next..seek.from.unwrap_or(0) as usize];
                values.extend(read.iter().filter_map(|entry| entry.value.clone()));
                next = seek.to as usize;
            }
            values.extend(entries[next..].iter().filter_map(|entry| entry.value.clone()));
        }
        expected.retain(|_, values| !values.is_empty());
        expected
    }

    async fn run_with_faults(&mut self) {
        self.set_faults(true);
        for _ in 0..20 {
            self.produce(below(8));
            match below(12) {
                0 if self.log.lock().partitions.len() < 6 => self.log.lock().partitions.push(Vec::new()),
                1..5 => self.cells[below(2) as usize].disturb().await,
                5..7 => self.seek_at_random().await,
                7 => self.log.lock().epoch += 1,
                _ => {}
            }
            delay(1_500).await;
        }
        self.set_faults(false);
    }

    async fn until(&self, what: &str, condition: impl Fn() -> bool) {
        let deadline = Instant::now() + PATIENCE;
        while !condition() {
            let problems = Vec::from_iter(self.cells.iter().map(Cell::problems));
            assert!(Instant::now() < deadline, "seed {}: not in time: {what}; problems: {problems:?}", self.seed);
            sleep(Duration::from_millis(250)).await;
        }
    }

    /// The group has only offsets that are stored, so the queues are complete once it shows no lag.
    async fn check_ledger(&self) {
        let has_no_lag = || {
            let log = self.log.lock();
            let committed = log.committed.values().map(|it| it.offset as usize);
            committed.eq(log.partitions.iter().map(Vec::len))
        };
        // A commit from before the last seek may still be on its way.
        sleep(Duration::from_secs(15)).await;
        self.until("the group has no lag", has_no_lag).await;
        let mut stored: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for cell in &self.cells {
            let mut by_id = BTreeMap::new();
            let mut by_value = BTreeMap::new();
            for message in cell.stored().await {
                let Body::Data(value) = &message.body else { panic!("a record's value is data") };
                let session = message.session_id.as_ref().unwrap().to_string();
                stored.entry(session).or_default().push(String::from_utf8(value.to_vec()).unwrap());
                let first = by_id.entry(message.message_id.clone()).or_insert(value.clone());
                assert_eq!(first, value, "seed {}: two records have one id", self.seed);
                let first = by_value.entry(value.clone()).or_insert(message.message_id.clone());
                assert_eq!(*first, message.message_id, "seed {}: a record has two ids", self.seed);
            }
        }
        // In a new topic, a partition that both cells list can go to the other one.
        stored.values_mut().for_each(|values| values.sort_by_key(|value| value.starts_with("1/")));
        assert_eq!(stored, self.expected(), "seed {}", self.seed);
    }

    /// Both hosts of a cell report a misplaced key, whichever has read it and whatever has happened to that host since.
    async fn check_placement(&self) {
        let is_misplaced = self.log.lock().misplaces_a_key && self.expected().contains_key("0");
        let reports =
            |host: &Host| host.monitors[0].report().problems.iter().any(|problem| problem.kind == "wrong-cell");
        let reported = || self.cells.iter().flat_map(|cell| &cell.hosts).map(reports);
        self.until("only the first cell reports the key", || reported().eq([is_misplaced, is_misplaced, false, false]))
            .await;
    }

    /// A new leader lacks the end of partition 0, which is fully read, and soon has other records at those offsets.
    async fn truncate_partition(&mut self) {
        let monitor = Arc::clone(&self.cells[0].hosts[0].monitors[0]);
        let seek_to = |to: String| Seek { to, partitions: Some("0".into()), ..Seek::default() };
        if below(2) == 0 {
            monitor.seek(&seek_to("latest".into())).await.unwrap();
            // In virtual time, the reader starts again at a cursor that has read no record.
            sleep(Duration::from_secs(5)).await;
        }
        self.earlier = self.expected();
        let ends = Vec::from_iter(self.log.lock().partitions.iter().map(|entries| entries.len() as i64));
        if ends[0] == 0 {
            return;
        }
        let kept = below(ends[0] as u64);
        self.log.lock().partitions[0].truncate(kept as usize);
        self.log.lock().epoch += 1;
        self.produce(below(200));
        self.until("the cell stops", || self.cells[0].problems().contains(&"truncated".to_owned())).await;
        let resumed = below(kept + 1) as i64;
        monitor.seek(&seek_to(resumed.to_string())).await.unwrap();
        self.seeks = (0..).zip(ends).map(|(partition, to)| OffsetChange { partition, from: None, to }).collect();
        self.seeks[0].to = resumed;
    }

    /// The new topic soon has records at the old offsets.
    async fn recreate_topic(&mut self) {
        self.earlier = self.expected();
        self.seeks.clear();
        {
            let mut log = self.log.lock();
            log.incarnation += 1;
            log.created_at = Instant::now();
            log.partitions.iter_mut().for_each(Vec::clear);
            log.committed.clear();
        }
        self.produce(150);
        self.until("both cells stop", || self.cells.iter().all(|cell| cell.problems() == ["recreated"])).await;
        let request = Seek { to: "earliest".into(), ..Seek::default() };
        let seek = async |cell: &Cell| {
            let monitor = &cell.hosts[0].monitors[0];
            if let Err(error) = monitor.seek(&request).await {
                assert!(error.to_string().contains("has just claimed"), "seed {}: {error}", self.seed);
                monitor.seek(&request).await.unwrap();
            }
        };
        tokio::join!(seek(&self.cells[0]), seek(&self.cells[1]));
    }
}

async fn run(seed: u64) {
    let log = Arc::new(Mutex::new(FakeLog { misplaces_a_key: seed.is_multiple_of(5), ..FakeLog::new(4) }));
    let has_faults = Arc::new(AtomicBool::new(false));
    let first = Cell::start("0-1,4", &log, &has_faults).await;
    let mut world = World { seed, log, has_faults, cells: vec![first], seeks: Vec::new(), earlier: BTreeMap::new() };
    world.produce(10);
    let overlaps = seed.is_multiple_of(3);
    // Half of the overlapping cells start together.
    if seed.is_multiple_of(2) {
        delay(3_000).await;
    }
    let second = Cell::start(if overlaps { "1-3,5" } else { "2-3,5" }, &world.log, &world.has_faults).await;
    world.cells.push(second);
    world.run_with_faults().await;
    world.check_ledger().await;
    world.check_placement().await;
    if overlaps {
        let is_reported = || world.cells.iter().all(|cell| cell.problems().contains(&"overlap".to_owned()));
        world.until("both cells report the overlap", is_reported).await;
    }
    if seed % 4 < 2 {
        world.recreate_topic().await;
    } else {
        world.truncate_partition().await;
    }
    world.run_with_faults().await;
    world.check_ledger().await;
}

pub(super) fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var("SPRAG_SEEDS") else { return 0..6 };
    let (first, end) = text.split_once("..").expect("SPRAG_SEEDS is FIRST..END");
    first.parse().unwrap()..end.parse().unwrap()
}

#[test]
fn cells_store_each_record_once_and_in_order() {
    for seed in seeds() {
        sprag_clock::simulate(seed, run(seed));
    }
}

/// Records keep arriving, and no cell reads partition 1.
async fn follow_watermark(seed: u64) {
    let log = Arc::new(Mutex::new(FakeLog { has_faults: true, ..FakeLog::new(2) }));
    let produce = || {
        for entries in &mut log.lock().partitions {
            entries.push(Entry { value: Some("signal".to_owned()), epoch: 0 });
        }
    };
    let mut cell = Cell::start("0", &log, &Arc::new(AtomicBool::new(true))).await;
    for _ in 0..5 {
        produce();
        let produced = log.lock().partitions[0].len();
        let timer = sprag_clock::now();
        cell.disturb().await;
        while !cell.has_read_past(timer).await {
            assert!(sprag_clock::now().since(timer) < PATIENCE, "seed {seed}: the watermark does not advance");
            // Slower than the faulty reader, whose lag would otherwise grow without limit.
            if below(6) == 0 {
                produce();
            }
            sleep(Duration::from_millis(200)).await;
        }
        assert!(cell.stored().await.len() >= produced, "seed {seed}: the watermark has passed an unread record");
    }
}

#[test]
fn the_watermark_advances_but_never_passes_an_unread_record() {
    for seed in seeds() {
        sprag_clock::simulate(seed, follow_watermark(seed));
    }
}

#[test]
fn the_watermark_waits_for_a_record_behind_an_open_transaction() {
    sprag_clock::simulate(0, async {
        let mut log = FakeLog { open_transaction: Some(0), ..FakeLog::new(1) };
        log.partitions[0].extend([None, Some("signal".to_owned())].map(|value| Entry { value, epoch: 0 }));
        let log = Arc::new(Mutex::new(log));
        let timer = sprag_clock::now();
        let cell = Cell::start("0", &log, &Arc::new(AtomicBool::new(false))).await;
        sleep(Duration::from_secs(20)).await;
        assert!(!cell.has_read_past(timer).await);
        assert_eq!(cell.hosts[0].monitors[0].report().partitions[0].lag, Some(2));
        assert!(cell.problems().is_empty());
        sleep(Duration::from_secs(50)).await;
        assert_eq!(cell.problems(), ["open-transaction"]);
        log.lock().open_transaction = None;
        sleep(Duration::from_secs(20)).await;
        assert!(cell.has_read_past(timer).await);
        assert_eq!(cell.stored().await.len(), 1);
        assert!(cell.problems().is_empty());
    });
}
