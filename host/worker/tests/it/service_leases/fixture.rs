//! Hubs without a delivery loop, and fake workers that a test drives frame by frame.

use std::{collections::BTreeSet, future::ready, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use sprag_store::{Store, membership::Membership};
use sprag_worker::services::{
    Close, Connection, FrameLimits, Frames, Hello, HostFrame, Hub, HubConfig, Job, JobResult, LEASE, Outcome, Receipt,
    WorkerFrame,
};
use tokio::{
    sync::mpsc,
    task::{JoinHandle, JoinSet},
    time::{sleep, timeout},
};

use crate::{
    waiting::{HOUR, is_time_virtual, wait_limit},
    world::ENDPOINT,
};

pub(super) const LIMITS: FrameLimits =
    FrameLimits { max_run_bytes: 8_000_000, max_result_bytes: 51_380_224, max_messages: 1_000 };
pub(super) const DONE: &str = r#"{"result":"done"}"#;
/// Long enough for a lease to lapse.
pub(super) const LAPSE: Duration = Duration::from_secs(20);

pub(super) struct Host {
    pub(super) hub: Arc<Hub>,
    _maintenance: JoinSet<()>,
}

impl Host {
    pub(super) fn start(store: &Arc<dyn Store>) -> Self {
        let hub = Hub::new(HubConfig {
            handler: "jobs".into(),
            store: Arc::clone(store),
            host: Membership::generate().id(),
            // On real time, no lease may lapse during a test.
            lease: if is_time_virtual() { LEASE } else { HOUR },
            limits: LIMITS,
        });
        let mut maintenance = JoinSet::new();
        maintenance.spawn(Arc::clone(&hub).maintain());
        Self { hub, _maintenance: maintenance }
    }

    pub(super) async fn connect(&self, hello: Hello) -> FakeWorker {
        let (connection, frames) = self.hub.connect(hello.clone()).await.expect("the worker is accepted");
        let (connection, hello) = (Arc::new(connection), Arc::new(Mutex::new(hello)));
        let (sender, received) = mpsc::unbounded_channel();
        let mut tasks = JoinSet::new();
        tasks.spawn(forward(frames, sender));
        tasks.spawn(keep_lease(Arc::clone(&connection), Arc::clone(&hello)));
        FakeWorker { connection, hello, received, tasks }
    }

    /// A delivery that continues in the background.
    pub(super) fn deliver(&self, job: &Job) -> JoinHandle<Outcome> {
        let (hub, job) = (Arc::clone(&self.hub), job.clone());
        tokio::spawn(async move { hub.run(job, || ready(true)).await.expect("the store works") })
    }

    /// A delivery that must end without a worker's answer.
    pub(super) async fn outcome(&self, job: &Job) -> Outcome {
        timeout(wait_limit(), self.deliver(job)).await.expect("no job is sent").expect("it does not panic")
    }

    pub(super) async fn wait_reason(&self, job: &Job) -> String {
        match self.outcome(job).await {
            Outcome::Wait(reason) => reason,
            outcome => panic!("the message does not wait: {outcome:?}"),
        }
    }

    /// Starts a job on the worker, and drops its delivery.
    pub(super) async fn abandon(&self, job: &Job, worker: &mut FakeWorker) -> String {
        let delivery = self.deliver(job);
        let run = worker.next_run().await;
        delivery.abort();
        assert!(delivery.await.is_err_and(|error| error.is_cancelled()));
        run
    }

    /// Runs a job on the worker, to its `done`.
    pub(super) async fn complete(&self, job: &Job, worker: &mut FakeWorker) {
        let delivery = self.deliver(job);
        let run = worker.next_run().await;
        worker.answer(&run, DONE);
        result_of(delivery.await.expect("it does not panic")).1.settle();
        worker.expect_done(&run).await;
    }

    pub(super) async fn worker_ids(&self) -> Vec<String> {
        self.hub.workers().await.expect("the store works").into_iter().map(|worker| worker.id).collect()
    }

    pub(super) fn slots(&self) -> usize {
        self.hub.room().borrow().slots
    }
}

pub(super) fn result_of(outcome: Outcome) -> (JobResult, Receipt) {
    let Outcome::Result(result, receipt) = outcome else { panic!("there is no result: {outcome:?}") };
    (result, receipt)
}

pub(super) fn job(session: &str, event: &str) -> Job {
    Job {
        endpoint: ENDPOINT.into(),
        session: Some(session.into()),
        is_ordered: true,
        event_id: event.into(),
        key: format!("{event}/1"),
        types: vec!["Order".into()],
        time: 10 * HOUR,
        event: Bytes::from_static(b"{}"),
    }
}

pub(super) fn hello(worker: &str, connection: u64, jobs: &[&str]) -> Hello {
    Hello {
        worker: worker.to_owned(),
        connection,
        name: None,
        types: BTreeSet::from(["Order".into()]),
        concurrency: 2,
        jobs: jobs.iter().map(|run| (*run).to_owned()).collect(),
    }
}

/// Leaves out the `welcome` frames.
async fn forward(mut frames: Frames, sender: mpsc::UnboundedSender<Result<HostFrame, Close>>) {
    loop {
        let frame = frames.next().await;
        let is_last = frame.is_err();
        if !matches!(frame, Ok(HostFrame::Welcome { .. })) && sender.send(frame).is_err() || is_last {
            return;
        }
    }
}

async fn keep_lease(connection: Arc<Connection>, hello: Arc<Mutex<Hello>>) {
    loop {
        sleep(Duration::from_secs(2)).await;
        if connection.receive(WorkerFrame::Hello(hello.lock().clone())).is_err() {
            return;
        }
    }
}

pub(super) struct FakeWorker {
    connection: Arc<Connection>,
    hello: Arc<Mutex<Hello>>,
    received: mpsc::UnboundedReceiver<Result<HostFrame, Close>>,
    tasks: JoinSet<()>,
}

impl FakeWorker {
    pub(super) async fn next_frame(&mut self) -> Result<HostFrame, Close> {
        timeout(wait_limit(), self.received.recv()).await.expect("a frame arrives").expect("the connection is open")
    }

    pub(super) async fn next_run(&mut self) -> String {
        match self.next_frame().await {
            Ok(HostFrame::Run { run, .. }) => run,
            frame => panic!("{frame:?} is no run"),
        }
    }

    pub(super) async fn expect_done(&mut self, run: &str) {
        assert_eq!(self.next_frame().await, Ok(HostFrame::Done { run: run.to_owned() }));
    }

    pub(super) fn has_frame(&self) -> bool {
        !self.received.is_empty()
    }

    pub(super) fn answer(&self, run: &str, body: &str) {
        self.answer_with(run, JobResult { body: body.to_owned().into(), is_repeat: false, cause: None });
    }

    pub(super) fn answer_with(&self, run: &str, result: JobResult) {
        self.connection.receive(WorkerFrame::Result { run: run.to_owned(), result }).expect("the frame is accepted");
    }

    /// Sends a changed `hello` now, and from now on.
    pub(super) fn announce(&self, concurrency: u32, jobs: &[&str]) {
        let mut hello = self.hello.lock();
        (hello.concurrency, hello.jobs) = (concurrency, jobs.iter().map(|run| (*run).to_owned()).collect());
        self.connection.receive(WorkerFrame::Hello(hello.clone())).expect("the frame is accepted");
    }

    /// Sends no further `hello`. Dropping the connection closes it.
    pub(super) async fn freeze(mut self) -> Connection {
        self.tasks.shutdown().await;
        Arc::into_inner(self.connection).expect("its tasks have ended")
    }

    pub(super) async fn disconnect(self) {
        drop(self.freeze().await);
    }
}
