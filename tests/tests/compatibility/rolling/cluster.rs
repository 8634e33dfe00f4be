//! The recorded installation of 0.4.0, with the workflow `Checkout` added, and a host of each release.

use std::{collections::BTreeMap, fs, process::Command};

use serde_json::{Value, json};
use sprag_tests::host::{Ended, Host, PATIENCE, Place, until, until_none_is_left};

use crate::{
    core::compatibility::{
        fixtures::{Postgres, Release, read},
        operator::assert_includes,
        sessions::wait_for_labels,
    },
    services::workflows::provider::Provider,
};

const ADDED_CONFIG: &str = r#"
[[endpoint]]
name = "checkout"
handlers = ["checkout"]

[handler.checkout]
grant = ["state", "http:PROVIDER"]
config = { provider = "http://PROVIDER" }
# Release 0.4.0 counts a run's wait for a busy machine.
limits.time = "1m"

[handler.orders.limits]
time = "1m"
"#;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Binary {
    Released,
    Current,
}

impl Binary {
    pub(super) fn other(self) -> Self {
        if self == Self::Released { Self::Current } else { Self::Released }
    }

    fn command(self, place: &Place, arguments: &[&str]) -> Command {
        if self == Self::Released { Release::V0_4.command(place, arguments) } else { place.command(arguments) }
    }
}

pub(super) struct Cluster {
    hosts: BTreeMap<Binary, Host>,
    pub(super) place: Place,
    /// The released host's own directory. Without one, a host stops before the other starts.
    second_place: Option<Place>,
    pub(super) postgres: Option<Postgres>,
    pub(super) provider: Provider,
}

impl Cluster {
    /// `storage` is `embedded` or `postgres`. Only the released host has started.
    pub(super) fn taking_turns(storage: &str) -> Self {
        Self::start(storage, None)
    }

    pub(super) fn running_together() -> Self {
        Self::start("postgres", Some(Release::V0_4.unpack("postgres")))
    }

    fn start(storage: &str, second_place: Option<Place>) -> Self {
        let place = Release::V0_4.unpack(storage);
        let postgres = (storage == "postgres").then(|| Postgres::restore(&place));
        let provider = Provider::start();
        let config = place.path().join("sprag.toml");
        fs::write(&config, read(&config) + &ADDED_CONFIG.replace("PROVIDER", &provider.address)).unwrap();
        let workflows = Release::V0_4.unpack_workflows("rust", "postgres");
        fs::copy(workflows.path().join("component.wasm"), place.handler("checkout")).unwrap();
        if let Some(second) = &second_place {
            for file in ["sprag.toml", "database.txt", "handlers/checkout.wasm"] {
                fs::copy(place.path().join(file), second.path().join(file)).unwrap();
            }
        }
        let mut cluster = Self { hosts: BTreeMap::new(), place, second_place, postgres, provider };
        let host = cluster.host(Binary::Released);
        wait_for_labels(host, "overdue", &["1", "timer"]);
        host.outcome("retry-4", "completed");
        cluster
    }

    fn place_of(&self, binary: Binary) -> &Place {
        self.second_place.as_ref().filter(|_| binary == Binary::Released).unwrap_or(&self.place)
    }

    /// Starts the host unless it runs.
    pub(super) fn host(&mut self, binary: Binary) -> &Host {
        if !self.hosts.contains_key(&binary) {
            if self.second_place.is_none() {
                self.stop();
            }
            let place = self.place_of(binary);
            let mut host = place.start(binary.command(place, &["run"]));
            host.ready();
            self.hosts.insert(binary, host);
        }
        &self.hosts[&binary]
    }

    pub(super) fn stop(&mut self) {
        while let Some((_, host)) = self.hosts.pop_first() {
            assert_eq!(host.stop(), Some(0));
        }
    }

    /// Runs a command on this host, with the CLI of the other release.
    #[track_caller]
    pub(super) fn sprag(&mut self, host: Binary, command: &str) -> Ended {
        self.host(host);
        Ended::of(host.other().command(self.place_of(host), &Vec::from_iter(command.split(' ')))).done()
    }

    pub(super) fn wait_until_idle(&mut self, binary: Binary) {
        let host = self.host(binary);
        let active = || {
            let endpoints = host.items("/api/endpoints").into_iter();
            let used = endpoints.filter(|it| it["endpoint"] == "orders" || it["endpoint"] == "checkout");
            used.map(|it| usize::try_from(it["active"].as_u64().unwrap()).unwrap()).sum()
        };
        until_none_is_left("active messages", active, || host.log());
    }

    pub(super) fn wait_for_workflows(&mut self, binary: Binary, filter: &str, total: usize) {
        let host = self.host(binary);
        until(&format!("{binary:?} counts {total} workflows with {filter}"), PATIENCE, || {
            (host.get(&format!("/api/workflows/counts?{filter}"))["total"] == total).then_some(())
        });
    }

    /// Release 0.4.0 scans for each answer, so it is the reference. `writer` has made the last change.
    pub(super) fn assert_hosts_agree(&mut self, writer: Binary, sessions: &[String], step: &str) {
        self.wait_until_idle(writer);
        let answers = BTreeMap::from([writer, writer.other()].map(|binary| (binary, self.answers(binary, sessions))));
        assert_includes(&answers[&Binary::Current], &answers[&Binary::Released], &format!("{step} by {writer:?}"));
    }

    fn answers(&mut self, binary: Binary, sessions: &[String]) -> Value {
        let preview = self.sprag(binary, &format!("forget --json --session {}", sessions.join(" --session "))).json();
        let erased = ["events", "workflows", "parked_messages", "scheduled_messages", "actions"];
        let host = self.host(binary);
        let groups = host.items("/api/groups");
        let mut answers = json!({
            "erasure": erased.map(|kind| &preview["counts"][kind]),
            "groups": groups,
            "blocked": host.items("/api/sessions/blocked"),
            "workflows": host.get("/api/workflows/counts")["by_status"],
        });
        let by_group = groups.iter().map(|group| format!("group={}", group["key"].as_str().unwrap()));
        for filter in by_group.chain(sessions.iter().map(|session| format!("session={session}"))) {
            answers[&filter] = sorted(&host.all_items(&format!("/api/events?limit=1000&{filter}")), "event_id");
        }
        for filter in ["status=waiting", "status=failed", "status=completed", "waiting_for=Approved"] {
            answers[filter] = sorted(&host.all_items(&format!("/api/workflows?limit=1000&{filter}")), "session");
        }
        answers
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (binary, host) in &self.hosts {
                eprintln!("--- {binary:?} ---\n{}", host.log());
            }
        }
    }
}

fn sorted(items: &[Value], field: &str) -> Value {
    let mut values = Vec::from_iter(items.iter().map(|item| item[field].as_str().unwrap()));
    values.sort_unstable();
    json!(values)
}
