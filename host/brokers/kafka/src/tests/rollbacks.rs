//! The old consumer comes back without a hand-over, while a fake worker completes, fails and parks records.
//!
//! No record may be skipped, and Sprag may not run one that the consumer has processed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use sprag_api::offsets::{Seek, UnfinishedRecords};
use sprag_core::{
    effect::{OutcomeGuard, OutcomeWrite, StoreWrite},
    message::{Body, Message, Value, property},
    outcome::{Failure, Outcome},
    workflow::control::{Control, Rejection},
};
use sprag_engine::POSITIONS;
use sprag_store::{Store, shared::SharedState};
use sprag_transport::{MessageReceiver, MessageSender, Parked, Settlement};
use tokio::time::{Instant, sleep};

use super::{
    fake_kafka::{Entry, FakeLog, below, delay},
    migrations::{command, seek},
    options,
    simulation::{Cell, PATIENCE, QUEUE, seeds},
};
use crate::{
    SourceOptions, StartPosition,
    client::{GroupMembers, GroupOffset, Partition},
};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

fn value_of(message: &Message) -> String {
    let Body::Data(value) = &message.body else { panic!("a record's value is data") };
    String::from_utf8_lossy(value).into_owned()
}

fn replacing(partitions: Option<&str>) -> SourceOptions {
    SourceOptions { start: StartPosition::Committed, ..options(partitions) }
}

struct Rollback {
    log: Arc<Mutex<FakeLog>>,
    cell: Cell,
    produced: usize,
    /// By Sprag or by the consumer.
    processed: BTreeSet<String>,
    /// By event id, which is the record's value.
    failed: BTreeMap<String, Message>,
}

impl Rollback {
    async fn start(options: SourceOptions) -> Self {
        let mut log = FakeLog::new(2);
        log.committed.insert(0, GroupOffset { offset: 0, metadata: String::new() });
        let log = Arc::new(Mutex::new(log));
        let mut cell = Cell::with_topics(vec![(options, Arc::clone(&log))], &Arc::new(AtomicBool::new(false))).await;
        cell.backlog = QUEUE;
        let mut this = Self { log, cell, produced: 0, processed: BTreeSet::new(), failed: BTreeMap::new() };
        this.restart();
        this
    }

    /// Kills the hosts that are running.
    fn restart(&mut self) {
        self.cell.hosts.clear();
        self.cell.start_host();
        self.cell.start_host();
    }

    fn set_faults(&self, has_faults: bool) {
        self.log.lock().has_faults = has_faults;
        self.cell.engine.has_faults.store(has_faults, Relaxed);
    }

    fn produce(&mut self, count: u64) {
        for entries in &mut self.log.lock().partitions {
            for _ in 0..count {
                self.produced += 1;
                entries.push(Entry { value: Some(format!("record@{}", self.produced)), epoch: 0 });
            }
        }
    }

    fn committed(&self) -> Vec<usize> {
        let log = self.log.lock();
        Vec::from_iter((0..2).map(|partition| log.committed.get(&partition).map_or(0, |it| it.offset as usize)))
    }

    fn first_unprocessed(&self) -> Vec<usize> {
        let is_processed = |entry: &&Entry| entry.value.as_ref().is_none_or(|value| self.processed.contains(value));
        self.log.lock().partitions.iter().map(|entries| entries.iter().take_while(is_processed).count()).collect()
    }

    fn is_held(&self) -> bool {
        self.cell.hosts.iter().all(|host| host.is_held.load(Relaxed))
    }

    fn has_problem(&self, kind: &str) -> bool {
        self.cell.problems().iter().any(|it| it == kind)
    }

    async fn until(&self, condition: impl Fn() -> bool) {
        let deadline = Instant::now() + PATIENCE;
        while !condition() {
            assert!(Instant::now() < deadline, "committed {:?}, {:?}", self.committed(), self.cell.problems());
            sleep(Duration::from_millis(50)).await;
        }
    }

