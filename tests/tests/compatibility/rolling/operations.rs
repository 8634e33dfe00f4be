//! Each release repairs, moves, erases and purges what the other has written, and both then give the same answers.

use std::fs;

use serde_json::{Value, json};

use super::cluster::{Binary, Cluster};
use crate::core::compatibility::{fixtures::next_number, sessions::wait_for_labels};

#[test]
#[ignore = "needs the binary of release 0.4.0"]
fn the_embedded_engine_survives_rollbacks() {
    operate(&mut Cluster::taking_turns("embedded"));
}

#[test]
#[ignore = "needs the binary of release 0.4.0"]
fn postgresql_survives_rollbacks() {
    operate(&mut Cluster::taking_turns("postgres"));
}

/// The released host runs throughout, with the statements that it has prepared before the migration.
#[test]
#[ignore = "needs the binary of release 0.4.0"]
fn both_releases_operate_on_postgresql_together() {
    operate(&mut Cluster::running_together());
}

fn operate(cluster: &mut Cluster) {
    for writer in [Binary::Current, Binary::Released] {
        let mut round = Round { cluster, writer, operator: writer.other() };
        round.write();
        round.repair();
        round.deploy();
        round.forget();
        round.purge();
    }
    cluster.stop();
}

struct Round<'a> {
    cluster: &'a mut Cluster,
    writer: Binary,
    operator: Binary,
}

impl Round<'_> {
    fn session(&self, name: &str) -> String {
        format!("{:?}-{name}", self.writer)
    }

    fn compare(&mut self, writer: Binary, step: &str) {
        let sessions = ["done", "skipped", "erased", "declined", "moved"].map(|name| self.session(name));
        self.cluster.assert_hosts_agree(writer, &sessions, step);
    }

    fn send(&mut self, session: &str, event_type: &str, body: Value, outcome: &str) -> Value {
        let id = format!("event-{}", next_number());
        let message = json!({ "id": id, "session": self.session(session), "type": event_type, "body": body });
        let host = self.cluster.host(self.writer);
        host.send(if event_type == "Order" { "orders" } else { "checkout" }, &[message]);
        host.outcome(&id, outcome)
    }

    fn write(&mut self) {
        let database = if self.cluster.postgres.is_some() { "main" } else { "embedded" };
        for name in ["done", "skipped", "erased"] {
            // A call that commits in a handler's SQL transaction.
            let session = self.session(name);
            let path = format!("/api/call/orders?type=Order&session={session}&timeout=1m");
            let body = json!({ "label": session, "action": "book", "database": database });
            self.cluster.host(self.writer).api().post(&path, &session, &body).unwrap().ok();
        }
        for name in ["skipped", "erased"] {
            self.send(name, "Order", json!({ "label": "", "action": "report" }), "failed");
            self.send(name, "Order", json!({ "label": "parked" }), "deferred");
        }
        for name in ["moved", "erased"] {
            self.send(name, "Checkout", json!(["count", "timeout"]), "completed");
        }
        self.cluster.provider.decline(&self.session("declined/charge"));
        let declined = json!({ "session": self.session("declined"), "type": "Checkout", "body": ["charge"] });
        self.cluster.host(self.writer).send("checkout", &[declined]);
        self.cluster.wait_for_workflows(self.writer, "status=failed", 1);
        self.cluster.wait_for_workflows(self.writer, "status=waiting", 2);
        self.compare(self.writer, "writes");
    }

    fn repair(&mut self) {
        self.cluster.provider.accept(&self.session("declined/charge"));
        for (name, command) in [("declined", "resubmit"), ("skipped", "skip")] {
            let path = format!("/api/groups?session={}", self.session(name));
            let groups = self.cluster.host(self.operator).items(&path);
            let key = groups[0]["key"].as_str().unwrap();
            self.cluster.sprag(self.operator, &format!("{command} --group {key} --reason repaired"));
        }
        let completed = format!("status=completed&session={}", self.session("declined"));
        self.cluster.wait_for_workflows(self.operator, &completed, 1);
        let skipped = self.session("skipped");
        wait_for_labels(self.cluster.host(self.operator), &skipped, &[&skipped, "parked"]);
        self.compare(self.operator, "repairs");
    }

    /// The writer has to load the component from the engine, and continue a workflow that the operator has moved.
    fn deploy(&mut self) {
        let mut component = fs::read(self.cluster.place.handler("checkout")).unwrap();
        // An empty custom section changes the digest.
        component.extend([0, 2, 1, b'a' + self.operator as u8]);
        let file = self.cluster.place.path().join("checkout.wasm");
        fs::write(&file, component).unwrap();
        let deployed = self.cluster.sprag(self.operator, &format!("deploy {} --json", file.display())).json();
        let digest = deployed["handlers"][0]["digest"].as_str().unwrap();
        for binary in [self.operator, self.writer] {
            self.cluster.wait_for_workflows(binary, &format!("status=waiting&digest={digest}"), 2);
        }
        assert_eq!(self.send("moved", "Approved", json!(1), "completed")["digest"], digest);
        self.cluster.wait_for_workflows(self.writer, "status=waiting", 1);
        self.compare(self.writer, "a signal after a deployment");
    }

    fn forget(&mut self) {
        let session = self.session("erased");
        let command = format!("forget --session {session} --reason requested --yes --json");
        let counts = self.cluster.sprag(self.operator, &command).json()["counts"].take();
        for kind in ["call_answers", "workflows", "parked_messages", "scheduled_messages"] {
            assert_eq!(counts[kind], 1, "{kind}: {counts}");
        }
        self.compare(self.operator, "an erasure");
        let page = self.cluster.host(self.writer).api().get(&format!("/api/sessions/detail?session={session}"));
        assert_eq!(page.unwrap().status, 404);
    }

    fn purge(&mut self) {
        self.cluster.sprag(self.operator, "purge-events --history --dead-lettered --yes");
        self.compare(self.operator, "a purge");
        let path = format!("/api/events?session={}", self.session("done"));
        assert_eq!(self.cluster.host(self.writer).items(&path).len(), 0);
        // Release 0.4.0 overlooks an answer whose event is purged.
        let preview = self.cluster.sprag(Binary::Current, &format!("forget --json --session {}", self.session("done")));
        assert_eq!(preview.json()["counts"]["call_answers"], 1);
    }
}
