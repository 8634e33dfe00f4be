//! Edits a schedule's `cron` in a rolling deployment of two hosts, which stop and start at any moment.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::ready,
    iter,
    ops::RangeInclusive,
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use parking_lot::Mutex;
use sprag_api::{
    schedules::Schedules as _,
    shared::{NAMESPACE, SharedState},
};
use sprag_applications::{ScheduleEngine, ScheduleService, Scheduler};
use sprag_core::{
    ids::EntityName,
    message::Message,
    run::{End, UnitOfWork, Version},
    time::Timestamp,
};
use sprag_embedded::Engine;
use sprag_macros::async_trait;
use sprag_schedules::{Expression, MISSED_AFTER, Missed, Schedule, Timetable, Zone};
use sprag_testkit::faulty_store::{Call, Interceptor};
use sprag_transport::Part;
use tokio::time::sleep;

use super::{
    cluster::{Application, Cluster, Environment, HostParts, Services, Topology},
    driver::Scenario,
    faults::Fault,
    random::{between, choose, millis, pick},
    storage::Storage,
    trace::Trace,
};
use crate::world::{OUT, Script, Setup};

/// Some of them share times.
const EXPRESSIONS: [&str; 5] =
    ["*/10 * * * * *", "*/15 * * * * *", "7,37 * * * * *", "3,23,43 * * * * *", "25 * * * * *"];
const OLD: usize = 0;
const NEW: usize = 1;
const POLL: Duration = Duration::from_secs(1);
/// Longer than a scheduler's backoff.
const CATCH_UP: Duration = Duration::from_secs(7);

pub(super) struct Schedules {
    /// The schedule before and after the edit.
    versions: [Schedule; 2],
    stops: BTreeMap<&'static str, Vec<Stop>>,
    trace: Arc<Trace>,
    record: Mutex<Record>,
}

struct Stop {
    uptime: Duration,
    downtime: Duration,
    /// The version with which the host starts again.
    version: usize,
}

#[derive(Default)]
struct Record {
    /// The version in each machine's configuration.
    configured: BTreeMap<&'static str, usize>,
    has_new_version_started: bool,
    /// A host has started with the old version after one had started with the new.
    has_old_version_returned: bool,
    /// For each version, the times that a host with it has listed as its next.
    announced: [BTreeSet<Timestamp>; 2],
    /// The ranges that a host has listed as skipped, each with the time when it was first seen.
    skipped: BTreeMap<(Timestamp, Timestamp), Timestamp>,
}

impl Record {
    /// Returns the version with which the machine starts.
    fn start(&mut self, machine: &str) -> usize {
        let version = self.configured.get(machine).copied().unwrap_or(OLD);
        self.has_new_version_started |= version == NEW;
        self.has_old_version_returned |= version == OLD && self.has_new_version_started;
        version
    }
}

#[async_trait]
impl Application for Schedules {
    async fn start(self: Arc<Self>, parts: &HostParts) -> Services {
        let version = self.record.lock().start(parts.process.machine);
        let schedule = self.versions[version].clone();
        self.trace.log(&parts.process.name, format_args!("has cron {:?}", schedule.timetable.expression.as_str()));
        let engine = FaultySender {
            engine: parts.storage.broker.clone(),
            faults: Arc::clone(&parts.faults),
            host: parts.process.name.clone(),
            trace: Arc::clone(&self.trace),
        };
        let scheduler = Arc::new(Scheduler::new(
            vec![schedule],
            Arc::new(engine),
            SharedState::new(Arc::clone(&parts.endpoint.store)),
            Arc::clone(&parts.endpoint.transport),
            std::slice::from_ref(&parts.endpoint),
        ));
        scheduler.start(&parts.stop);
        let script = Script::new(&parts.setup, |_, _| ready((End::Done, UnitOfWork::default())));
        let operations = parts.operations(&script);
        let services = Services::new(script, operations);
        let schedules = ScheduleService::new(crate::assembly::directory(&parts.endpoint), scheduler);
        let background = Box::pin(async move { self.watch_listing(&schedules, version).await });
        Services { background, ..services }
    }
}