    async fn until_stored(&self) {
        let ends = Vec::from_iter(self.log.lock().partitions.iter().map(|entries| Some(entries.len() as i64)));
        let report = || self.cell.hosts[0].monitors[0].report();
        self.until(|| Vec::from_iter(report().partitions.iter().map(|it| it.offset)) == ends).await;
    }

    async fn set_outcome(&mut self, message: &Message, outcome: Outcome) -> Result {
        let id = value_of(message);
        let write = OutcomeWrite {
            outcome,
            guard: OutcomeGuard::Resubmitted,
            keep: Some(Box::new(message.clone())),
            ..OutcomeWrite::pending(id.as_str().into(), sprag_clock::now())
        };
        let store: &dyn Store = &self.cell.engine.inner;
        store.write(&"billing".into(), StoreWrite { outcome: Some(write), ..StoreWrite::default() }).await?;
        if outcome.is_final() {
            self.failed.remove(&id);
        } else {
            self.failed.insert(id, message.clone());
        }
        Ok(())
    }

    async fn run(&mut self, host: usize, message: &Message, outcome: Outcome) -> Result {
        let value = value_of(message);
        if self.cell.hosts[host].monitors[0].is_superseded(message) {
            assert!(self.processed.contains(&value), "{value} is discarded, but was never processed");
            return self.set_outcome(message, Outcome::Skipped).await;
        }
        assert!(!self.processed.contains(&value), "{value} runs again");
        self.processed.extend(outcome.is_final().then_some(value));
        self.set_outcome(message, outcome).await
    }

    /// Gives the partition's next queued record this outcome, or else its next parked one.
    async fn work(&mut self, partition: Partition, outcome: Outcome) -> Result {
        let Some(host) = self.cell.hosts.iter().position(|host| !host.is_held.load(Relaxed)) else { return Ok(()) };
        let id = partition.to_string().into();
        let session = MessageReceiver::accept(&self.cell.engine.inner, &QUEUE.into(), &id, Duration::ZERO).await?;
        if let Some(delivery) = session.receive(Duration::ZERO).await? {
            if outcome == Outcome::Deferred {
                session.park(&delivery, delivery.sequence.0.try_into()?, &delivery.message).await?;
            } else {
                self.run(host, &delivery.message, outcome).await?;
            }
            session.settle(delivery.lock, Settlement::Complete).await?;
        } else if outcome != Outcome::Deferred
            && let Parked::Copy(delivery) = session.receive_parked().await?
        {
            self.run(host, &delivery.message, outcome).await?;
            session.settle(delivery.lock, Settlement::Complete).await?;
        } else if let Some(message) = self.failed.values().next().cloned() {
            self.run(host, &message, Outcome::Completed).await?;
        }
        Ok(session.release(Duration::ZERO).await?)
    }

    async fn work_at_random(&mut self) -> Result {
        for _ in 0..25 {
            let outcomes = [Outcome::Failed, Outcome::Handoff, Outcome::Deferred];
            let outcome = outcomes.get(below(9) as usize).copied().unwrap_or(Outcome::Completed);
            self.work(below(2) as Partition, outcome).await?;
            self.produce(below(3) / 2);
            delay(500).await;
            let mut offsets = self.committed().into_iter().zip(self.first_unprocessed());
            assert!(offsets.all(|(committed, first)| committed <= first), "a commit has passed unfinished work");
        }
        Ok(())
    }

    /// The consumer processes up to `count` records of each partition.
    fn consume(&mut self, count: usize) {
        let firsts = self.committed();
        let log = &mut *self.log.lock();
        for ((partition, entries), first) in (0..).zip(&log.partitions).zip(firsts) {
            let end = entries.len().min(first + count);
            self.processed.extend(entries[first..end].iter().filter_map(|entry| entry.value.clone()));
            log.committed.insert(partition, GroupOffset { offset: end as i64, metadata: String::new() });
        }
    }

    async fn stop(&mut self) -> Result {
        let monitor = Arc::clone(&self.cell.hosts[1].monitors[0]);
        self.cell.stop().await;
        Ok(command(async || Ok(monitor.commit_at_shutdown().await?)).await?)
    }

