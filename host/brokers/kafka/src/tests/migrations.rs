//! Moves a source between consumers, clusters and lists of topics, under the faults of the simulation.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use parking_lot::Mutex;
use sprag_api::{Error as ApiError, offsets::Seek};
use sprag_core::message::Body;
use tokio::time::{Instant, sleep};

use super::{
    fake_kafka::{Entry, FakeLog, below, delay},
    options,
    simulation::{Cell, PATIENCE, seeds},
};
use crate::{
    SourceOptions, StartPosition,
    client::{GroupMembers, GroupOffset, Partition},
};

type Log = Arc<Mutex<FakeLog>>;
/// The values of each partition, in the order of processing.
type Ledger = BTreeMap<Partition, Vec<String>>;

/// Several surveys, on virtual time.
const SETTLE: Duration = Duration::from_secs(10);

fn faulty_log() -> Log {
    Arc::new(Mutex::new(FakeLog { has_faults: true, ..FakeLog::new(2) }))
}

fn named(topic: &str, topics: &[&str]) -> SourceOptions {
    SourceOptions { topic: topic.into(), topics: topics.iter().map(ToString::to_string).collect(), ..options(None) }
}

/// Repeats an operator's command while its host cannot reach Kafka.
pub(super) async fn command<T>(run: impl AsyncFn() -> Result<T, ApiError>) -> Result<T, ApiError> {
    loop {
        match run().await {
            Err(error) if error.to_string().contains("cut off") => sleep(Duration::from_secs(1)).await,
            result => return result,
        }
    }
}

pub(super) async fn seek(cell: &Cell, to: &str, partitions: Option<&str>) -> Result<(), ApiError> {
    let partitions = partitions.map(str::to_owned);
    let request = Seek { to: to.into(), partitions, ..Seek::default() };
    command(async || cell.hosts[0].monitors[0].seek(&request).await).await.map(drop)
}

struct Scenario {
    seed: u64,
    log: Log,
    cell: Cell,
    produced: Ledger,
    processed: Ledger,
    /// How many of the queue's messages are in `processed`.
    collected: usize,
}

impl Scenario {
    async fn start(seed: u64, options: SourceOptions, log: Log) -> Self {
        let cell = Cell::with_topics(vec![(options, Arc::clone(&log))], &Arc::new(AtomicBool::new(true))).await;
        Self { seed, log, cell, produced: Ledger::new(), processed: Ledger::new(), collected: 0 }
    }

    /// Adds records with one timestamp, of which some are identical, and transaction markers.
    fn produce(&mut self) {
        let mut log = self.log.lock();
        let epoch = log.epoch;
        for (partition, entries) in (0..).zip(&mut log.partitions) {
            let produced = self.produced.entry(partition).or_default();
            let time = produced.len();
            for _ in 0..=below(4) {
                produced.push(format!("{}@{time}", below(2)));
                entries.push(Entry { value: produced.last().cloned(), epoch });
            }
            entries.extend((below(2) == 0).then_some(Entry { value: None, epoch }));
        }
    }

    async fn run_with_faults(&mut self) {
        for _ in 0..3 {
            self.produce();
            self.cell.disturb().await;
            delay(2_000).await;
        }
    }

    fn restart(&mut self) {
        self.cell.start_host();
        self.cell.start_host();
    }

    async fn collect(&mut self) {
        let stored = self.cell.stored().await;
        for message in &stored[self.collected..] {
            let Body::Data(value) = &message.body else { panic!("a record's value is data") };
            let partition = message.session_id.as_ref().and_then(|it| it.as_str().parse().ok()).expect("a numeric key");
            self.processed.entry(partition).or_default().push(String::from_utf8_lossy(value).into_owned());
        }
        self.collected = stored.len();
        let ids = BTreeSet::from_iter(stored.iter().map(|message| &message.message_id));
        assert_eq!(ids.len(), stored.len(), "seed {}: two records have one id", self.seed);
    }

