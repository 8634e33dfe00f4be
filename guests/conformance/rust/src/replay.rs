//! Replays the runs that `host/build/tests/conformance/test_hosts.rs` recorded on the real runtime.

use std::{env, fs, time::UNIX_EPOCH};

use serde_json::{Value, json};
use sprag_handler::testing::{Response, TestHost};
use sprag_handler::{Failure, Message, Property, Success, http::HttpError};

#[test]
fn recorded_runs_have_the_same_effects() {
    let recorded: Value = serde_json::from_slice(&fs::read(env::var("CASES").unwrap()).unwrap()).unwrap();
    for case in recorded["cases"].as_array().unwrap() {
        let mut host = TestHost::new::<crate::Conformance>();
        host.config = [("currency".into(), "EUR".into()), ("limits".into(), r#"{"max":3}"#.into())].into();
        host.destinations = Some(vec!["out".into(), "reports".into()]);
        host.limits.outgoing_bytes = recorded["outgoing_bytes"].as_u64().unwrap() as usize;
        host.http(|request| match Vec::from_iter(request.url.split('/').skip(3))[..] {
            ["status", code, header, body] => {
                let (name, value) = header.split_once(':').unwrap();
                Ok(Response::new(code.parse().unwrap()).header(name, value).body(body))
            }
            [path] if path.starts_with("length") => Ok(Response::new(200).json(&request.body.len())),
            _ => Err(HttpError::Failed("closed".into())),
        });
        host.state.set_json("seed/a", &1);
        host.state.set_json("seed/b", &2);
        host.reply_to_session_id = Some("client".into());
        let command = case[0].as_str().unwrap();
        let run = host.deliver(Message {
            session_id: Some("s-1".into()),
            correlation_id: Some("c-1".into()),
            reply_to: Some("sb://namespace/out?type=queue".into()),
            properties: vec![Property::new("RetryCount", 0)],
            ..Message::new("Conformance", command)
        });
        let result = match &run.result {
            Ok(Success::Done) => "done",
            Ok(Success::Discard(_)) => "discard",
            Ok(Success::Handoff(_)) => "handoff",
            Err(Failure::Transient(_)) => "transient",
            Err(Failure::DeadLetter(_)) => "dead-letter",
            Err(Failure::Failed(failed)) => &failed.kind,
        };
        let sizes = Value::from_iter(host.state.iter().map(|(key, value)| (key, value.len())));
        let published = Value::from_iter(run.published.iter().map(|it| {
            let at = it.at.map(|at| at.duration_since(UNIX_EPOCH).unwrap().as_millis());
            json!([
                it.entity,
                it.session_id,
                it.correlation_id,
                at,
                if it.entity == "reports" { it.json() } else { json!(it.body.len()) }
            ])
        }));
        let timers = Value::from_iter(host.timers.iter().map(|timer| timer.name.as_str()));
        assert_eq!(json!([result, sizes, published, timers]), case[1], "{command:.500}");
    }
}