    /// Removes the group's record and the cluster's id, which the old format lacks.
    async fn restore_old_format(&self) -> Result {
        let state = SharedState::in_namespace(Arc::new(self.cell.engine.inner.clone()), POSITIONS);
        state.delete(&format!("kafka-commits/billing/orders/{}", self.cell.topics[0].0.group)).await?;
        let (position, version) = state.get::<serde_json::Value>("kafka/billing/orders").await?;
        let mut position = position.ok_or("no position")?;
        position["cluster_id"].take();
        state.compare_and_set("kafka/billing/orders", version, &position, None).await?;
        Ok(())
    }

    async fn finish(&mut self) -> Result {
        self.set_faults(false);
        let deadline = Instant::now() + PATIENCE;
        while self.processed.len() < self.produced || !self.failed.is_empty() {
            assert!(Instant::now() < deadline, "records are skipped: {:?}", self.cell.problems());
            self.work(below(2) as Partition, Outcome::Completed).await?;
            delay(100).await;
        }
        self.stop().await?;
        assert_eq!(self.committed(), self.first_unprocessed());
        Ok(())
    }
}

async fn roll_back_twice(seed: u64) -> Result {
    let settings = [replacing(None), replacing(Some("0-1")), options(None)];
    let mut world = Rollback::start(settings[seed as usize % 3].clone()).await;
    world.produce(3);
    world.until_stored().await;
    for _ in 0..2 {
        world.set_faults(true);
        world.cell.disturb().await;
        world.work_at_random().await?;
        world.cell.hosts.clear();
        // A batch with an unknown result can still be stored.
        sleep(Duration::from_secs(3)).await;
        world.produce(below(2));
        world.consume([0, 1, 3, 100][below(4) as usize]);
        let reached = world.committed();
        let expires = below(3) == 0;
        world.log.lock().committed.retain(|_, _| !expires);
        world.produce(1);
        world.restart();
        world.work_at_random().await?;
        world.set_faults(false);
        if expires {
            world.until(|| world.has_problem("group-expired")).await;
            for (partition, offset) in reached.iter().enumerate() {
                seek(&world.cell, &offset.to_string(), Some(&partition.to_string())).await?;
            }
        } else {
            seek(&world.cell, "committed", None).await?;
        }
        for event in world.cell.hosts[0].monitors[0].superseded_events().await? {
            world.run(0, &world.failed[event.as_str()].clone(), Outcome::Skipped).await?;
        }
        assert!(world.failed.keys().all(|value| !world.processed.contains(value)));
        world.until_stored().await;
    }
    world.finish().await
}

#[test]
fn a_kill_skips_nothing_and_the_return_repeats_nothing() {
    for seed in seeds() {
        eprintln!("seed {seed}");
        sprag_clock::simulate(seed, roll_back_twice(seed)).unwrap();
    }
}

/// Partition 0 has a completed, a failed, a completed and a parked record. In partition 1, the last two are queued.
async fn with_unfinished_records() -> Result<Rollback> {
    let mut world = Rollback::start(replacing(None)).await;
    world.produce(4);
    world.until_stored().await;
    for outcome in [Outcome::Completed, Outcome::Failed, Outcome::Completed, Outcome::Deferred] {
        world.work(0, outcome).await?;
    }
    for _ in 0..2 {
        world.work(1, Outcome::Completed).await?;
    }
    world.stop().await?;
    assert_eq!(world.committed(), [1, 2]);
    world.restart();
    world.until_stored().await;
    Ok(world)
}