    /// The other consumer processes everything after the group's offsets in some partitions.
    async fn consume(&mut self) {
        self.collect().await;
        self.produce();
        let log = &mut *self.log.lock();
        for (partition, entries) in (0..=below(2) as Partition).zip(&log.partitions) {
            let end = GroupOffset { offset: entries.len() as i64, metadata: String::new() };
            let first = log.committed.insert(partition, end).map_or(0, |it| it.offset as usize);
            let values = entries[first..].iter().filter_map(|entry| entry.value.clone());
            self.processed.entry(partition).or_default().extend(values);
        }
    }

    async fn until_problem(&self, kind: &str) {
        let deadline = Instant::now() + PATIENCE;
        while !self.cell.problems().iter().any(|it| it == kind) {
            assert!(Instant::now() < deadline, "seed {}: no {kind}, but {:?}", self.seed, self.cell.problems());
            sleep(Duration::from_millis(250)).await;
        }
    }

    async fn catch_up(&mut self) {
        let began = sprag_clock::now();
        while !self.cell.has_read_past(began).await {
            assert!(sprag_clock::now().since(began) < PATIENCE, "seed {}: {:?}", self.seed, self.cell.problems());
            sleep(Duration::from_millis(250)).await;
        }
        self.collect().await;
    }

    async fn verify(&mut self) {
        self.catch_up().await;
        assert_eq!(self.processed, self.produced, "seed {}", self.seed);
    }

    /// Restarts the hosts on a copy in another cluster, whose group offsets trail. `edit` changes each partition.
    async fn move_to_mirror(&mut self, name: &str, edit: impl Fn(&mut Vec<Entry>)) {
        self.cell.stop().await;
        self.produce();
        {
            let mut log = self.log.lock();
            // The second move goes back.
            log.cluster ^= 1;
            log.incarnation ^= 1;
            log.epoch = 0;
            log.partitions.iter_mut().flatten().for_each(|entry| entry.epoch = 0);
            log.partitions.iter_mut().for_each(edit);
            log.committed.values_mut().for_each(|committed| committed.offset /= 4);
        }
        self.cell.topics[0].0 = named(name, &[name]);
        self.restart();
        self.until_problem("other-cluster").await;
    }
}

#[test]
fn sprag_and_another_consumer_take_turns_without_repeating_or_skipping() {
    for seed in seeds() {
        sprag_clock::simulate(seed, async {
            let log = faulty_log();
            log.lock().members = GroupMembers::Reading;
            let options = SourceOptions { start: StartPosition::Committed, ..options(None) };
            let mut scenario = Scenario::start(seed, options, Arc::clone(&log)).await;
            scenario.consume().await;
            scenario.until_problem("shared-group").await;
            scenario.consume().await;
            log.lock().members = GroupMembers::Absent;
            scenario.verify().await;
            scenario.run_with_faults().await;

            let hands_over = seed.is_multiple_of(2);
            if hands_over {
                let monitor = &scenario.cell.hosts[0].monitors[0];
                command(async || monitor.stop_reading().await).await.unwrap();
                command(async || monitor.commit_final_offsets().await).await.unwrap();
            } else {
                scenario.verify().await;
                sleep(SETTLE * 3).await;
                scenario.cell.stop().await;
                scenario.restart();
            }
            log.lock().members = GroupMembers::Reading;
            scenario.consume().await;
            scenario.run_with_faults().await;
            assert!(seek(&scenario.cell, "committed", None).await.unwrap_err().to_string().contains("active members"));
            scenario.consume().await;
            log.lock().members = GroupMembers::Absent;
            scenario.until_problem(if hands_over { "handed-over" } else { "group-ahead" }).await;
            // The second seek finds Sprag's own commits, which trail its cursors.
            for _ in 0..2 {
                seek(&scenario.cell, "committed", None).await.unwrap();
                scenario.run_with_faults().await;
            }
            scenario.verify().await;
        });
    }
}

