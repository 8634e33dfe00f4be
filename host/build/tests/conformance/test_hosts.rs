//! Records what the real runtime does with the conformance handler, and requires the same of each SDK's `TestHost`.

use std::{collections::BTreeMap, env, fs, net::SocketAddr, path::Path, process::Command, sync::Arc};

use serde_json::{Value as Json, json};
use sprag_core::message::{Body, MessageType, Value, property};
use sprag_core::run::{End, Outgoing};
use sprag_core::timer::{self, Timer};
use sprag_runtime::{HandlerConfig, Limits, RunOutput};

use super::messaging::{cancel_timer, set_timer, set_with_ttl};

const MIB: usize = 1 << 20;
/// Below the default, to keep the cases small.
const OUTGOING_BYTES: usize = MIB + 1000;

fn summarize(output: &RunOutput) -> Json {
    let result = match &output.end {
        End::Done => "done",
        End::Discard { .. } => "discard",
        End::Handoff { .. } => "handoff",
        End::Transient { .. } => "transient",
        End::DeadLetter { .. } => "dead-letter",
        End::Failed { failure, .. } => &failure.kind.to_string(),
    };
    let mut sizes = BTreeMap::from(super::SEED.map(|(key, value)| (key, value.len())));
    for write in output.unit.writes.iter().filter(|write| !timer::is_key(&write.key)) {
        match &write.value {
            Some(value) => sizes.insert(&write.key, value.len()),
            None => sizes.remove(&*write.key),
        };
    }
    let timers = output.unit.outgoing.iter().filter_map(|it| Some(Timer::of(&it.message)?.name));
    let published =
        output.unit.outgoing.iter().filter(|it| !it.message.is_timer()).map(|Outgoing { entity, message }| {
            let Body::Data(body) = &message.body else { panic!("{:?}", message.body) };
            let body =
                if entity.as_str() == "reports" { serde_json::from_slice(body).unwrap() } else { json!(body.len()) };
            json!([
                entity.as_str(),
                message.session_id.as_ref().unwrap().as_str(),
                message.correlation_id.as_deref(),
                message.scheduled_for.map(|at| at.0),
                body
            ])
        });
    json!([result, sizes, Json::from_iter(published), Json::from_iter(timers)])
}

fn set(key: &str, size: usize) -> Json {
    json!({ "op": "state-set", "key": key, "value": "x".repeat(size) })
}

/// The id is explicit because generated ids differ.
fn publish(field: &str, value: impl Into<Json>) -> Json {
    let mut step = json!({ "op": "publish", "entity": "out", "event_type": "T", "message_id": "id" });
    step[field] = value.into();
    step
}

fn state_steps() -> Vec<Vec<Json>> {
    let key = |op: &str, key: &str| json!({ "op": op, "key": key });
    let scan = |prefix: &str, after: Option<&str>, limit: u32| json!({ "op": "state-scan", "prefix": prefix, "after": after, "limit": limit });
    let swap = |expected: Option<&str>, value: Option<&str>| json!({ "op": "state-cas", "key": "seed/a", "expected": expected, "value": value });
    vec![
        vec![set("", 1), set(&"é".repeat(512), 1), set(&"é".repeat(513), 1), key("state-get", "")],
        vec![set("a", MIB + 1), set("a", MIB), set("a", MIB)],
        vec![set("a", 0), key("state-get", "a"), key("state-delete", "seed/a"), key("state-get", "seed/a")],
        // These two keys sort differently in UTF-8 and UTF-16.
        vec![set("🦀", 1), set("\u{ff21}", 0), key("state-delete", "seed/b"), scan("", None, 1000)],
        vec![set("seed/c", 1), scan("seed/", Some("seed/a"), 1), scan("", None, 0), scan("", None, 1001)],
        vec![swap(None, Some("2")), swap(Some("1"), None), swap(Some(""), Some("3")), swap(None, Some("44"))],
        vec![json!({ "op": "config-all" }), key("config-get", "currency"), key("config-get", "constructor")],
    ]
}

fn publish_steps() -> Vec<Vec<Json>> {
    let typed = |name: &str, kind: &str, value: &str| {
        publish("properties", json!([{ "name": name, "type": kind, "value": value }]))
    };
    let nulls = |count: usize| {
        Json::from_iter((0..count).map(|n| json!({ "name": n.to_string(), "type": "null", "value": null })))
    };
    let mut scheduled = publish("op", "schedule");
    scheduled["at"] = json!(1_900_000_000_123_u64);
    let mut cases = vec![
        vec![scheduled],
        property::RESERVED.map(|name| typed(name, "text", "x")).into(),
        MessageType::ALL.map(|kind| typed("MessageType", "text", kind.name())).into(),
        ["", "a\n", &"n".repeat(256), &"n".repeat(257)].map(|name| typed(name, "text", "x")).into(),
        ["6BA7b810-9dad-11d1-80b4-00c04fd430c8", "6ba7b810"].map(|id| typed("id", "uuid", id)).into(),
    ];
    for field in ["message_id", "session_id", "correlation_id", "content_type"] {
        cases.push([" ", "a\u{85}b", "a b"].map(|text| publish(field, text)).into());
        cases.push([64, 65, 256, 257].map(|count| publish(field, "🦀".repeat(count))).into());
    }
    for excess in [0, 1] {
        cases.push(vec![publish("body", "x".repeat(MIB + excess))]);
        cases.push(vec![publish("properties", nulls(1000 + excess))]);
        cases.push(vec![publish("body", ""); 999 + excess]);
    }
    cases
}

