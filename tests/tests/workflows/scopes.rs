//! Cancellations, deadlines and failures while real tries run, in each language and on both engines.

use serde_json::{Value, json};
use sprag_tests::host::{Host, PATIENCE, until};

use super::fixture::{
    Engine, JAVASCRIPT, PYTHON, Project, RUST, answer, call, count, go, message, signal, sprag, start_at, until_status,
};

#[test]
fn rust_on_postgresql() {
    check_scopes(Engine::Postgres, RUST);
}

#[test]
fn the_timeline_shows_each_cancellation_and_its_scope() {
    let project = Project::new(Engine::Embedded, RUST, "host.mask = ['$.reason']");
    let host = project.run();
    let timed_out = ignoring_errors(&json!({ "scope": { "receive": ["Stop"] }, "timeout": 1 }));
    start_at(&host, "s", &json!({ "seq": [timed_out, { "scope": go() }] }), "receive Go");
    host.send("work", &[message("s", "sprag.CancelWorkflow", json!({ "reason": "withdrawn" }))]);
    until_status(&host, "s", "cancelled");

    let detail = host.get("/api/workflows/detail?session=s");
    assert_eq!(
        select(&detail["timeline"], &["kind", "scope", "state"]),
        json!([
            ["scope", null, "timed-out"],
            ["receive", 1, "cancelled"],
            ["scope", null, "ended"],
            ["receive", 3, "cancelled"],
        ])
    );
    assert_eq!(select(&detail["cancellations"], &["after", "scope"]), json!([[2, 1], [4, null]]));
    assert_eq!(detail["cancellations"][1]["reason"], "withdrawn");

    let shown = sprag(&project, "workflows show s").done().stdout;
    for text in ["receive Stop (scope #1)", "cancellation of scope #1", "cancellation of the workflow"] {
        assert!(shown.contains(text), "{shown}");
    }

    let token = sprag(&project, "token create operator --role operator").done().stdout;
    let masked = host.api().with_token(token.trim()).get("/api/workflows/detail?session=s").expect("it responds").ok();
    assert_eq!(masked["cancellations"][1]["reason"], "***");
    assert!(!masked.to_string().contains("withdrawn"), "{masked}");
}

#[test]
fn an_unshielded_compensation_is_reported() {
    let project = Project::new(Engine::Embedded, RUST, "");
    let host = project.run();
    let undo =
        json!({ "seq": [{ "step": "release", "cancellable": false }, { "step": "refund", "count": "refunds" }] });
    start_at(&host, "s", &json!({ "try": go(), "finally": undo }), "receive Go");
    sprag(&project, "workflows cancel --session s --reason withdrawn --yes").done();
    until_status(&host, "s", "cancelled");
    assert_eq!(count(&host, "refunds"), 0);

    let listed = &host.items("/api/workflows?session=s")[0];
    assert_eq!((&listed["unshielded"], &listed["unshielded_count"]), (&json!(["step refund"]), &json!(1)));
    let detail = host.get("/api/workflows/detail?session=s");
    let marked = detail["timeline"].as_array().unwrap().iter().filter(|operation| operation["unshielded"] == true);
    assert_eq!(Vec::from_iter(marked.map(|operation| &operation["name"])), ["step refund"]);
    let shown = sprag(&project, "workflows show s").done().stdout;
    assert!(shown.lines().any(|line| line.starts_with("unshielded") && line.ends_with("step refund")), "{shown}");
    let warning = "a workflow opened an unshielded operation after its cancellation";
    let line = until("the host logs the step", PATIENCE, || {
        host.log().lines().find(|line| line.contains(warning)).map(str::to_owned)
    });
    assert!(line.contains("refund"), "{line}");
}

/// These members of each item of a list.
fn select(list: &Value, members: &[&str]) -> Value {
    let items = list.as_array().expect("it is a list");
    items.iter().map(|item| Value::from_iter(members.iter().map(|member| item[member].clone()))).collect()
}

fn check_scopes(engine: Engine, component: &str) {
    let project = Project::new(engine, component, "");
    let host = project.run();
    let case = |session| Case { project: &project, host: &host, session };
    a_cancellation_stops_a_row_of_steps(&case("row"));
    a_cancellation_during_a_step_precedes_the_next_call(&case("call"));
    a_cancellation_during_a_step_precedes_a_kept_signal(&case("kept"));
    a_step_that_fails_after_the_cancellation_does_not_suspend(&case("failure"));
    a_cancellation_stops_the_jobs_behind_a_lock(&case("lock"));
    a_function_that_ignores_errors_runs_no_later_step(&case("ignored"));
    a_deadline_runs_the_finally_of_its_scope_first(&case("deadline"));
    a_result_after_the_deadline_is_kept(&case("late"));
    a_failed_join_ends_its_scope_before_the_undo(&case("join"));
    work_continues_beside_a_wait(&case("beside"));
    a_compensation_has_its_own_deadline(&case("shield"));
    a_failed_compensation_fails_the_workflow(&case("failed"));
    a_cancellation_ends_a_loop_that_catches_timeouts(&case("loop"));
    only_open_receives_take_signals(&case("signals"));
    steps_continue_after_a_signal_is_rejected_during_a_try(&case("rejected"));
    a_retry_sends_the_failed_call_of_a_compensation_again(&case("resent"));
    a_step_cannot_append_to_the_functions_list(&case("memory"));
    every_branch_compensates_despite_a_crash(&project, host);
}

