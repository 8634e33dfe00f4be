//! Runs the [`Requests`] workload during a canary, which is then promoted, rolled back or withdrawn automatically.
//!
//! Two versions of a component are really deployed and loaded, so the product routes by their digests and types. The
//! simulated handler runs in their place.

use std::{fs, future::pending, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use sprag_api::{
    releases::{Component, Deploy, Promote, Releases as _, Rollback},
    shared::SharedState,
};
use sprag_core::{
    effect::HistoryLine,
    ids::{Digest, EndpointName, EventId, EventType, HandlerName},
    machine::Arrival,
    outcome::{Outcome, kind},
    run::End,
    time::Timestamp,
};
use sprag_endpoints::{EndpointDirectory, MessageMasking};
use sprag_macros::async_trait;
use sprag_releases::{HandlerVersions, MigrationCheck, ReleaseContext, ReleaseService, VersionsConfig};
use sprag_runtime::{
    HandlerConfig, PoolMode, Registry, RunInput, RunOutput, Runtime, RuntimeConfig, registry::EndpointHandlers,
};
use sprag_store::membership::Membership;
use sprag_worker::handlers::{Handler, Handlers, Resolved, Subject};
use tokio::{sync::watch, time::sleep};

use super::{
    cluster::{Application, Cluster, Environment, Host, HostParts, Services, Topology},
    driver::Scenario,
    random::{between, choose, millis, one_in},
    requests::{
        Requests, Version,
        plan::{Plan, RunResult},
    },
    storage::Storage,
    trace::Trace,
};
use crate::{
    assembly::seal,
    world::{ENDPOINT, Scripts, operator},
};

const HANDLER: &str = "h";
/// Both components claim this type.
const COMMON_TYPE: &str = "Order";
/// Only the candidate claims this one.
const NEW_TYPE: &str = "Shipment";
/// Sessions of their own, so that a canary gets a part of many events.
const SESSIONS: [&str; 16] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l", "m", "n", "o", "p"];
const POLL: Duration = Duration::from_secs(1);

pub(super) struct Canaries {
    requests: Arc<Requests>,
    runtime: Runtime,
    live: Bytes,
    candidate: Bytes,
    is_promoted: bool,
    /// From the last request to the promotion or rollback.
    delay: Duration,
    last_seen_active: Mutex<Timestamp>,
}

#[async_trait]
impl Application for Canaries {
    async fn start(self: Arc<Self>, parts: &HostParts) -> Services {
        let versions = self.open_versions(parts).await;
        let router = versions.router();
        let directory = EndpointDirectory::new(vec![parts.endpoint.clone()], vec![parts.endpoint.transport.clone()]);
        let (service, tasks) = versions.into_service(ReleaseContext {
            masking: MessageMasking::new(parts.setup.masks.clone(), directory.clone()),
            directory,
            seal: seal(),
            signals: Default::default(),
            schedules: Vec::new(),
        });
        let script = self.requests.script(parts, Version::Live);
        let operations = parts.operations(&script);
        let handlers = Arc::new(SimulatedVersions {
            router,
            candidate_digest: Digest::of(&self.candidate),
            live: Scripts(script),
            candidate: Scripts(self.requests.script(parts, Version::Candidate)),
        });
        let background = tasks.run(Arc::clone(&operations.actions), Box::pin(pending()));
        Services { handlers, operations, releases: Some(service), hub: None, background }
    }
}

impl Scenario for Canaries {
    fn draw(topology: Topology, trace: Arc<Trace>) -> (Environment, Self) {
        let (mut environment, _) = Plan::draw(topology);
        environment.faults.iter_mut().for_each(|fault| fault.nth *= 3);
        let is_promoted = one_in(4);
        // Only many events, with failures on the candidate alone, are evidence enough for a withdrawal.
        let is_broken = !is_promoted && one_in(3);
        let count = if is_broken { 24 } else { between(4, 8) };
        let mut plan = Plan::draw_requests(count, environment.setup.inbox, true);
        for (event, session) in plan.events.iter_mut().zip(SESSIONS.into_iter().cycle()) {
            if is_broken || one_in(2) {
                event.runs.clear();
            }
            if is_broken || !is_promoted && one_in(2) {
                event.on_candidate = Some(choose(&[(1, RunResult::Failed), (1, RunResult::DeadLetter)]));
            }
            if !is_broken && one_in(4) {
                event.on_candidate = Some(RunResult::Handoff).filter(|_| !is_promoted);
                event.deadline = Some(millis(&[(1, 100)]));
            }
            let event_type = if !is_broken && one_in(5) { NEW_TYPE } else { COMMON_TYPE };
            for request in plan.requests.iter_mut().filter(|request| request.id == event.id) {
                request.session = session;
                request.event_type = event_type;
            }
        }
        let requests = Arc::new(Requests::new(plan, trace));
        requests.is_operator_on_duty.send_replace(one_in(3));
        let cache_dir = Some(Path::new(env!("CARGO_TARGET_TMPDIR")).join("../tests-compiled"));
        let config = RuntimeConfig { cache_dir, pool: PoolMode::Off, ..RuntimeConfig::default() };
        let scenario = Self {
            requests,
            runtime: Runtime::new(config).expect("the runtime starts"),
            live: component(COMMON_TYPE),
            candidate: component(&format!("{COMMON_TYPE} {NEW_TYPE}")),
            is_promoted,
            delay: millis(&[(1, 500), (2, 8_000)]),
            last_seen_active: Mutex::default(),
        };
        (environment, scenario)
    }

    fn expected_occurrences(_: Topology) -> Vec<&'static str> {
        vec!["promotion", "rollback", "automatic withdrawal", "new type during the canary", "expired handoff"]
    }

    async fn workload(&self, cluster: &Cluster) {
        let caller = operator();
        let canary = Deploy { canary: Some("40%".parse().expect("a percentage")), ..Deploy::default() };
        for (name, bytes, request) in [("deploy", &self.live, Deploy::default()), ("canary", &self.candidate, canary)] {
            let components = || vec![Component { name: HANDLER.into(), bytes: bytes.clone() }];
            cluster
                .insist(name, async |host| releases(host).deploy(components(), request.clone(), &caller).await)
                .await;
        }
        while !self.is_canary_active(cluster).await {
            sleep(POLL).await;
        }
        self.requests.workload(cluster).await;
        sleep(self.delay).await;
        let ending = match (self.is_canary_active(cluster).await, self.is_promoted) {
            (false, _) => "automatic withdrawal",
            (true, true) => "promotion",
            (true, false) => "rollback",
        };
        self.requests.trace.count(ending);
        cluster.insist("end the canary", async |host| self.end_canary(host).await).await;
        // The hosts resubmit the canary's failures meanwhile.
        sleep(5 * POLL).await;
        self.requests.is_operator_on_duty.send_replace(true);
    }

    async fn background(&self, cluster: &Cluster) {
        self.requests.background(cluster).await;
    }

    async fn backlog(&self, storage: &Storage) -> Option<String> {
        self.requests.backlog(storage).await
    }

    async fn violations(&self, cluster: &Cluster) -> Vec<String> {
        let mut violations = self.requests.violations(cluster).await;
        let active_until = *self.last_seen_active.lock();
        let plan = &self.requests.plan;
        for event in plan.events.iter().filter(|it| plan.requests_of(it).any(|it| it.event_type == NEW_TYPE)) {
            let history = cluster.read(async |storage| storage.history(&event.id).await).await;
            for line in history.iter().filter(|line| line.at < active_until) {
                self.requests.trace.count("new type during the canary");
                let has_no_handler =
                    line.error.as_ref().is_some_and(|error| error.kind == sprag_core::outcome::kind::NO_HANDLER);
                if has_no_handler || line.outcome == Some(Outcome::Unsupported) {
                    violations.push(format!("routing: {} was unsupported while a canary claimed its type", event.id));
                }
            }
        }
        for event in &plan.events {
            let history = cluster.read(async |storage| storage.history(&event.id).await).await;
            violations
                .extend(self.check_withdrawal(&history).err().map(|text| format!("withdrawal: {} {text}", event.id)));
        }
        violations
    }
}