fn messaging_steps() -> Vec<Vec<Json>> {
    const MAX_MILLIS: u64 = 3650 * 86_400_000;
    let reply = |id: Option<&str>| json!({ "op": "reply", "event_type": "T", "body": "7", "correlation_id": id });
    vec![
        [None, Some("own"), Some(" ")].map(reply).into(),
        vec![set_timer("a", 0), set_timer("b", 1), set_timer("c", 2), set_timer("a", 3), cancel_timer("b")],
        vec![set_timer("a", MAX_MILLIS), set_timer("b", MAX_MILLIS + 1), cancel_timer("c"), cancel_timer("")],
        [" ", "a\n", &"n".repeat(128), &"n".repeat(129)].map(|name| set_timer(name, 1)).into(),
        [0, MAX_MILLIS, MAX_MILLIS + 1].map(|ttl| set_with_ttl("a", Some(ttl))).into(),
        vec![set("$sprag/timer/a", 1), json!({ "op": "state-scan", "prefix": "$sprag/timer/", "limit": 1 })],
        vec![set("$sprag/call/a", 1), publish("entity", "$caller")],
    ]
}

fn http_steps(server: SocketAddr) -> Vec<Vec<Json>> {
    let request = |method: &str, path: &str, name: &str, value: &str| {
        let url = format!("http://{server}{path}");
        json!({ "op": "http", "method": method, "url": url, "headers": { name: value }, "body": "größe" })
    };
    vec![
        ["PUT", "CONNECT", "A B"].map(|method| request(method, "/length", "X-Key", "1")).into(),
        ["/length?a=1#b", "/a b", "/closes"].map(|path| request("POST", path, "X-Key", "1")).into(),
        ["Host", "Connection", "a b", ""].map(|name| request("POST", "/length", name, "1")).into(),
        ["a\nb", "a\tb", "€"].map(|value| request("POST", "/length", "X-Key", value)).into(),
        vec![request("POST", "/length", "X-Key", "1"); 33],
    ]
}

/// The server and the stubs answer `/status/CODE/HEADER/BODY` as it says.
fn status_steps(server: SocketAddr) -> Vec<Vec<Json>> {
    let plain = [302, 400, 401, 403, 404, 408, 409, 425, 429, 500, 503].map(|status| format!("{status}/x:y/"));
    let marked = [
        "403/retry-after:7/",
        "403/x-ratelimit-remaining:0/",
        "403/x-ratelimit-remaining:1/",
        "400/x-should-retry:true/",
        "400/stripe-should-retry:true/",
        "400/x-amzn-errortype:ThrottlingException/",
        "403/x:y/rateLimitExceeded",
        "400/x:y/rateLimitExceeded",
    ];
    let step = |path| vec![json!({ "op": "http-json", "url": format!("http://{server}/status/{path}") })];
    plain.into_iter().chain(marked.map(str::to_owned)).map(step).collect()
}

fn result_commands() -> Vec<Json> {
    let mut commands = vec![json!({ "end": { "as": "failed", "kind": " ", "text": "t" } })];
    for result in ["done", "discard", "handoff", "transient", "failed", "dead-letter"] {
        for entity in ["out", "secrets"] {
            let end = json!({ "as": result, "reason": "r", "kind": "k", "text": "t" });
            commands.push(json!({ "steps": [set("a", 1), set_timer("t", 1), publish("entity", entity)], "end": end }));
        }
    }
    // With the overhead of two writes and a message, 799 bytes reach the limit exactly.
    for size in [799, 800] {
        commands.push(json!({ "steps": [set("a", MIB), publish("body", ""), set("b", size)] }));
    }
    commands.push(json!({ "steps": [set("a", MIB), set("b", 800), publish("body", "")] }));
    commands
}

mod builds {
    use super::*;

    #[test]
    fn the_test_hosts_behave_as_the_runtime_does() {
        let tokio = crate::conformance::runtime();
        let server = tokio.block_on(crate::conformance::server());
        let limits = Limits { outgoing_bytes: OUTGOING_BYTES, ..Limits::default() };
        let guest =
            crate::conformance::load("rust", Some(server), HandlerConfig { limits, ..HandlerConfig::default() });
        let steps = [state_steps(), publish_steps(), messaging_steps(), http_steps(server), status_steps(server)];
        let steps = steps.into_iter().flatten();
        let commands = steps.map(|steps| json!({ "steps": steps, "report": "reports" })).chain(result_commands());
        let cases = commands.map(|command| {
            let mut input = guest.input(command.clone());
            let message = Arc::make_mut(&mut input.message);
            message.reply_to = Some("sb://namespace/out?type=queue".into());
            (message.reply_to_session_id, message.correlation_id) = (Some("client".into()), Some("c-1".into()));
            message.set_property("RetryCount", Value::Int(0));
            json!([command.to_string(), summarize(&tokio.block_on(guest.handler.run(input)))])
        });
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, json!({ "outgoing_bytes": OUTGOING_BYTES, "cases": Json::from_iter(cases) }).to_string())
            .unwrap();

        let guests = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../guests");
        let target = env::var_os("SPRAG_GUEST_TARGET").unwrap_or_else(|| guests.join("../.work/tools/rust").into());
        for (program, arguments) in [
            ("node", "--import ./javascript/sprag/testing/register.js testing/replay.test.mjs"),
            ("python3", "-B testing/test_replay.py"),
            ("cargo", "test -rq --lib --config testing/unoptimized.toml --manifest-path conformance/rust/Cargo.toml"),
        ] {
            let mut command = Command::new(program);
            command.args(arguments.split(' ')).current_dir(&guests).env("CASES", file.path());
            command
                .env("PYTHONPATH", "conformance/python:python/sprag/testing/bindings")
                .env("CARGO_TARGET_DIR", &target);
            let output = command.output().unwrap();
            assert!(
                output.status.success(),
                "{program}: {}",
                String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
            );
        }
    }
}