/// One workflow, whose steps post to the provider and count their commits under `SESSION/NAME`.
struct Case<'a> {
    project: &'a Project,
    host: &'a Host,
    session: &'a str,
}

impl Case<'_> {
    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.session)
    }

    fn step(&self, name: &str) -> Value {
        let mut step = self.project.step(self.session, name);
        step["value"] = json!(name);
        step
    }

    fn shielded_step(&self, name: &str) -> Value {
        let mut step = self.step(name);
        step["cancellable"] = json!(false);
        step
    }

    /// Returns when the provider has the requests of these steps, and has answered none.
    fn start_held(&self, script: &Value, names: &[&str]) {
        for name in names {
            self.project.provider.hold(&self.path(name));
        }
        call(self.host, self.session, script, "1ms");
        for name in names {
            self.wait_for_request(name);
        }
    }

    fn wait_for_request(&self, name: &str) {
        self.project.provider.wait_for_requests(&self.path(name), 1);
    }

    fn respond(&self, name: &str) {
        self.project.provider.accept(&self.path(name));
    }

    /// Returns when the cancellation is queued.
    fn cancel(&self) {
        self.host.send("work", &[json!({ "session": self.session, "type": "sprag.CancelWorkflow" })]);
    }

    fn result(&self) -> Value {
        answer(self.host, self.session).ok()
    }

    #[track_caller]
    fn assert_steps(&self, committed: &[&str], never_begun: &[&str]) {
        for name in committed {
            assert_eq!(count(self.host, &self.path(name)), 1, "{}", self.path(name));
        }
        for name in never_begun {
            assert!(self.project.provider.keys(&self.path(name)).is_empty(), "{}", self.path(name));
        }
    }
}

fn ignoring_errors(node: &Value) -> Value {
    json!({ "try": node, "catch": { "seq": [] } })
}

fn a_cancellation_stops_a_row_of_steps(case: &Case<'_>) {
    let steps = [case.step("check"), json!({ "push": case.shielded_step("undo") }), case.step("pay")];
    case.start_held(&json!({ "try": { "seq": steps }, "finally": { "undo": true } }), &["check"]);
    case.cancel();
    case.respond("check");
    until_status(case.host, case.session, "cancelled");
    case.assert_steps(&["check", "undo"], &["pay"]);
}

fn a_cancellation_during_a_step_precedes_the_next_call(case: &Case<'_>) {
    let charge = json!({ "call": "work", "type": "Plain", "session": "charge", "json": { "value": "charged" } });
    case.start_held(&json!({ "seq": [case.step("reserve"), ignoring_errors(&charge)] }), &["reserve"]);
    case.cancel();
    case.respond("reserve");
    assert_eq!(case.result(), json!(["reserve", { "error": "cancelled", "then": [] }]));
}

fn a_cancellation_during_a_step_precedes_a_kept_signal(case: &Case<'_>) {
    case.host.send("work", &[message(case.session, "Go", json!({}))]);
    case.start_held(&json!({ "seq": [case.step("reserve"), go()] }), &["reserve"]);
    case.cancel();
    case.respond("reserve");
    until_status(case.host, case.session, "cancelled");
}

fn a_step_that_fails_after_the_cancellation_does_not_suspend(case: &Case<'_>) {
    let mut flight = case.step("flight");
    flight["fail"] = json!("sold-out");
    case.start_held(&json!({ "all": [flight, case.step("car")] }), &["flight", "car"]);
    case.cancel();
    case.respond("car");
    case.respond("flight");
    until_status(case.host, case.session, "cancelled");
    case.assert_steps(&["car"], &[]);
}

fn a_cancellation_stops_the_jobs_behind_a_lock(case: &Case<'_>) {
    let styles = ["chain", "queue", "reversed", "jobs"];
    let mut jobs = Vec::new();
    for style in styles {
        jobs.push(json!({ "lock": style, "style": style, "do": case.step(style) }));
        jobs.push(json!({ "lock": style, "style": style, "do": case.step("charge") }));
    }
    case.start_held(&json!({ "settle": jobs }), &styles);
    case.cancel();
    for style in styles {
        case.respond(style);
    }
    until_status(case.host, case.session, "cancelled");
    case.assert_steps(&styles, &["charge"]);
}

