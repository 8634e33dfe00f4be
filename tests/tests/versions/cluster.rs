//! Versions on two hosts that share the PostgreSQL engine.

use std::{collections::BTreeMap, fs, thread};

use serde_json::{Value, json};
use sprag_core::ids::Digest;
use sprag_testkit::databases::{Client, Database, migrated_database};
use sprag_tests::{
    flow,
    host::{Host, Place, guest, until_none_is_left},
    orders::{order, version, version_claiming},
};
use tokio::runtime::Runtime;

use super::{
    CONFIG, HISTORY, SHADOW_REPORT, array, audit_verbs, completed_by, deploy, difference, differences, digest,
    in_order,
    load::{Load, SESSIONS},
    release, run, session_state, states, wait_for, wait_for_states, wait_for_version,
};

struct Cluster {
    /// `None` while the host is down.
    hosts: [Option<Host>; 2],
    places: [Place; 2],
    client: Client,
    database: Database,
    runtime: Runtime,
}

impl Cluster {
    /// Each host has its own configuration, and `component` in its handlers folder.
    fn start(configs: [&str; 2], component: &[u8]) -> Self {
        let runtime = flow::runtime();
        let database = runtime.block_on(migrated_database());
        let places = configs.map(|config| {
            let store = "engine = 'db'\n[store.db]\nkind = 'postgres'\nurl = 'file:database.txt'";
            let place = Place::new(&format!("{config}{store}"), &[]);
            flow::set_url(&place, database.url());
            fs::write(place.handler("orders"), component).unwrap();
            place
        });
        let hosts = places.each_ref().map(|place| Some(place.run()));
        Self { hosts, places, client: runtime.block_on(database.client()), database, runtime }
    }

    fn host(&self, index: usize) -> &Host {
        self.hosts[index].as_ref().unwrap()
    }

    fn kill(&mut self, index: usize) {
        self.hosts[index].take().unwrap().kill();
        flow::execute(&self.runtime, &self.client, flow::EXPIRE_CLAIMS);
    }

    fn restart(&mut self, index: usize) {
        self.hosts[index] = Some(self.places[index].run());
    }

    /// Waits until every session has applied this round.
    #[track_caller]
    fn wait_for_round(&self, round: usize) {
        let sessions = || flow::books(&self.runtime, &self.client, "orders");
        let applied = |state: &String| serde_json::from_str::<Value>(state).unwrap()["applied"].as_u64().unwrap();
        let left = || SESSIONS * round - sessions().values().map(|it| round.min(applied(it) as usize)).sum::<usize>();
        until_none_is_left(&format!("round {round} is applied"), left, || format!("{:#?}", sessions()));
    }

    /// Waits until every session has applied a round that is sent after this call, and returns that round.
    #[track_caller]
    fn catch_up(&self, load: &Load) -> usize {
        let round = load.next_round();
        self.wait_for_round(round);
        round
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if thread::panicking() {
            for (index, place) in self.places.iter().enumerate() {
                let log = fs::read_to_string(place.path().join("host.log"));
                eprintln!("--- host {index} ---\n{}", log.unwrap_or_else(|error| error.to_string()));
            }
        }
    }
}

/// The totals of each session's invoices. Fails if an invoice is missing, repeated or out of order.
fn invoice_totals(host: &Host) -> BTreeMap<String, Vec<usize>> {
    let mut totals = BTreeMap::<String, Vec<usize>>::new();
    for message in host.all_items("/api/peek?entity=invoices&limit=1000") {
        let invoice: Value = serde_json::from_str(message["body"].as_str().unwrap()).unwrap();
        let session = totals.entry(message["session"].as_str().unwrap().to_owned()).or_default();
        session.push(invoice["total"].as_u64().unwrap() as usize);
        assert_eq!(invoice["position"], session.len(), "{message}");
    }
    totals
}

#[test]
fn forget_erases_the_headings_of_a_shared_shadow_report() {
    let cluster = Cluster::start([CONFIG; 2], &version("round-down"));
    wait_for(cluster.host(0), HISTORY, |history| array(&history["hosts"]).len() == 2);
    deploy(&cluster.places[0], "round-up", "--shadow");
    super::trials::check_erasure_of_headings(cluster.host(0), &cluster.places[1]);
}