#[test]
fn another_consumers_expired_commits_stop_reading_until_a_seek() {
    for seed in seeds() {
        sprag_clock::simulate(seed, async {
            // With another `start`, only a host that has seen the consumer's commits knows about it.
            let sees_commits = seed.is_multiple_of(2);
            let start = if sees_commits { StartPosition::Earliest } else { StartPosition::Committed };
            let log = faulty_log();
            log.lock().committed.insert(0, GroupOffset { offset: 0, metadata: String::new() });
            let mut scenario = Scenario::start(seed, SourceOptions { start, ..options(None) }, Arc::clone(&log)).await;
            scenario.produce();
            scenario.verify().await;
            sleep(SETTLE * 3).await;
            scenario.cell.stop().await;
            scenario.consume().await;
            if sees_commits {
                scenario.restart();
                scenario.until_problem("group-ahead").await;
                scenario.cell.stop().await;
            }
            let committed = std::mem::take(&mut log.lock().committed);
            scenario.restart();
            for (partition, commit) in committed {
                sleep(SETTLE).await;
                scenario.until_problem("group-expired").await;
                seek(&scenario.cell, "committed", None).await.unwrap_err();
                command(async || scenario.cell.hosts[0].monitors[0].stop_reading().await).await.unwrap_err();
                let to = if commit.metadata.is_empty() { commit.offset.to_string() } else { "stored".to_owned() };
                seek(&scenario.cell, &to, Some(&partition.to_string())).await.unwrap();
            }
            scenario.run_with_faults().await;
            scenario.verify().await;
        });
    }
}

#[test]
fn commits_that_expire_while_sprag_reads_do_not_stop_it() {
    sprag_clock::simulate(0, async {
        let log = faulty_log();
        let options = SourceOptions { start: StartPosition::Committed, ..options(None) };
        let mut scenario = Scenario::start(0, options, Arc::clone(&log)).await;
        scenario.consume().await;
        scenario.verify().await;
        log.lock().members = GroupMembers::OtherTopics;
        log.lock().committed.clear();
        scenario.produce();
        sleep(SETTLE).await;
        scenario.verify().await;
        scenario.cell.stop().await;
        scenario.produce();
        scenario.restart();
        scenario.verify().await;
    });
}

#[test]
fn a_cells_claim_does_not_follow_a_source_to_another_group() {
    sprag_clock::simulate(0, async {
        let log = Arc::new(Mutex::new(FakeLog::new(2)));
        let mut owner = Cell::start("0-1", &log, &Arc::default()).await;
        sleep(SETTLE).await;
        owner.stop().await;
        let mut scenario = Scenario::start(0, options(None), Arc::clone(&log)).await;
        scenario.until_problem("overlap").await;
        scenario.cell.stop().await;
        scenario.cell.topics[0].0.group = "staging".into();
        // The fake has only one group.
        log.lock().committed.clear();
        scenario.produce();
        scenario.restart();
        scenario.verify().await;
    });
}

#[test]
fn reading_continues_exactly_in_a_mirror_and_back() {
    for seed in seeds() {
        sprag_clock::simulate(seed, async {
            let log = faulty_log();
            log.lock().epoch = 7;
            let mut scenario = Scenario::start(seed, options(None), log).await;
            for name in [["orders", "east.orders", "sales"][below(3) as usize], "orders"] {
                scenario.produce();
                scenario.verify().await;
                scenario.run_with_faults().await;
                let to = ["stored", "mirrored", "committed"][below(3) as usize];
                let keeps_offsets = to == "stored" || below(3) == 0;
                scenario.move_to_mirror(name, |entries| entries.retain(|it| keeps_offsets || it.value.is_some())).await;
                seek(&scenario.cell, to, None).await.unwrap();
            }
            scenario.verify().await;
        });
    }
}