fn a_function_that_ignores_errors_runs_no_later_step(case: &Case<'_>) {
    let steps = ["first", "pay"].map(|name| ignoring_errors(&case.step(name)));
    case.start_held(&json!({ "seq": steps }), &["first"]);
    case.cancel();
    case.respond("first");
    assert_eq!(case.result(), json!(["first", { "error": "cancelled", "then": [] }]));
    case.assert_steps(&["first"], &["pay"]);
}

/// The first step is shielded so that it begins however slow the machine is.
fn a_deadline_runs_the_finally_of_its_scope_first(case: &Case<'_>) {
    let work = json!({ "seq": [case.shielded_step("pick"), case.step("ship")] });
    let scope = json!({ "scope": { "try": work, "finally": case.shielded_step("release") }, "timeout": 1 });
    case.project.provider.hold(&case.path("release"));
    case.start_held(&json!({ "try": scope, "catch": case.step("apologise") }), &["pick"]);
    case.respond("pick");
    case.wait_for_request("release");
    case.assert_steps(&["pick"], &["ship", "apologise"]);
    case.respond("release");
    assert_eq!(case.result(), json!({ "error": "timed-out", "then": "apologise" }));
    case.assert_steps(&["release", "apologise"], &["ship"]);
}

fn a_result_after_the_deadline_is_kept(case: &Case<'_>) {
    case.start_held(&json!({ "scope": case.shielded_step("charge"), "timeout": 1 }), &["charge"]);
    case.respond("charge");
    assert_eq!(case.result(), "charge");
}

fn a_failed_join_ends_its_scope_before_the_undo(case: &Case<'_>) {
    let mut flight = case.step("flight");
    flight["fail"] = json!("sold-out");
    let other = json!({ "seq": [case.step("car"), { "push": case.step("undo") }, case.step("hotel")] });
    let script = json!({ "try": { "scope": { "all": [flight, other] } }, "catch": { "undo": true } });
    case.start_held(&script, &["flight", "car"]);
    case.respond("flight");
    until_try_has_ended(case, "step flight");
    case.respond("car");
    assert_eq!(case.result(), json!({ "error": "sold-out", "then": ["undo"] }));
    case.assert_steps(&["car", "undo"], &["hotel"]);
}

fn until_try_has_ended(case: &Case<'_>, name: &str) {
    let path = format!("/api/workflows/detail?endpoint=work&type=Script&session={}", case.session);
    until(&format!("a try of {name} has ended"), PATIENCE, || {
        let detail = case.host.get(&path);
        let operation = detail["timeline"].as_array()?.iter().find(|operation| operation["name"] == name)?;
        operation["tries"].get(0).cloned()
    });
}

fn work_continues_beside_a_wait(case: &Case<'_>) {
    let script = json!({ "seq": [
        { "spawn": { "seq": [case.step("pick"), case.step("ship")] }, "as": "fulfil" },
        { "wait": ["fulfil"], "timeout": 1 },
        case.step("apologise"),
        { "await": "fulfil" },
    ] });
    case.start_held(&script, &["pick"]);
    case.wait_for_request("apologise");
    case.respond("pick");
    assert_eq!(case.result(), json!([null, null, "apologise", ["pick", "ship"]]));
}

fn a_compensation_has_its_own_deadline(case: &Case<'_>) {
    let deadline = json!({ "scope": { "receive": ["Stop"] }, "timeout": 1, "cancellable": false });
    let confirm = json!({ "try": deadline, "only": "timed-out", "catch": case.step("escalate") });
    let undo = json!({ "scope": { "seq": [case.step("refund"), confirm] }, "cancellable": false });
    start_at(case.host, case.session, &json!({ "try": go(), "finally": undo }), "receive Go");
    case.cancel();
    until_status(case.host, case.session, "cancelled");
    case.assert_steps(&["refund", "escalate"], &[]);
}

fn a_failed_compensation_fails_the_workflow(case: &Case<'_>) {
    let mut refund = case.shielded_step("refund");
    refund["fail"] = json!("closed");
    let script = json!({ "settle": [{ "try": { "receive": ["Stop"] }, "catch": refund }, go()] });
    start_at(case.host, case.session, &script, "receive Go");
    case.cancel();
    until_status(case.host, case.session, "failed");
}

