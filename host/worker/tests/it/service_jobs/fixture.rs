//! A host with a service's endpoint, and a fake worker that a test drives frame by frame.

use std::{collections::BTreeSet, ops::Deref, sync::Arc, time::Duration};

use serde_json::Value;
use sprag_core::{
    ids::{Digest, EndpointName, EventType, HandlerName},
    outcome::{Failure, Outcome},
};
use sprag_macros::async_trait;
use sprag_runtime::{HandlerConfig, RunInput, RunOutput, Service};
use sprag_store::membership::Membership;
use sprag_worker::{
    config::UNLIMITED_CONCURRENCY,
    handlers::{Handler, Handlers, Resolved},
    services::{Cause, Connection, FrameLimits, Frames, Hello, HostFrame, Hub, HubConfig, JobResult, WorkerFrame},
};
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::{
    waiting::{is_time_virtual, wait_limit},
    world::{Bench, Setup, World},
};

/// Stands for the runtime's registry, in which a service claims every type.
#[derive(Clone)]
pub(crate) struct ServiceHandler {
    service: Arc<Service>,
    changes: watch::Sender<u64>,
}

impl ServiceHandler {
    pub(crate) fn new(config: HandlerConfig) -> Self {
        Self { service: Arc::new(Service::new(config)), changes: watch::Sender::new(0) }
    }
}

#[async_trait]
impl Handler for ServiceHandler {
    fn name(&self) -> &HandlerName {
        self.service.name()
    }

    fn digest(&self) -> Digest {
        self.service.digest()
    }

    async fn run(&self, _: RunInput) -> RunOutput {
        panic!("a service's messages go to its hub")
    }

    fn service(&self) -> Option<&Service> {
        Some(&self.service)
    }
}

impl Handlers for ServiceHandler {
    fn resolve(&self, _: &EndpointName, _: &[EventType]) -> Resolved {
        Resolved::Handler(Arc::new(self.clone()))
    }

    fn is_ready(&self, _: &EndpointName) -> bool {
        true
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }
}

pub(super) fn service_config() -> HandlerConfig {
    let mut config = HandlerConfig { service: true, ..HandlerConfig::named("jobs") };
    config.limits.time = Duration::from_secs(300);
    config.limits.recording = 0;
    config
}

/// Its hub outlasts a restart of the delivery loop, so workers stay connected.
pub(super) struct ServiceWorld {
    world: World,
    hub: Arc<Hub>,
    maintenance: JoinSet<()>,
}

impl Deref for ServiceWorld {
    type Target = World;

    fn deref(&self) -> &World {
        &self.world
    }
}

impl ServiceWorld {
    pub(super) async fn start(bench: Bench, setup: Setup) -> Self {
        let setup = Setup { concurrency: UNLIMITED_CONCURRENCY, ..setup };
        let mut world = World::build(bench, setup, |_, _| std::future::pending()).await;
        let hub = Hub::new(HubConfig {
            handler: "jobs".into(),
            store: Arc::clone(&world.store),
            host: Membership::generate().id(),
            // On real time, no lease may lapse during a test.
            lease: Duration::from_secs(if is_time_virtual() { 3 } else { 300 }),
            limits: FrameLimits { max_run_bytes: 1 << 20, max_result_bytes: 1 << 20, max_messages: 1_000 },
        });
        world.endpoint.service = Some(Arc::clone(&hub));
        let mut maintenance = JoinSet::new();
        maintenance.spawn(Arc::clone(&hub).maintain());
        let world = Self { world, hub, maintenance };
        world.restart().await;
        world
    }

    pub(super) async fn restart(&self) {
        self.try_go_with(Arc::new(ServiceHandler::new(service_config()))).await.expect("the host starts");
    }

    pub(super) async fn connect(&self, name: &str, types: &[&str], concurrency: u32) -> FakeWorker {
        let hello = Hello {
            worker: name.to_owned(),
            connection: 1,
            name: None,
            types: types.iter().map(|name| EventType::from(*name)).collect(),
            concurrency,
            jobs: BTreeSet::new(),
        };
        let (connection, frames) = self.hub.connect(hello.clone()).await.expect("the worker is accepted");
        let (connection, (sender, received)) = (Arc::new(connection), mpsc::unbounded_channel());
        let mut tasks = JoinSet::new();
        tasks.spawn(forward(frames, sender));
        tasks.spawn(keep_lease(Arc::clone(&connection), hello));
        FakeWorker { connection, received, _tasks: tasks }
    }

    /// Waits until the event has failed, and returns its error.
    pub(super) async fn failure(&self, event: &str) -> Failure {
        self.until_outcome(event, Outcome::Failed).await;
        self.row(event).await.and_then(|row| row.outcome.error).expect("a failed event has an error")
    }

    pub(super) async fn end(self) {
        assert!(self.stop().await.is_empty(), "nothing is left running");
        self.hub.close().await;
        drop(self.maintenance);
        self.world.end().await;
    }
}

async fn forward(mut frames: Frames, sender: mpsc::UnboundedSender<HostFrame>) {
    while let Ok(frame) = frames.next().await {
        if !matches!(frame, HostFrame::Welcome { .. }) && sender.send(frame).is_err() {
            return;
        }
    }
}

/// Only a connection's first `hello` has to list the worker's jobs.
async fn keep_lease(connection: Arc<Connection>, hello: Hello) {
    while connection.receive(WorkerFrame::Hello(hello.clone())).is_ok() {
        sleep(Duration::from_millis(500)).await;
    }
}

/// Dropping it is a crash of its process.
pub(super) struct FakeWorker {
    connection: Arc<Connection>,
    received: mpsc::UnboundedReceiver<HostFrame>,
    _tasks: JoinSet<()>,
}

pub(super) struct ReceivedJob {
    pub(super) run: String,
    pub(super) types: Vec<EventType>,
    pub(super) event: Value,
}

impl FakeWorker {
    async fn next_frame(&mut self) -> HostFrame {
        timeout(wait_limit(), self.received.recv()).await.expect("a frame arrives").expect("the connection is open")
    }

    /// Passes over the `done` frames of earlier jobs.
    pub(super) async fn next_job(&mut self) -> ReceivedJob {
        loop {
            if let HostFrame::Run { run, types, event, .. } = self.next_frame().await {
                return ReceivedJob { run, types, event: serde_json::from_slice(&event).expect("it is JSON") };
            }
        }
    }

    pub(super) async fn expect_done(&mut self, job: &ReceivedJob) {
        assert_eq!(self.next_frame().await, HostFrame::Done { run: job.run.clone() });
    }

    pub(super) fn has_frame(&self) -> bool {
        !self.received.is_empty()
    }

    pub(super) fn answer(&self, job: &ReceivedJob, result: &Value) {
        self.answer_with(job, JobResult { body: result.to_string().into(), is_repeat: false, cause: None });
    }

    pub(super) fn answer_because(&self, job: &ReceivedJob, result: &Value, cause: Option<Cause>) {
        self.answer_with(job, JobResult { body: result.to_string().into(), is_repeat: false, cause });
    }

    pub(super) fn answer_with(&self, job: &ReceivedJob, result: JobResult) {
        self.connection.receive(WorkerFrame::Result { run: job.run.clone(), result }).expect("the frame is accepted");
    }
}