impl Scenario for Schedules {
    fn draw(topology: Topology, trace: Arc<Trace>) -> (Environment, Self) {
        let missed = *pick(&[Missed::Latest, Missed::All, Missed::Skip]);
        let old = between(0, EXPRESSIONS.len() as u32 - 1) as usize;
        let new = (old + between(1, EXPRESSIONS.len() as u32 - 1) as usize) % EXPRESSIONS.len();
        let draw_stops = || {
            let count = between(1, 3);
            let edited_at = between(1, count);
            let draw_stop = |number| Stop {
                uptime: millis(&[(1, 3_000), (2, 25_000)]),
                downtime: choose(&[(3, Duration::ZERO), (1, MISSED_AFTER)]) + millis(&[(1, 2_000), (2, 30_000)]),
                version: if number >= edited_at { NEW } else { OLD },
            };
            (1..=count).map(draw_stop).collect()
        };
        let stops = BTreeMap::from(["A", "B"].map(|machine| (machine, draw_stops())));
        let faults = (0..between(0, 4)).map(|_| Fault::draw(topology, 12)).collect();
        let versions = [old, new].map(|index| schedule(EXPRESSIONS[index], missed));
        (
            Environment { topology, setup: Setup::default(), faults },
            Self { versions, stops, trace, record: Mutex::default() },
        )
    }

    fn expected_occurrences(_: Topology) -> Vec<&'static str> {
        vec!["time sent", "time sent late", "time skipped"]
    }

    async fn workload(&self, cluster: &Cluster) {
        let restart = async |(&machine, stops): (&&'static str, &Vec<Stop>)| {
            for stop in stops {
                sleep(stop.uptime).await;
                self.record.lock().configured.insert(machine, stop.version);
                for host in cluster.live_hosts().iter().filter(|host| host.process.machine == machine) {
                    self.trace.log(&host.process.name, format_args!("is stopped for {:?}", stop.downtime));
                    host.process.kill(stop.downtime);
                }
                sleep(stop.downtime).await;
            }
        };
        join_all(self.stops.iter().map(restart)).await;
    }

    async fn backlog(&self, _: &Storage) -> Option<String> {
        self.record.lock().announced[NEW].is_empty().then(|| "no host has started the edited schedule".to_owned())
    }

    async fn violations(&self, cluster: &Cluster) -> Vec<String> {
        let end = sprag_clock::now();
        sleep(CATCH_UP).await;
        let messages = cluster.read(async |storage| storage.peek(OUT, Part::Active).await).await;
        let record = self.record.lock();
        let mut violations = Vec::new();
        let mut sent = BTreeSet::new();
        for peeked in &messages {
            let id = peeked.message.message_id.as_ref().expect("a schedule's messages have ids").as_str();
            let time = parse_time(id.strip_prefix("tick@").expect("an id is the schedule's name and the time"));
            if !sent.insert(time) {
                violations.push(format!("schedule: {id} was sent twice"));
            }
            if !self.versions.iter().any(|it| is_time_of(it, time)) || peeked.enqueued_at < time {
                violations.push(format!("schedule: {id} was sent at {}, when it was not due", peeked.enqueued_at));
            }
            self.trace.count(if peeked.enqueued_at.since(time) > POLL { "time sent late" } else { "time sent" });
        }
        let mut skipped = self.logged_skips();
        skipped.extend(record.skipped.iter().map(|(&(first, last), &at)| (first..=last, at)));
        for time in self.due_times(&record, end).difference(&sent) {
            let reports = skipped.iter().filter(|(range, _)| range.contains(time));
            // The old version's missed times are dropped, and so are those of a version that takes over again.
            let must_catch_up = self.versions[NEW].missed == Missed::All
                && !record.has_old_version_returned
                && !is_time_of(&self.versions[OLD], *time);
            match reports.map(|(_, at)| *at).max() {
                None => violations.push(format!("schedule: {time} was neither sent nor reported as skipped")),
                Some(at) if must_catch_up || at.since(*time) < MISSED_AFTER => {
                    violations.push(format!("schedule: {time} was skipped at {at}, against its rule"));
                }
                Some(_) => self.trace.count("time skipped"),
            }
        }
        violations
    }
}