#[test]
fn a_joining_consumer_stops_the_handlers_and_the_overlap_is_named() {
    sprag_clock::simulate(0, async {
        let mut world = with_unfinished_records().await.unwrap();
        let joined = Instant::now();
        world.log.lock().members = GroupMembers::Reading;
        world.until(|| world.is_held()).await;
        assert!(joined.elapsed() <= Duration::from_millis(350), "{:?}", joined.elapsed());
        world.consume(2);
        world.log.lock().members = GroupMembers::Absent;
        world.until(|| world.has_problem("group-ahead")).await;
        let monitor = &world.cell.hosts[0].monitors[0];
        let text = &monitor.report().problems[1].text;
        assert!(text.ends_with("offsets 1-2 of partition 0, offsets 2-3 of partition 1"), "{text}");
        monitor.stop_reading().await.unwrap_err();
        seek(&world.cell, "committed", None).await.unwrap();
        world.finish().await.unwrap();
    });
}

#[test]
fn queued_records_wait_for_kafka_and_run_after_a_mistaken_reset() {
    sprag_clock::simulate(0, async {
        let mut world = with_unfinished_records().await.unwrap();
        world.restart();
        world.log.lock().committed.insert(1, GroupOffset { offset: 4, metadata: String::new() });
        for host in &world.cell.hosts {
            *host.cut_until.lock() = Instant::now() + Duration::from_secs(10);
        }
        for problem in ["unreachable", "group-ahead"] {
            world.until(|| world.has_problem(problem)).await;
            assert!(world.is_held());
        }
        seek(&world.cell, "stored", None).await.unwrap();
        assert_eq!(world.committed(), [1, 2]);
        world.finish().await.unwrap();
    });
}

#[test]
fn the_commit_follows_a_rewind_but_not_a_deleted_record_or_a_handlers_copy() {
    sprag_clock::simulate(0, async {
        let mut world = with_unfinished_records().await.unwrap();
        let mut copy = world.failed.values().next().unwrap().clone();
        copy.set_property(property::HOP_COUNT, Value::Long(1));
        copy.set_property("kafka.offset", Value::Long(0));
        copy.body = Body::Data("copy".into());
        world.set_outcome(&copy, Outcome::Failed).await.unwrap();
        world.cell.engine.inner.enqueue(&QUEUE.into(), copy).await.unwrap();
        seek(&world.cell, "0", Some("1")).await.unwrap();
        world.until_stored().await;
        world.stop().await.unwrap();
        assert_eq!(world.committed(), [1, 0]);
        world.restart();
        world.log.lock().start = 2;
        world.until(|| world.committed() == [3, 2]).await;
    });
}

#[test]
fn unfinished_records_hold_the_commit_in_a_mirror() {
    for (name, shift, seeks_first) in [("orders", 0, true), ("east.orders", 5, true), ("orders", 5, false)] {
        sprag_clock::simulate(0, async {
            let mut world = with_unfinished_records().await.unwrap();
            {
                let mut log = world.log.lock();
                log.cluster += 1;
                log.incarnation += 1;
                log.committed.clear();
                for entries in &mut log.partitions {
                    entries.splice(..0, vec![Entry { value: None, epoch: 0 }; shift]);
                }
            }
            world.cell.topics[0].0 = SourceOptions { topic: name.into(), topics: vec![name.into()], ..replacing(None) };
            world.restart();
            assert!(world.is_held());
            if seeks_first {
                seek(&world.cell, "mirrored", None).await.unwrap();
                world.stop().await.unwrap();
                assert_eq!(world.committed(), [shift + 1, shift + 2]);
            }
            if shift > 0 && seeks_first {
                world.consume(1);
                world.restart();
                let error = seek(&world.cell, "committed", None).await.unwrap_err().to_string();
                assert!(error.contains("let it reach offset 9"), "{error}");
            }
            world.consume(100);
            world.restart();
            world.work_at_random().await.unwrap();
            seek(&world.cell, "committed", None).await.unwrap();
            world.until_stored().await;
            world.finish().await.unwrap();
        });
    }
}

