//! The tokens, API responses and export that an operator saved from 0.2.0 and later.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use sprag_tests::host::{Host, Place};

use super::{
    fixtures::{read, read_json},
    sessions::wait_for_labels,
};

/// Fields may be added, and the explanations in `why_…` fields may be reworded. A suggested command may gain `--yes`.
pub(super) fn assert_includes(current: &Value, recorded: &Value, path: &str) {
    match (current, recorded) {
        (Value::Object(current), Value::Object(recorded)) => {
            for (name, recorded) in recorded {
                let current = current.get(name).unwrap_or_else(|| panic!("{path} has lost the field {name}"));
                if !name.starts_with("why_") {
                    assert_includes(current, recorded, &format!("{path}.{name}"));
                }
            }
        }
        (Value::Array(current), Value::Array(recorded)) if current.len() == recorded.len() => {
            for (index, (current, recorded)) in current.iter().zip(recorded).enumerate() {
                assert_includes(current, recorded, &format!("{path}[{index}]"));
            }
        }
        (Value::String(current), Value::String(recorded)) if path.ends_with(".command") => {
            assert_eq!(current.replace(" --yes", ""), recorded.replace(" --yes", ""), "{path}");
        }
        _ => assert_eq!(current, recorded, "{path}"),
    }
}

/// Repeats the recorded requests with the recorded token. They cover a timer that is not due yet.
pub(super) fn check_recorded_responses(place: &Place, host: &Host) {
    let api = host.api().with_token(&read(&place.path().join("token.txt")));
    let responses: BTreeMap<String, Value> = read_json(place, "responses.json");
    assert!(!responses.is_empty());
    for (path, recorded) in responses {
        let response = api.get(&path).expect("the host responds");
        // The token is an operator's, and only owners may list tokens.
        let current = if path == "/api/tokens" {
            assert_eq!(response.status, 403);
            host.get(&path)
        } else {
            response.ok()
        };
        assert_includes(&current, &recorded, &path);
    }
}

/// Each recorded token has the permissions and the lifetime that it was created with.
pub(super) fn check_tokens(place: &Place, host: &Host) {
    let tokens: BTreeMap<String, String> = read_json(place, "tokens.json");
    let api = |name: &str| host.api().with_token(&tokens[name]);
    let status = |name: &str, path: &str| api(name).get(path).expect("the host responds").status;
    assert_eq!(["expiring", "expired", "revoked"].map(|name| status(name, "/api/events")), [200, 401, 401]);
    assert_eq!(["calls", "jobs"].map(|name| status("endpoint", &format!("/api/events?endpoint={name}"))), [200, 403]);
    assert_eq!(["/api/handlers/prices/history", "/api/tokens"].map(|path| status("deployer", path)), [200, 403]);

    let call = |queue: &str, session: &str| {
        let path = format!("/api/call/{queue}?type=Order{session}");
        api("app").post(&path, &format!("{queue}-completed"), &json!({})).expect("the host responds").status
    };
    assert_eq!([call("calls", "&session=calls-completed"), call("jobs", "")], [200, 403]);
    assert_eq!(status("app", "/api/events"), 403);
}

pub(super) fn import_recorded_export(place: &Place, host: &Host) {
    place.sprag(&["skip", "exported-1", "--reason", "replaced by its export", "--no-wait"]).done();
    host.outcome("exported-1", "skipped");
    place.sprag(&["import", "export.json"]).done();
    wait_for_labels(host, "exported", &["1"]);
}