impl Canaries {
    /// A handoff has committed, so only a person or the retry policy may run its event again.
    fn check_withdrawal(&self, history: &[HistoryLine]) -> Result<(), &'static str> {
        let outcomes = Vec::from_iter(history.iter().filter(|line| line.outcome.is_some()));
        for (index, line) in outcomes.iter().enumerate() {
            if line.error.as_ref().is_some_and(|error| error.kind == kind::HANDOFF_EXPIRED) {
                self.requests.trace.count("expired handoff");
                if outcomes.get(index + 1).is_some_and(|next| next.by.as_deref() == Some("sprag")) {
                    return Err("was resubmitted after its handoff had committed");
                }
            }
        }
        Ok(())
    }

    async fn open_versions(&self, parts: &HostParts) -> HandlerVersions {
        loop {
            let config = VersionsConfig {
                membership: Membership::generate(),
                state: SharedState::new(Arc::clone(&parts.endpoint.store)),
                is_shared: parts.setup.shares_limits,
                group: None,
                runtime: self.runtime.clone(),
                registry: Registry::new(vec![EndpointHandlers { endpoint: ENDPOINT.into(), handlers: None }]),
                configs: Arc::new(|_| HandlerConfig { grant: vec!["state".into()], ..HandlerConfig::named(HANDLER) }),
                migrations: Arc::new(NoMigrations),
                handlers_folder: parts.data_folder.join("handlers"),
                file_policy: sprag_releases::FilePolicy::Decline,
                data_folder: parts.data_folder.clone(),
                has_scanned: watch::channel(true).1,
            };
            match HandlerVersions::open(config).await {
                Ok(versions) => return versions,
                Err(error) => self.requests.trace.log(&parts.process.name, format_args!("cannot start: {error}")),
            };
            sleep(POLL).await;
        }
    }

    async fn is_canary_active(&self, cluster: &Cluster) -> bool {
        let asked_at = sprag_clock::now();
        let history =
            cluster.insist("history", async |host| releases(host).handler_history(&HANDLER.into()).await).await;
        let is_active = history.trial.is_some_and(|trial| trial.is_active);
        if is_active {
            *self.last_seen_active.lock() = asked_at;
        }
        is_active
    }

    /// Can be repeated after a lost response.
    async fn end_canary(&self, host: &Host) -> sprag_api::Result<()> {
        let name = HANDLER.into();
        if releases(host).handler_history(&name).await?.trial.is_none() {
            return Ok(());
        }
        if self.is_promoted {
            releases(host).promote(&name, Promote::default(), &operator()).await?;
        } else {
            releases(host).rollback(&name, Rollback { to: Some(1), ..Rollback::default() }, &operator()).await?;
        }
        Ok(())
    }
}