#[test]
fn an_upgrade_waits_only_if_a_group_that_may_be_shared_has_lost_its_offsets() {
    let named = SourceOptions { group: "invoicing".into(), ..options(None) };
    let cases = [
        (replacing(None), true, true),
        (named, true, true),
        (replacing(None), false, false),
        (options(None), true, false),
    ];
    for (options, has_expired, waits) in cases {
        sprag_clock::simulate(0, async {
            let mut world = Rollback::start(options).await;
            world.produce(2);
            world.finish().await.unwrap();
            world.restore_old_format().await.unwrap();
            world.log.lock().committed.retain(|_, _| !has_expired);
            world.produce(2);
            world.restart();
            if waits {
                world.until(|| world.has_problem("group-expired")).await;
                assert!(world.cell.stored().await.is_empty());
                seek(&world.cell, "stored", None).await.unwrap();
            }
            world.until_stored().await;
        });
    }
}

#[test]
fn records_behind_an_old_hosts_commit_run_after_a_rollback() {
    sprag_clock::simulate(0, async {
        let mut world = with_unfinished_records().await.unwrap();
        let standby = Arc::clone(&world.cell.hosts[0].monitors[0]);
        world.stop().await.unwrap();
        world.restore_old_format().await.unwrap();
        standby.topic.survey().await.unwrap();
        // A host that writes the old format commits its stored offsets.
        world.log.lock().committed.values_mut().for_each(|commit| commit.offset = 4);
        world.produce(1);
        world.consume(1);
        world.restart();
        seek(&world.cell, "committed", None).await.unwrap();
        world.finish().await.unwrap();
    });
}

#[test]
fn a_seek_asks_where_the_consumer_began_if_an_old_host_may_have_come_back() {
    for choice in [UnfinishedRecords::Keep, UnfinishedRecords::Skip] {
        sprag_clock::simulate(0, async {
            let mut world = with_unfinished_records().await.unwrap();
            world.stop().await.unwrap();
            world.restore_old_format().await.unwrap();
            world.produce(1);
            world.restart();
            world.until_stored().await;
            world.stop().await.unwrap();
            assert_eq!(world.committed(), [1, 2]);
            if choice == UnfinishedRecords::Keep {
                // A host that writes the old format stores no batch, and commits the stored offsets.
                world.log.lock().committed.values_mut().for_each(|commit| commit.offset = 5);
            }
            world.produce(1);
            world.consume(100);
            world.restart();
            let error = seek(&world.cell, "committed", None).await.unwrap_err().to_string();
            assert!(error.contains("`--unfinished keep`"), "{error}");
            assert!(world.is_held());

            let request = Seek { to: "committed".into(), unfinished: Some(choice), ..Seek::default() };
            world.cell.hosts[0].monitors[0].seek(&request).await.unwrap();
            world.produce(1);
            world.finish().await.unwrap();
        });
    }
}

#[test]
fn records_that_kafka_has_lost_run_after_a_rollback() {
    for is_recreated in [true, false] {
        sprag_clock::simulate(0, async {
            let mut world = with_unfinished_records().await.unwrap();
            world.stop().await.unwrap();
            {
                let mut log = world.log.lock();
                log.incarnation += u32::from(is_recreated);
                log.partitions.iter_mut().for_each(Vec::clear);
                log.committed.clear();
            }
            world.produce(3);
            world.consume(3);
            world.restart();
            seek(&world.cell, "latest", None).await.unwrap();
            world.finish().await.unwrap();
        });
    }
}

#[test]
fn rejected_signals_and_forwarded_dead_letters_are_not_superseded() {
    sprag_clock::simulate(0, async {
        let mut world = with_unfinished_records().await.unwrap();
        world.stop().await.unwrap();
        world.consume(100);
        world.restart();
        seek(&world.cell, "committed", None).await.unwrap();
        let monitor = &world.cell.hosts[0].monitors[0];
        let mut signal = world.failed.values().next().unwrap().clone();
        assert!(monitor.is_superseded(&signal));
        let mut forwarded = signal.clone();
        forwarded.rare_mut().dead_letter_source = Some("shipping.inbound".into());
        assert!(!monitor.is_superseded(&forwarded));
        let failure = Failure::new("not-received", "the workflow has ended");
        Control::Rejected(Rejection { failure, original: None }).mark(&mut signal);
        assert!(!monitor.is_superseded(&signal));
    });
}
