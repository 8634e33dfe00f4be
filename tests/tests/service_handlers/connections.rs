//! Who can connect a worker, and when the host disconnects one.

use std::{fs, io::Write as _};

use serde_json::{Value, json};
use sprag_tests::{
    host::{Answer, Place},
    service::{FakeWorker, Socket, done, hello},
};

use super::{DEFAULTS, assert_contains, assert_refused, dev, job, project};

const TWO_SERVICES: &str = "host.applications = '127.0.0.1:0'\n\
    endpoint = [{ name = 'jobs', handlers = ['billing'] }, { name = 'mail', handlers = ['mail'] }]";
const MAIL: &str = "[handler.mail]\nservice = true";

#[track_caller]
fn create_token(place: &Place, arguments: &str) -> String {
    let arguments = Vec::from_iter(["token", "create"].into_iter().chain(arguments.split(' ')));
    place.sprag(&arguments).done().stdout.trim().to_owned()
}

fn applications_origin(place: &Place) -> String {
    let file: Value = serde_json::from_slice(&fs::read(place.path().join(".sprag/host.json")).unwrap()).unwrap();
    file["applications"].as_str().unwrap().to_owned()
}

#[track_caller]
fn assert_status(opened: Result<Socket, Answer>, status: u16) {
    let refusal = opened.err().expect("a refusal");
    assert_eq!(refusal.status, status, "{refusal:?}");
}

#[test]
fn a_service_token_connects_to_its_handler_and_does_nothing_else() {
    let place = project(TWO_SERVICES, MAIL);
    let host = place.run();
    let token = create_token(&place, "web --role service --handler billing");
    for (number, origin) in [host.address(), &applications_origin(&place)].into_iter().enumerate() {
        let mut socket = Socket::with_token(origin, "billing", &token).unwrap();
        socket.send(hello(&format!("w{number}"), 1, 1));
        assert_eq!(socket.expect("welcome")["lease_ms"], 15_000);
        for other in ["mail", "unknown"] {
            assert_status(Socket::with_token(origin, other, &token), 403);
        }
        assert_status(Socket::with_token(origin, "unknown", host.token()), 404);
        assert_status(Socket::open(origin, "billing", &[]), 401);
    }

    let api = host.api().with_token(&token);
    for (path, operations) in host.get("/api/openapi.json")["paths"].as_object().unwrap() {
        let path = path.replace(['{', '}'], "");
        for method in operations.as_object().unwrap().keys() {
            let answer = match method.as_str() {
                "get" => api.get(&path),
                "delete" => api.delete(&path),
                _ => api.post(&path, "key", &json!({})),
            };
            assert_eq!(answer.unwrap().status, 403, "{method} {path}");
        }
    }
    let without_upgrade = api.get("/api/services/billing").unwrap();
    assert_eq!(without_upgrade.status, 400);
    assert_contains(without_upgrade.json, "a proxy must use HTTP/1.1");

    let listed = &host.items("/api/tokens")[0];
    assert_eq!(
        [&listed["role"], &listed["handler"], &listed["rate"]],
        [&json!("service"), &json!("billing"), &json!(null)]
    );
    assert_contains(place.sprag(&["token", "list"]).done().stdout, "billing");
    assert_eq!(host.stop(), Some(0));
    let host = place.run();
    assert_status(Socket::with_token(host.address(), "mail", &token), 403);
    FakeWorker::build("billing").token(&token).connect(&host);
}

#[test]
fn a_service_token_needs_exactly_one_existing_service() {
    let place = project(DEFAULTS, "");
    let host = place.run();
    assert_refused(&place, &["token", "create", "web", "--role", "service"], "--handler");
    for (input, part) in [
        (json!({ "name": "web", "role": "service" }), "needs a `handler`"),
        (json!({ "name": "web", "role": "service", "handler": "biling" }), "there is no service"),
        (json!({ "name": "web", "role": "service", "handler": "billing", "endpoint": "jobs" }), "not by endpoint"),
        (json!({ "name": "web", "role": "service", "handler": "billing", "entities": ["jobs"] }), "only the role app"),
        (json!({ "name": "web", "role": "owner", "handler": "billing" }), "only the role service"),
    ] {
        let answer = host.api().post("/api/tokens", &part.replace(' ', "-"), &input).unwrap();
        assert_eq!(answer.status, 400, "{input}");
        assert_contains(answer.json, part);
    }
}

#[test]
fn other_roles_and_browsers_cannot_connect() {
    let place = project(DEFAULTS, "");
    let host = place.run();
    let connect = |token: &str| Socket::with_token(host.address(), "billing", token);
    let others = ["reader", "operator", "deployer", "app --entity jobs", "owner --endpoint jobs"];
    for (number, role) in others.into_iter().enumerate() {
        assert_status(connect(&create_token(&place, &format!("t{number} --role {role}"))), 403);
    }
    let link = place.sprag(&["console"]).done().stdout;
    let ticket = link.trim().split_once("#ticket=").unwrap().1;
    let session = host.api().post("/api/session", "key", &json!({ "ticket": ticket })).unwrap().ok();
    assert_status(connect(session["token"].as_str().unwrap()), 403);

    let bearer = format!("Bearer {}", host.token());
    for origin in ["https://pages.test", host.address(), "null"] {
        assert_status(Socket::open(host.address(), "billing", &[("authorization", &bearer), ("origin", origin)]), 403);
    }
    assert_status(Socket::open(host.address(), "billing", &[("cookie", &format!("token={}", host.token()))]), 401);
}

