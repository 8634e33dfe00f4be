//! A simulated worker, which follows `docs/reference/service-protocol.md` as a library does.

use std::{
    collections::{BTreeMap, VecDeque},
    future::pending,
    ops::ControlFlow::{self, Break, Continue},
    time::Duration,
};

use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    ServiceJobs,
    link::Link,
    plan::{Event, Mishap, RunResult},
};
use crate::{
    simulation::{
        cluster::Cluster,
        random::{between, millis, pick},
    },
    world::OUT,
};

const HELLO_INTERVAL: Duration = Duration::from_secs(2);
const WELCOME_TIMEOUT: Duration = Duration::from_secs(5);
/// From the start of a stop until the jobs are cancelled, and from then until the process exits in any case.
const STOP_PHASE: Duration = Duration::from_secs(3);

pub(super) const OCCURRENCES: [&str; 12] = [
    "Done",
    "Wait",
    "TimedOut",
    "worker reset",
    "worker stall",
    "worker freeze",
    "worker crash",
    "worker stop",
    "resent result",
    "job cancelled by done",
    "job kept across connections",
    "run after a lost lease",
];

/// Starts a new worker whenever the last one has ended.
pub(super) async fn supervise(cluster: &Cluster, scenario: &ServiceJobs, index: usize) {
    for generation in 1.. {
        let id = format!("{}{generation}", ["u", "v", "w"][index]);
        scenario.record.lock().add_worker(&id);
        let mut worker = Worker {
            scenario,
            id,
            concurrency: scenario.plan.concurrencies[index],
            connections: 0,
            connection: None,
            reconnect_at: Instant::now(),
            jobs: BTreeMap::new(),
            mishaps: Vec::new(),
            stopping_since: None,
        };
        while worker.step(cluster).await.is_continue() {}
        drop(worker);
        sleep(millis(&[(3, 500), (1, 8_000)])).await;
    }
}

struct Worker<'a> {
    scenario: &'a ServiceJobs,
    id: String,
    concurrency: usize,
    connections: u64,
    connection: Option<Connection>,
    reconnect_at: Instant,
    jobs: BTreeMap<String, Job<'a>>,
    mishaps: Vec<(Instant, Mishap)>,
    stopping_since: Option<Instant>,
}

struct Connection {
    link: Link,
    /// When each `hello` without a `welcome` was sent.
    unanswered: VecDeque<Instant>,
    next_hello: Instant,
    gives_up_at: Instant,
    is_welcomed: bool,
}

enum Job<'a> {
    Running(Running<'a>),
    /// With the index of its run, unless it never started.
    Ended(Value, Option<usize>),
}

struct Running<'a> {
    event: &'a Event,
    index: usize,
    result: RunResult,
    ends_at: Instant,
    /// `None` once it has been cancelled, or if it ignores that.
    deadline: Option<Instant>,
}

impl Running<'_> {
    fn cancel(&mut self, result: RunResult) {
        if self.deadline.take().is_some() {
            (self.result, self.ends_at) = (result, Instant::now() + millis(&[(1, 50)]));
        }
    }
}