impl Schedules {
    /// Reads the listing as an operator would. Only the last skipped range is listed, so it reads often.
    async fn watch_listing(&self, schedules: &ScheduleService, version: usize) {
        loop {
            // The host's faults also reach this request.
            if let Ok(listing) = schedules.schedules(None).await {
                let listed = &listing.items[0];
                let mut record = self.record.lock();
                record.announced[version].extend(listed.next.as_ref().map(|next| next.at.0));
                if let Some(skipped) = &listed.skipped {
                    record.skipped.entry((skipped.first.at.0, skipped.last.at.0)).or_insert_with(sprag_clock::now);
                }
            }
            sleep(POLL).await;
        }
    }

    /// The ranges in the hosts' warnings, each with the time of the warning.
    fn logged_skips(&self) -> Vec<(RangeInclusive<Timestamp>, Timestamp)> {
        let field = |line: &str, name| {
            parse_time(line.split(' ').find_map(|it| it.strip_prefix(name)).expect("the warning names the range"))
        };
        let warnings = self.trace.find("missed times were skipped");
        warnings.iter().map(|(at, line)| (field(line, "first=")..=field(line, "last="), *at)).collect()
    }

    /// The times that hosts have announced, and all that follow them. The edit drops the old version's missed times, so
    /// those count only up to the last one that a host with the old version had passed.
    fn due_times(&self, record: &Record, end: Timestamp) -> BTreeSet<Timestamp> {
        let mut due = BTreeSet::new();
        for version in [OLD, NEW] {
            let announced = &record.announced[version];
            let until = if version == NEW { Some(end) } else { announced.last().copied() };
            let times =
                iter::successors(announced.first().copied(), |time| self.versions[version].timetable.next_after(*time));
            due.extend(times.take_while(|time| Some(*time) < until));
        }
        due
    }
}

fn schedule(cron: &str, missed: Missed) -> Schedule {
    let expression = Expression::parse(cron).expect("the expression is valid");
    Schedule {
        name: "tick".to_owned(),
        timetable: Timetable { expression, zone: Zone::get("UTC").expect("UTC is a zone") },
        missed,
        entity: OUT.into(),
        remote_readers: Vec::new(),
        event_type: "Tick".into(),
        session: None,
        body: "{}".into(),
        content_type: None,
    }
}

fn is_time_of(schedule: &Schedule, time: Timestamp) -> bool {
    schedule.timetable.next_after(Timestamp(time.0 - 1)) == Some(time)
}

fn parse_time(text: &str) -> Timestamp {
    text.parse::<sprag_api::time::Time>().unwrap_or_else(|_| panic!("{text} is not a time")).0
}

/// Gives a scheduler's sends the host's faults.
struct FaultySender {
    engine: Engine,
    faults: Arc<dyn Interceptor>,
    host: String,
    trace: Arc<Trace>,
}

#[async_trait]
impl ScheduleEngine for FaultySender {
    async fn send_and_set(
        &self,
        entity: &EntityName,
        messages: Vec<Message>,
        key: (&str, Version),
        value: Vec<u8>,
    ) -> Result<bool, sprag_transport::Error> {
        let ids: Vec<_> = messages.iter().filter_map(|it| Some(it.message_id.as_ref()?.to_string())).collect();
        let send = async {
            let is_sent = self.engine.send_and_set(entity, messages, NAMESPACE.into(), key, value.into()).await?;
            if is_sent {
                self.trace.log(&self.host, format_args!("sends {}", ids.join(", ")));
            }
            Ok(is_sent)
        };
        let sent = self.faults.intercept(Call::Write, send).await;
        sent.map_err(|error| sprag_transport::Error::Unavailable(error.to_string()))?
    }
}
