//! Sessions that share keys and send slow requests: their updates are serial, and conflicts repeat almost no request.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::AtomicU8},
    time::Duration,
};

use sprag_core::{call, outcome::Outcome};
use sprag_macros::async_trait;
use sprag_transport::MessageSender as _;
use tokio::time::sleep;

use super::{
    cluster::{Application, Cluster, Environment, HostParts, Services, Topology},
    driver::Scenario,
    faults::Fault,
    random::{between, millis, one_in, pick},
    storage::Storage,
    trace::Trace,
    workflows::evidence,
};
use crate::{
    contention::handler::Actions,
    fake_workflow::{FakeHandlers, INVOICE, ORDER, message},
    world::{SOURCE, Script, Setup},
};

/// Enough for 5% to cover the first writes that overtake a request, from which the hosts learn.
const REQUESTS: usize = 80;
/// In these workloads, every writer has read its keys before its only request, so no request may be repeated.
const EXACT_WORKLOADS: [&str; 3] = ["update before the request", "two keys at once", "new keys"];

/// Each has a name, and the actions that its runs choose from. `#` is a number that four consecutive messages share.
const WORKLOADS: [(&str, &[&str]); 8] = [
    ("update before the request", &["random add:a post"]),
    ("update after the request", &["random post add:a", "post add:b add:a", "add:a"]),
    ("update between requests", &["post add:a post", "add:a post", "post add:a"]),
    ("writers without requests", &["add:a post", "add:a"]),
    ("constant key", &["get:setting post", "get:setting add:a post"]),
    ("two keys at once", &["add:a add:b post", "add:b add:a post", "add:a post"]),
    ("second key after a request", &["add:a post add:b post", "add:a post add:b", "post add:b"]),
    ("new keys", &["add:customer# post"]),
];

/// A message in a session of its own.
struct Planned {
    id: String,
    event_type: &'static str,
    /// The actions of a plain run, or of each parallel step.
    runs: Vec<String>,
    delay: Duration,
}

pub(super) struct Conflicts {
    messages: Vec<Planned>,
    has_faults: bool,
    is_exact: bool,
    actions: Arc<Actions>,
    trace: Arc<Trace>,
}

#[async_trait]
impl Application for Conflicts {
    async fn start(self: Arc<Self>, parts: &HostParts) -> Services {
        let actions = Arc::clone(&self.actions);
        let script = Script::new(&parts.setup, move |input, _| Arc::clone(&actions).run_plain(input));
        let handlers = FakeHandlers::new(self.actions.clone(), Arc::clone(&script), Arc::new(AtomicU8::new(1)));
        let operations = parts.operations(&script);
        Services { handlers: Arc::new(handlers), ..Services::new(script, operations) }
    }
}

impl Scenario for Conflicts {
    fn draw(topology: Topology, trace: Arc<Trace>) -> (Environment, Self) {
        let (name, choices) = *pick(&WORKLOADS);
        let latency = *pick(&[20, 200, 1_500]);
        let has_faults = one_in(3);
        let longest_gap = *pick(&[0, latency / 2, latency * 2]);
        trace.count(name);
        trace.log("plan", format_args!("{name}; requests take up to {latency} ms, and gaps {longest_gap} ms"));
        let mut messages = Vec::new();
        while count_requests(&messages) < if has_faults { REQUESTS / 4 } else { REQUESTS } {
            let number = messages.len();
            let (event_type, runs) = *pick(&[(INVOICE, 1), (INVOICE, 1), (INVOICE, 1), (ORDER, 1), (ORDER, 3)]);
            let draw_run = |_| {
                let post = format!("post:{}", between(latency / 2, latency));
                pick(choices).replace("post", &post).replace('#', &(number / 4).to_string())
            };
            messages.push(Planned {
                id: format!("m{number}"),
                event_type,
                runs: (0..runs).map(draw_run).collect(),
                delay: millis(&[(1, longest_gap)]),
            });
        }
        let setup = Setup {
            deliveries: 30,
            growth: one_in(2).then_some(crate::capacity::UNLIMITED),
            concurrency: between(4, 30) as usize,
            ..Setup::default()
        };
        let faults = (0..if has_faults { between(2, 6) } else { 0 }).map(|_| Fault::draw(topology, 30)).collect();
        let is_exact = EXACT_WORKLOADS.contains(&name);
        let scenario = Self { messages, has_faults, is_exact, actions: Arc::default(), trace };
        (Environment { topology, setup, faults }, scenario)
    }