impl Worker<'_> {
    /// Does what is due, and waits for a frame or the next timer. Breaks when the process ends.
    async fn step(&mut self, cluster: &Cluster) -> ControlFlow<()> {
        self.advance_jobs();
        while let Some(index) = self.mishaps.iter().position(|(at, _)| *at <= Instant::now()) {
            let (_, mishap) = self.mishaps.remove(index);
            self.suffer(mishap).await?;
        }
        self.continue_stop()?;
        self.keep_connected(cluster);
        let wake_at = self.next_timer();
        let receiving = async {
            match &mut self.connection {
                Some(connection) => connection.link.receive().await,
                None => pending().await,
            }
        };
        let received = tokio::select! {
            biased;
            frame = receiving => Some(frame),
            () = sleep_until(wake_at) => None,
        };
        match received {
            Some(Some(frame)) => self.receive(&frame),
            Some(None) => drop(self.disconnect("is disconnected")),
            None => {}
        }
        Continue(())
    }

    fn next_timer(&self) -> Instant {
        let now = Instant::now();
        let mut timers = Vec::from_iter(self.mishaps.iter().map(|(at, _)| *at));
        timers.push(self.connection.as_ref().map_or(self.reconnect_at, |it| it.next_hello.min(it.gives_up_at)));
        for job in self.jobs.values() {
            if let Job::Running(job) = job {
                timers.extend(job.deadline.into_iter().chain([job.ends_at]));
            }
        }
        let phases = self.stopping_since.iter().flat_map(|since| [*since + STOP_PHASE, *since + 2 * STOP_PHASE]);
        timers.extend(phases.filter(|at| *at > now));
        timers.into_iter().min().expect("the connection has a timer")
    }

    fn log(&self, text: impl std::fmt::Display) {
        self.scenario.trace.log(&format!("worker {}", self.id), text);
    }

    fn keep_connected(&mut self, cluster: &Cluster) {
        let now = Instant::now();
        if self.connection.as_ref().is_some_and(|connection| connection.gives_up_at <= now) {
            self.disconnect("has had no welcome");
        }
        if self.connection.is_none() && self.reconnect_at <= now {
            let hosts = cluster.live_hosts();
            if hosts.is_empty() {
                return self.back_off();
            }
            let host = pick(&hosts).clone();
            self.connections += 1;
            self.log(format_args!("opens connection {} to {}", self.connections, host.process.name));
            let (link, gives_up_at) = (Link::open(host), now + WELCOME_TIMEOUT);
            self.connection = Some(Connection {
                link,
                unanswered: VecDeque::new(),
                next_hello: now,
                gives_up_at,
                is_welcomed: false,
            });
        }
        if self.connection.as_ref().is_some_and(|connection| connection.next_hello <= now) {
            self.send_hello();
        }
    }

    fn disconnect(&mut self, reason: &str) -> Option<Link> {
        self.log(reason);
        self.back_off();
        self.connection.take().map(|connection| connection.link)
    }

    fn back_off(&mut self) {
        self.reconnect_at = Instant::now() + Duration::from_millis(between(100, 1_000).into());
    }

    fn send_hello(&mut self) {
        let Some(connection) = &mut self.connection else { return };
        connection.link.send(&json!({
            "frame": "hello",
            "protocol": 1,
            "worker": self.id,
            "connection": self.connections,
            "types": ["Order"],
            "concurrency": if self.stopping_since.is_some() { 0 } else { self.concurrency },
            "jobs": Vec::from_iter(self.jobs.keys()),
        }));
        connection.unanswered.push_back(Instant::now());
        connection.next_hello = Instant::now() + HELLO_INTERVAL;
    }

    fn receive(&mut self, frame: &Value) {
        let run = frame["run"].as_str().unwrap_or_default();
        match frame["frame"].as_str() {
            Some("welcome") => self.receive_welcome(),
            Some("run") if self.jobs.contains_key(run) => {}
            Some("run") => self.start_job(run, frame),
            Some("done") => match self.jobs.get_mut(run) {
                Some(Job::Running(job)) => {
                    job.cancel(RunResult::Wait);
                    let event = job.event;
                    self.scenario.trace.count("job cancelled by done");
                    self.log(format_args!("is told to cancel {}", event.id));
                }
                Some(Job::Ended(_, index)) => {
                    index.iter().for_each(|index| self.scenario.record.lock().acknowledge_run(*index));
                    self.jobs.remove(run);
                }
                None => {}
            },
            _ => panic!("unknown frame {frame}"),
        }
    }

    fn receive_welcome(&mut self) {
        let connection = self.connection.as_mut().expect("a frame has arrived");
        let sent_at = connection.unanswered.pop_front().expect("a welcome answers a hello");
        self.scenario.record.lock().note_welcome(&self.id, sent_at);
        connection.gives_up_at = Instant::now() + WELCOME_TIMEOUT;
        if std::mem::replace(&mut connection.is_welcomed, true) {
            return;
        }
        for job in self.jobs.values() {
            match job {
                Job::Ended(frame, _) => {
                    connection.link.send(frame);
                    self.scenario.trace.count("resent result");
                }
                Job::Running(_) => self.scenario.trace.count("job kept across connections"),
            }
        }
    }

    fn start_job(&mut self, run: &str, frame: &Value) {
        let ServiceJobs { plan, record, trace } = self.scenario;
        let event = plan.event(frame["event"]["id"].as_str().expect("an event has an id"));
        if self.jobs.values().filter(|job| matches!(job, Job::Running(_))).count() >= self.concurrency {
            record.lock().violations.push(format!("room: {} got {} beyond its concurrency", self.id, event.id));
        }
        if self.stopping_since.is_some() {
            return self.end_job(run, json!({ "result": "wait", "text": "stopping" }), None, None);
        }
        let (index, overlaps) = record.lock().begin_run(event, &self.id);
        if overlaps {
            trace.count("run after a lost lease");
        }
        let number = record.lock().runs[index].number;
        let (planned, now) = (event.run(number), Instant::now());
        self.log(format_args!("{} run {number} begins: {planned:?}", event.id));
        self.mishaps.extend(planned.mishap.map(|(delay, mishap)| (now + delay, mishap)));
        let time = Duration::from_millis(frame["time_ms"].as_u64().expect("a run has a time limit"));
        let deadline = (!planned.ignores_cancellation).then_some(now + time);
        let job = Running { event, index, result: planned.result, ends_at: now + planned.duration, deadline };
        self.jobs.insert(run.to_owned(), Job::Running(job));
    }

    fn advance_jobs(&mut self) {
        let (now, mut ended) = (Instant::now(), Vec::new());
        for (run, job) in &mut self.jobs {
            let Job::Running(job) = job else { continue };
            // A deadly job is ended only by its mishap.
            if job.ends_at <= now && job.event.is_deadly {
                job.ends_at = now + HELLO_INTERVAL;
            } else if job.ends_at <= now {
                ended.push((run.clone(), job.event, job.index, job.result));
            } else if job.deadline.is_some_and(|deadline| deadline <= now) {
                job.cancel(RunResult::TimedOut);
            }
        }
        for (run, event, index, result) in ended {
            let number = {
                let mut history = self.scenario.record.lock();
                history.runs[index].result = Some(result);
                history.runs[index].number
            };
            self.log(format_args!("{} run {number} returns {result:?}", event.id));
            self.scenario.trace.count(&format!("{result:?}"));
            let body = match result {
                RunResult::Done => {
                    let text = format!("{}/{number}", event.id);
                    json!({ "result": "done", "publish": [{ "entity": OUT, "type": "Shipped", "text": text }] })
                }
                RunResult::Transient => json!({ "result": "transient", "text": "planned" }),
                RunResult::Failed | RunResult::TimedOut => json!({ "result": "failed", "kind": "boom", "text": "" }),
                RunResult::Wait => json!({ "result": "wait", "text": "planned or cancelled" }),
            };
            self.end_job(&run, body, (result == RunResult::TimedOut).then_some("timeout"), Some(index));
        }
    }

    fn end_job(&mut self, run: &str, body: Value, cause: Option<&str>, index: Option<usize>) {
        let frame = json!({ "frame": "result", "run": run, "result": body, "cause": cause });
        if let Some(connection) = self.connection.as_ref().filter(|connection| connection.is_welcomed) {
            connection.link.send(&frame);
        }
        self.jobs.insert(run.to_owned(), Job::Ended(frame, index));
    }

    async fn suffer(&mut self, mishap: Mishap) -> ControlFlow<()> {
        let ServiceJobs { record, trace, .. } = self.scenario;
        self.log(format_args!("FAULT {mishap:?}"));
        match mishap {
            Mishap::Reset => {
                trace.count("worker reset");
                self.disconnect("is disconnected").into_iter().for_each(Link::reset);
            }
            Mishap::Stall(duration) => {
                trace.count("worker stall");
                self.connection.iter().for_each(|connection| connection.link.stall(duration));
            }
            Mishap::Freeze(duration) => {
                trace.count("worker freeze");
                sleep(duration).await;
            }
            Mishap::Crash(unnoticed) => {
                trace.count("worker crash");
                self.connection.iter().for_each(|connection| connection.link.stall(unnoticed));
                return Break(());
            }
            Mishap::Death => {
                record.lock().worker(&self.id).is_victim = true;
                return Break(());
            }
            Mishap::Stop | Mishap::StopAndKill => {
                trace.count("worker stop");
                record.lock().worker(&self.id).is_stopping = true;
                self.stopping_since.get_or_insert_with(Instant::now);
                self.send_hello();
                let kill = (Instant::now() + Duration::from_secs(1), Mishap::Crash(Duration::ZERO));
                self.mishaps.extend((mishap == Mishap::StopAndKill).then_some(kill));
            }
        }
        Continue(())
    }

    fn continue_stop(&mut self) -> ControlFlow<()> {
        let Some(elapsed) = self.stopping_since.map(|since| since.elapsed()) else { return Continue(()) };
        if self.jobs.is_empty() || elapsed >= 2 * STOP_PHASE {
            self.scenario.record.lock().worker(&self.id).has_left = self.jobs.is_empty();
            // It also closes normally when it gives up on its jobs, which must not end their lease.
            self.disconnect("exits").into_iter().for_each(Link::leave);
            return Break(());
        }
        for job in self.jobs.values_mut().filter(|_| elapsed >= STOP_PHASE) {
            if let Job::Running(job) = job {
                job.cancel(RunResult::Wait);
            }
        }
        Continue(())
    }
}