#[test]
fn a_mirror_without_one_certain_offset_waits_for_the_operator() {
    let lose_all: fn(&mut Vec<Entry>) = Vec::clear;
    let repeat_all: fn(&mut Vec<Entry>) = |entries| entries.extend_from_within(..);
    let replace_all: fn(&mut Vec<Entry>) = |entries| entries.iter_mut().for_each(|it| it.value = Some("2@0".into()));
    for (edit, reason) in [(lose_all, "is not there"), (repeat_all, "several records"), (replace_all, "is not there")] {
        sprag_clock::simulate(0, async {
            let mut scenario = Scenario::start(0, options(None), faulty_log()).await;
            scenario.produce();
            scenario.verify().await;
            scenario.move_to_mirror("orders", edit).await;
            for to in ["mirrored", "committed"] {
                let error = seek(&scenario.cell, to, None).await.unwrap_err().to_string();
                assert!(error.contains("in partitions 0-1") && error.contains(reason), "{error}");
                assert!(error.contains("--partitions 0 --to OFFSET"), "{error}");
            }
            seek(&scenario.cell, "latest", Some("0")).await.unwrap();
            scenario.until_problem("no-offset").await;
            seek(&scenario.cell, "latest", Some("1")).await.unwrap();
            seek(&scenario.cell, "committed", None).await.unwrap();
            scenario.produced.clone_from(&scenario.processed);
            scenario.produce();
            scenario.verify().await;
        });
    }
}

#[test]
fn a_second_topic_keeps_the_first_ones_position_and_holds_the_watermark() {
    for seed in seeds() {
        sprag_clock::simulate(seed, async {
            let orders = faulty_log();
            let payments = faulty_log();
            let mut scenario = Scenario::start(seed, options(None), Arc::clone(&orders)).await;
            scenario.produce();
            scenario.verify().await;
            scenario.cell.stop().await;
            let names = ["payments", "orders"];
            let logs = [payments, orders];
            scenario.cell.topics = names.iter().map(|name| named(name, &names)).zip(logs.clone()).collect();
            scenario.restart();
            for log in logs.iter().cycle().take(3) {
                scenario.log = Arc::clone(log);
                scenario.run_with_faults().await;
                scenario.produce();
                scenario.verify().await;
            }
        });
    }
}

#[test]
fn a_stopped_cell_keeps_its_partitions_after_kafka_has_deleted_its_claims() {
    sprag_clock::simulate(0, async {
        let log = Arc::new(Mutex::new(FakeLog::new(2)));
        let faults = Arc::new(AtomicBool::new(false));
        let mut owner = Scenario::start(0, options(Some("0")), Arc::clone(&log)).await;
        owner.produce();
        owner.catch_up().await;
        let neighbour = Cell::start("0-1", &log, &faults).await;
        sleep(SETTLE).await;
        owner.cell.stop().await;
        log.lock().committed.clear();
        sleep(SETTLE).await;
        let newcomer = Cell::start("0", &log, &faults).await;
        sleep(SETTLE).await;
        for cell in [&neighbour, &newcomer] {
            assert_eq!(cell.problems(), ["overlap"]);
            let error = seek(cell, "committed", Some("0")).await.unwrap_err().to_string();
            assert!(error.contains("has no offsets for partition 0"), "{error}");
        }
        owner.produce();
        owner.restart();
        owner.catch_up().await;
        assert_eq!(owner.processed[&0], owner.produced[&0]);
        assert!(newcomer.stored().await.is_empty());
    });
}

#[test]
fn a_cell_reports_topics_with_different_numbers_of_partitions() {
    sprag_clock::simulate(0, async {
        let topic = |name: &str, count| {
            (SourceOptions { topic: name.into(), ..options(Some("0")) }, Arc::new(Mutex::new(FakeLog::new(count))))
        };
        let cell = Cell::with_topics(vec![topic("orders", 2), topic("payments", 3)], &Arc::default()).await;
        sleep(SETTLE).await;
        assert!(cell.hosts[0].monitors[1].report().problems.iter().any(|problem| problem.kind == "wrong-cell"));
    });
}