#[test]
fn dev_needs_no_token_from_a_program_on_its_machine() {
    let place = project(TWO_SERVICES, MAIL);
    let host = dev(&place);
    let mut socket = Socket::open(host.address(), "billing", &[]).unwrap();
    socket.send(hello("w", 1, 1));
    assert_eq!(socket.expect("welcome")["lease_ms"], 3_000);
    for (header, status) in [
        (("origin", "https://pages.test"), 403),
        (("host", "rebound.test"), 421),
        (("x-forwarded-for", "192.0.2.1"), 401),
        (("forwarded", "for=192.0.2.1"), 401),
        (("authorization", "Bearer sprag-wrong"), 401),
    ] {
        assert_status(Socket::open(host.address(), "billing", &[header]), status);
    }
    assert_status(Socket::open(&applications_origin(&place), "billing", &[]), 401);

    let published = project(&format!("host.console_names = ['sprag.test']\n{DEFAULTS}"), "");
    assert_status(Socket::open(dev(&published).address(), "billing", &[]), 401);
}

#[test]
fn a_worker_is_disconnected_when_its_token_ends() {
    let place = project(DEFAULTS, "");
    let host = place.run();
    let [revoked, kept] = ["revoked", "kept"].map(|name| {
        let token = create_token(&place, &format!("{name} --role service --handler billing"));
        FakeWorker::build("billing").token(&token).answer(|_| Some(done())).connect(&host)
    });
    place.sprag(&["token", "revoke", "revoked"]).done();
    assert_eq!(revoked.wait_for_close(), (1008, "the token has expired or was revoked".to_owned()));
    host.send("jobs", &[job("m", "s")]);
    kept.run_of("m");

    let input = json!({ "name": "brief", "role": "service", "handler": "billing", "expires_in_s": 2 });
    let created = host.api().post("/api/tokens", "key", &input).unwrap().ok();
    match Socket::with_token(host.address(), "billing", created["token"].as_str().unwrap()) {
        Ok(mut socket) => assert_contains(socket.expect_close().1, "has expired"),
        // On a very slow machine, the token has already ended.
        refused => assert_status(refused, 401),
    }
}

#[test]
fn a_worker_that_breaks_the_protocol_is_disconnected() {
    let place = project(DEFAULTS, "");
    let host = place.run();
    let with = |member: &str, value: Value| {
        let mut frame = hello("invalid", 1, 1);
        frame[member] = value;
        frame.to_string()
    };
    let result = json!({ "frame": "result", "run": "r", "result": done() }).to_string();
    let invalid = [
        "{".to_owned(),
        "[]".to_owned(),
        with("frame", json!("run")),
        with("protocol", json!(2)),
        with("worker", json!("a b")),
        with("concurrency", json!(-1)),
    ];
    for frame in invalid.iter().chain([&result]) {
        let mut socket = Socket::to(&host, "billing");
        socket.send(frame);
        let (code, reason) = socket.expect_close();
        assert!(code == 1008 && !reason.is_empty(), "{frame}: {code} {reason}");
    }
    for (number, frame) in invalid.iter().chain([&hello("another", 1, 1).to_string()]).enumerate() {
        let mut socket = Socket::to(&host, "billing");
        socket.send(hello(&format!("w{number}"), 1, 1));
        socket.expect("welcome");
        socket.send(frame);
        assert_eq!(socket.expect_close().0, 1008, "{frame}");
    }

    // The header of a text frame of 1 GiB suffices.
    let mut socket = Socket::to(&host, "billing");
    socket.stream().write_all(b"\x81\xff\0\0\0\0\x40\0\0\0\0\0\0\0").unwrap();
    assert_eq!(socket.expect_close().0, 1009);
    assert!(!host.log().contains("ERROR"), "{}", host.log());
}

#[test]
fn a_workers_older_connection_is_refused() {
    let place = project(DEFAULTS, "");
    let host = place.run();
    let [mut first, mut second, mut late] = [(); 3].map(|()| Socket::to(&host, "billing"));
    first.send(hello("w", 1, 1));
    first.expect("welcome");
    second.send(hello("w", 3, 1));
    second.expect("welcome");
    first.send(hello("w", 1, 1));
    late.send(hello("w", 2, 1));
    assert_eq!([first.expect_close().0, late.expect_close().0], [1008; 2]);
    host.send("jobs", &[job("m", "s")]);
    assert_eq!(second.expect("run")["event"]["id"], "m");
}

#[test]
fn a_stopping_host_closes_every_connection() {
    let place = project(DEFAULTS, "");
    let host = place.run();
    let (worker, mut silent) = (FakeWorker::connect(&host, "billing"), Socket::to(&host, "billing"));
    assert_eq!(host.stop(), Some(0));
    assert_eq!([worker.wait_for_close().0, silent.expect_close().0], [1001; 2]);
}