    fn expected_occurrences(_: Topology) -> Vec<&'static str> {
        WORKLOADS.map(|(name, _)| name).into()
    }

    async fn workload(&self, cluster: &Cluster) {
        let source = SOURCE.into();
        for Planned { id, event_type, runs, delay } in &self.messages {
            sleep(*delay).await;
            let body = runs.join("|");
            loop {
                let host = cluster.any_host().await;
                let sending = host.storage.broker.send(&source, vec![message(id, id, event_type, &body)]);
                if let Ok(result) = host.process.run(sending).await {
                    result.expect("the broker takes the message");
                    break;
                }
            }
            self.trace.log("producer", format_args!("{id} is accepted: {event_type} {body}"));
        }
    }

    async fn backlog(&self, storage: &Storage) -> Option<String> {
        storage.backlog().await
    }

    async fn violations(&self, cluster: &Cluster) -> Vec<String> {
        let mut violations = cluster.read(async |storage| self.check_storage(storage).await).await;
        if !self.has_faults {
            violations.extend(self.check_requests());
        }
        violations
    }
}

fn count_requests(messages: &[Planned]) -> usize {
    messages.iter().flat_map(|planned| &planned.runs).map(|run| run.matches("post").count()).sum()
}

impl Conflicts {
    async fn check_storage(&self, storage: &Storage) -> Vec<String> {
        let failed = evidence::events(storage, vec![Outcome::Failed, Outcome::DeadLettered]).await;
        let mut violations = Vec::from_iter(failed.iter().map(|row| format!("failure: {}", row.outcome.event_id)));
        let state = storage.state().await;
        let own = state.iter().filter(|(key, _)| !call::is_key(key));
        let lists = BTreeMap::from_iter(own.map(|(key, list)| (key.as_str(), Vec::from_iter(list.split_whitespace()))));
        for planned in &self.messages {
            for (index, run) in planned.runs.iter().enumerate() {
                violations.extend(self.check_run(&format!("{}/{index}", planned.id), run, &lists));
            }
        }
        violations
    }

    /// A run's position in a list is the value that it must have read, and sent in its later requests.
    fn check_run(&self, name: &str, actions: &str, lists: &BTreeMap<&str, Vec<&str>>) -> Option<String> {
        let mut expected = vec![name.to_owned()];
        for action in actions.split(' ') {
            if let Some(key) = action.strip_prefix("add:") {
                let list = lists.get(key).map_or(&[][..], Vec::as_slice);
                let positions = Vec::from_iter((0..list.len()).filter(|index| list[*index] == name));
                let [position] = positions[..] else {
                    return Some(format!("serial: {name} has updated {key} {} times", positions.len()));
                };
                expected.push(format!("{key}={position}"));
            }
            let has_values = |request: &String| expected.iter().all(|value| request.split(' ').any(|it| it == value));
            if action.starts_with("post") && !self.actions.requests.lock().iter().any(has_values) {
                return Some(format!("serial: no request has {expected:?}"));
            }
        }
        None
    }

    fn check_requests(&self) -> Option<String> {
        let requests = self.actions.requests.lock();
        let needed = count_requests(&self.messages);
        let sent = requests.len();
        (0..needed).for_each(|_| self.trace.count("needed request"));
        (needed..sent).for_each(|_| self.trace.count("extra request"));
        let mut seen = BTreeSet::new();
        if let Some(repeated) = requests.iter().find(|request| !seen.insert(*request)) {
            return Some(format!("requests: `{repeated}` was sent twice"));
        }
        let allowed = if self.is_exact { needed } else { needed * 105 / 100 };
        (sent > allowed).then(|| format!("requests: {sent} were sent for {needed}"))
    }
}