fn a_cancellation_ends_a_loop_that_catches_timeouts(case: &Case<'_>) {
    let round = json!({ "try": { "scope": go(), "timeout": 1 }, "only": "timed-out", "catch": case.step("remind") });
    case.start_held(&json!({ "repeat": 100, "do": round }), &["remind"]);
    case.cancel();
    case.respond("remind");
    until_status(case.host, case.session, "cancelled");
    case.assert_steps(&["remind"], &[]);
}

fn only_open_receives_take_signals(case: &Case<'_>) {
    let script = json!({ "seq": [{ "receive": ["Go"], "timeout": 1 }, case.step("remind"), { "all": [go(), go()] }] });
    case.start_held(&script, &["remind"]);
    case.respond("remind");
    signal(case.host, case.session, "Go", "1");
    signal(case.host, case.session, "Go", "2");
    assert_eq!(case.result(), json!([null, "remind", [{ "text": "1" }, { "text": "2" }]]));
}

fn steps_continue_after_a_signal_is_rejected_during_a_try(case: &Case<'_>) {
    let steps = json!({ "seq": [case.step("pick"), case.step("ship")] });
    let approval = json!({ "receive": ["Go"], "timeout": 3_600_000 });
    case.start_held(&json!({ "all": [steps, approval] }), &["pick"]);
    let id = format!("{}-invalid", case.session);
    case.host.send("work", &[json!({ "id": id, "session": case.session, "type": "Go", "body": "not JSON" })]);
    case.host.outcome(&id, "completed");
    case.respond("pick");
    case.wait_for_request("ship");
    signal(case.host, case.session, "Go", "1");
    assert_eq!(case.result(), json!([["pick", "ship"], { "text": "1" }]));
}

/// The journal has the call's failure, because the join also waits for a signal.
fn a_retry_sends_the_failed_call_of_a_compensation_again(case: &Case<'_>) {
    let callee = format!("{}-callee", case.session);
    let refund = json!({ "call": "work", "type": "Plain", "session": callee, "json": { "fail": "closed" }, "cancellable": false });
    let undo = json!({ "settle": [refund, { "receive": ["Stop"], "cancellable": false }] });
    start_at(case.host, case.session, &json!({ "try": go(), "finally": undo }), "receive Go");
    case.cancel();
    let skipped = format!("/api/events?session={callee}&outcome=skipped");
    until("the failed call is dismissed", PATIENCE, || case.host.items(&skipped).pop());
    signal(case.host, case.session, "Stop", "1");
    until_status(case.host, case.session, "failed");

    sprag(case.project, &format!("workflows retry --session {} --yes", case.session)).done();
    let path = format!("/api/events?session={callee}&type=Plain");
    until("the call is sent again", PATIENCE, || (case.host.items(&path).len() == 2).then_some(()));
}

fn a_step_cannot_append_to_the_functions_list(case: &Case<'_>) {
    let append = |name| {
        let url = case.project.provider.url(&case.path(name));
        json!({ "step": name, "post": url, "push": { "elapsed": true }, "length": true })
    };
    let script = json!({ "seq": [append("a"), append("b"), { "all": [append("c"), append("d")] }, { "undo": true }] });
    call(case.host, case.session, &script, "1ms");
    assert_eq!(case.result(), json!([1, 1, [1, 1], []]));
}

fn every_branch_compensates_despite_a_crash(project: &Project, host: Host) {
    let case = Case { project, host: &host, session: "branches" };
    let voids = ["void-1", "void-2", "void-3"];
    let refunds = ["refund-1", "refund-2", "refund-3"];
    let mut branches = Vec::new();
    for (void, refund) in voids.into_iter().zip(refunds) {
        project.provider.hold(&case.path(void));
        branches
            .push(json!({ "try": go(), "finally": { "seq": [case.shielded_step(void), case.shielded_step(refund)] } }));
    }
    start_at(&host, case.session, &json!({ "settle": branches }), "receive Go");
    case.cancel();
    for void in voids {
        case.wait_for_request(void);
    }

    let host = project.crash(host);
    let case = Case { project, host: &host, session: "branches" };
    for void in voids {
        case.respond(void);
    }
    until_status(&host, case.session, "cancelled");
    case.assert_steps(&[voids, refunds].concat(), &[]);
}

mod variants {
    use super::*;

    #[test]
    fn javascript_on_the_embedded_engine() {
        check_scopes(Engine::Embedded, JAVASCRIPT);
    }

    #[test]
    fn javascript_on_postgresql() {
        check_scopes(Engine::Postgres, JAVASCRIPT);
    }

    #[test]
    fn python_on_the_embedded_engine() {
        check_scopes(Engine::Embedded, PYTHON);
    }

    #[test]
    fn python_on_postgresql() {
        check_scopes(Engine::Postgres, PYTHON);
    }

    #[test]
    fn rust_on_the_embedded_engine() {
        check_scopes(Engine::Embedded, RUST);
    }
}