fn releases(host: &Host) -> &ReleaseService {
    host.releases.as_ref().expect("this scenario's hosts store handler versions")
}

/// The test guest `orders`, whose data has a padded setting with the types that it claims.
fn component(types: &str) -> Bytes {
    const SETTING: &[u8] = b"@types=";
    const WIDTH: usize = 41;
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../guests/out/test-orders.wasm");
    let mut bytes = fs::read(path).unwrap_or_else(|error| panic!("{path}: {error}: run guests/test/build first"));
    let position = bytes.windows(SETTING.len()).position(|it| it == SETTING).expect("the guest has the setting");
    bytes[position + SETTING.len()..][..WIDTH].copy_from_slice(format!("{types:WIDTH$}").as_bytes());
    bytes.into()
}

struct NoMigrations;

#[async_trait]
impl MigrationCheck for NoMigrations {
    async fn pending(&self, _: &[EndpointName], _: Option<&str>) -> Vec<String> {
        Vec::new()
    }
}

/// The product's router, with the simulated handler in the place of each component.
struct SimulatedVersions {
    router: Arc<dyn Handlers>,
    candidate_digest: Digest,
    live: Scripts,
    candidate: Scripts,
}

impl Handlers for SimulatedVersions {
    fn resolve(&self, endpoint: &EndpointName, names: &[EventType]) -> Resolved {
        self.router.resolve(endpoint, names)
    }

    fn select_version(&self, endpoint: &EndpointName, resolved: Resolved, subject: Subject<'_>) -> Resolved {
        let selected = match self.router.select_version(endpoint, resolved, subject) {
            Resolved::Handler(handler) => handler,
            other => return other,
        };
        let scripts = if selected.digest() == self.candidate_digest { &self.candidate } else { &self.live };
        let Resolved::Handler(script) = scripts.resolve(endpoint, &[COMMON_TYPE.into()]) else {
            unreachable!("a script claims every type")
        };
        Resolved::Handler(Arc::new(SimulatedVersion { selected, script }))
    }

    fn note_stranded(&self, endpoint: &EndpointName, arrival: &Arrival) {
        self.router.note_stranded(endpoint, arrival);
    }

    fn is_ready(&self, endpoint: &EndpointName) -> bool {
        self.router.is_ready(endpoint)
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.router.changes()
    }

    fn event_types(&self, endpoint: &EndpointName) -> Vec<EventType> {
        self.router.event_types(endpoint)
    }
}

struct SimulatedVersion {
    selected: Arc<dyn Handler>,
    script: Arc<dyn Handler>,
}

#[async_trait]
impl Handler for SimulatedVersion {
    fn name(&self) -> &HandlerName {
        self.selected.name()
    }

    fn digest(&self) -> Digest {
        self.selected.digest()
    }

    fn can_run_ahead(&self) -> bool {
        self.script.can_run_ahead()
    }

    async fn run(&self, input: RunInput) -> RunOutput {
        self.script.run(input).await
    }

    fn note_result(&self, event: &EventId, end: &End) {
        self.selected.note_result(event, end);
    }
}