#[test]
fn a_host_that_lacks_a_grant_reports_it_and_processes_nothing() {
    // The folder's version claims `wasi` and needs no grant. It would fail an order.
    let without_grant = CONFIG.replace(r#"grant = ["state"]"#, "");
    let mut cluster = Cluster::start([CONFIG, &without_grant], &fs::read(guest("test-wasi")).unwrap());
    wait_for(cluster.host(0), HISTORY, |history| array(&history["hosts"]).len() == 2);
    let component = version_claiming("round-down", "wasi");
    fs::write(cluster.places[0].path().join("orders.wasm"), &component).unwrap();
    let ended = run(&cluster.places[0], "deploy orders.wasm");
    assert_eq!(ended.code, Some(1), "{ended:?}");

    let names_the_grant = |reason: &Value| reason.as_str().is_some_and(|reason| reason.contains("state"));
    wait_for(cluster.host(0), HISTORY, |history| {
        let hosts = array(&history["hosts"]);
        hosts.iter().any(|host| host["version"].is_null() && names_the_grant(&host["error"]))
            && hosts.iter().any(|host| host["version"] == 2 && host["error"].is_null())
    });
    wait_for(cluster.host(1), "/api/health", |health| {
        health["ready"] == false && array(&health["checks"]).iter().any(|check| names_the_grant(&check["reason"]))
    });

    // The host without the grant is alone when the messages arrive.
    assert_eq!(cluster.hosts[0].take().unwrap().stop(), Some(0));
    let message = |session: &str, position| {
        let mut message = order(session, position);
        message["type"] = json!("wasi");
        message
    };
    let sessions = ["a", "b", "c", "d"];
    for position in 1..=3 {
        cluster.host(1).send("orders", &sessions.map(|session| message(session, position)));
    }
    cluster.restart(0);
    for session in sessions {
        assert_eq!(completed_by(cluster.host(0), &format!("{session}-3")), Digest::of(&component).to_string());
        assert_eq!(session_state(cluster.host(0), session), in_order(3, 597));
    }

    release(&cluster.places[1], "rollback orders");
    cluster.hosts[1].as_mut().unwrap().ready();
    wait_for_version(cluster.host(1), 1);
}

mod stress {
    use super::*;

    /// The host that accepts each command is killed right afterwards. The commands do not wait, because a killed host stays
    /// listed for 15 seconds.
    #[test]
    fn shadow_promotion_canary_and_rollback_apply_each_message_once_under_kills() {
        let mut cluster = Cluster::start([CONFIG; 2], &version("round-down"));
        let load = Load::start(&cluster.database);
        cluster.catch_up(&load);

        // A shadow trial names the total, and neither the invoice's random id nor its time.
        assert_eq!(deploy(&cluster.places[0], "round-up", "--shadow --no-wait")["version"], 2);
        cluster.kill(0);
        wait_for(cluster.host(1), SHADOW_REPORT, |report| report["types"][0]["compared"].as_u64() > Some(0));
        cluster.restart(0);
        let last_shadow_round = cluster.catch_up(&load);
        let report =
            wait_for(cluster.host(0), SHADOW_REPORT, |report| report["types"][0]["compared"].as_u64() > Some(0));
        assert_eq!(differences(&report), ["published total", "state total"], "{report}");
        let (orders, published) = (&report["types"][0], difference(&report, "published"));
        assert!(orders["inconclusive"] == 0 && published["count"] == orders["compared"], "{report}");
        assert_eq!(published["subject"], "Invoice to invoices");
        let example = &published["examples"][0];
        assert!(example["live"] == "199" && example["candidate"] == "200", "{report}");

        release(&cluster.places[1], "promote orders --no-wait");
        cluster.kill(1);
        wait_for_version(cluster.host(0), 2);
        let first_promoted_round = load.next_round();
        cluster.restart(1);
        cluster.catch_up(&load);

        // A failing canary is withdrawn. The second kill can interrupt the resubmission of its events.
        assert_eq!(deploy(&cluster.places[0], "fail", "--canary 50% --no-wait")["version"], 3);
        cluster.kill(0);
        cluster.restart(0);
        let history = wait_for_states(cluster.host(0), "3 withdrawn, 2 live, 1 inactive");
        wait_for(cluster.host(0), "/api/audit?verb=withdraw-canary", |audit| audit["items"][0].is_object());
        cluster.kill(1);
        assert!(history["versions"][0]["withdrawn_because"].is_string() && history["trial"].is_null(), "{history}");
        cluster.restart(1);
        let last_promoted_round = cluster.catch_up(&load);

        assert_eq!(release(&cluster.places[0], "rollback orders --to 1 --no-wait")["version"], 1);
        cluster.kill(0);
        wait_for_version(cluster.host(1), 1);
        let first_restored_round = load.next_round();
        cluster.restart(0);
        cluster.catch_up(&load);

        let rounds = load.stop();
        cluster.wait_for_round(rounds);
        let host = cluster.host(0);
        flow::settle_after_outage(&cluster.runtime, &cluster.client, host);
        let invoices = invoice_totals(host);
        assert_eq!(invoices.len(), SESSIONS);
        for (session, totals) in invoices {
            assert_eq!(totals.len(), rounds, "{session}");
            assert_eq!(session_state(host, &session), in_order(rounds, totals.iter().sum()), "{session}");
            // Between these periods, the hosts are switching.
            for (first, last, total) in [
                (1, last_shadow_round, 199),
                (first_promoted_round, last_promoted_round, 200),
                (first_restored_round, rounds, 199),
            ] {
                assert!(
                    totals[first - 1..last].iter().all(|it| *it == total),
                    "{session}, {first} to {last}: {totals:?}"
                );
            }
        }

        let events = host.all_items("/api/events?limit=1000");
        assert_eq!(events.len(), rounds * SESSIONS);
        assert_eq!(events.iter().find(|event| event["outcome"] != "completed"), None);
        let failed_on_canary = |event: &&Value| {
            let detail = host.get(&format!("/api/events/{}", event["event_id"].as_str().unwrap()));
            array(&detail["history"]).iter().any(|run| run["outcome"] == "failed" && run["digest"] == digest("fail"))
        };
        let resubmitted = events.iter().filter(|event| event["attempts"] != 1).filter(failed_on_canary).count();
        assert!(resubmitted >= 2, "{resubmitted} events failed on the canary");
        assert_eq!(states(&host.get(HISTORY)), "3 withdrawn, 2 inactive, 1 live");
        assert_eq!(audit_verbs(host), ["deploy-shadow", "promote", "deploy-canary", "withdraw-canary", "rollback"]);
        assert!(cluster.hosts.iter().flatten().all(|host| !host.log().contains("panicked")));
        eprintln!("{} orders were applied once and in order, {resubmitted} after failing on the canary", events.len());
    }
}
