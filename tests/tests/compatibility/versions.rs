//! The handler versions and the canary that `versions.py` left in the data of 0.3.0 and later.

use serde_json::{Value, json};
use sprag_tests::host::{Host, PATIENCE, Place, until};

use super::{fixtures::read_json, operator::assert_includes};

const HISTORY: &str = "/api/handlers/prices/history";

fn call(host: &Host, session: &str, id: &str) -> u16 {
    let path = format!("/api/call/prices?type=Order&session={session}&timeout=1m");
    host.api().post(&path, id, &json!({ "label": id })).expect("the host responds").status
}

/// The canary keeps its counts and sessions. Its withdrawal resubmits the failed message, but not the failed call.
pub(super) fn continue_and_withdraw_canary(place: &Place, host: &Host) {
    let recorded: Value = read_json(place, "canary.json");
    assert_includes(&host.get(HISTORY), &recorded["history"], HISTORY);
    let [canary, live, file] = [0, 1, 2].map(|index| &recorded["history"]["versions"][index]["digest"]);
    let sessions = recorded["unblocked"].as_object().expect("the sessions' versions");
    assert!([canary, live].iter().all(|version| sessions.values().any(|digest| digest == *version)));
    for (session, digest) in sessions {
        let id = format!("{session}-2");
        assert_eq!(call(host, session, &id), 200);
        assert_eq!(host.outcome(&id, "completed")["digest"], *digest, "{session}");
    }

    place.sprag(&["rollback", "prices", "--to", "2"]).done();
    for event in ["sent", "behind"] {
        assert_eq!(host.outcome(event, "completed")["digest"], *live);
    }
    until("the withdrawal reports the call", PATIENCE, || {
        (host.get(HISTORY)["versions"][0]["calls_not_resubmitted"] == 1).then_some(())
    });
    assert_eq!(call(host, recorded["refused_session"].as_str().expect("a session"), "refused"), 422);

    assert!(place.sprag(&["rollback", "prices"]).stderr.contains("--to 1 replaces it"));
    place.sprag(&["rollback", "prices", "--to", "1"]).done();
    assert_eq!(call(host, "new", "new-1"), 200);
    assert_eq!(host.outcome("new-1", "completed")["digest"], *file);
}

/// No recorded version loads. The upgrade ends the trial, keeps the history, and makes the rebuilt file live.
pub(super) fn check_replaced_versions(place: &Place, host: &Host) {
    let recorded: Value = read_json(place, "canary.json");
    let history = host.get(HISTORY);
    let digests = |history: &Value| {
        Vec::from_iter(history["versions"].as_array().expect("versions").iter().map(|it| it["digest"].clone()))
    };
    let (rebuilt, earlier) = digests(&history).split_first().map(|(a, b)| (a.clone(), b.to_vec())).expect("a version");
    assert_eq!(earlier, digests(&recorded["history"]));
    assert_eq!(history["trial"], Value::Null);

    for version in ["1", "2", "3"] {
        let refused = place.sprag(&["rollback", "prices", "--to", version]);
        assert!(refused.code == Some(2) && refused.stderr.contains("rebuild"), "{refused:?}");
    }
    for session in recorded["unblocked"].as_object().expect("the sessions' versions").keys() {
        let id = format!("{session}-2");
        assert_eq!(call(host, session, &id), 200);
        assert_eq!(host.outcome(&id, "completed")["digest"], rebuilt, "{session}");
    }

    // As after any withdrawal, the canary's failed message is resubmitted, but not its failed call.
    assert_eq!(call(host, recorded["refused_session"].as_str().expect("a session"), "refused"), 422);
    for event in ["sent", "behind"] {
        assert_eq!(host.outcome(event, "completed")["digest"], rebuilt);
    }
}
