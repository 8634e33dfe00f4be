//! Tokens of people and programs in the real process: they outlive a kill, open what their role opens, and are nowhere in what the host writes.

use std::fs;

use serde_json::json;
use sprag_tests::host::{Api, PATIENCE, Place, until};

const CONFIG: &str = r#"
[host]
console = "127.0.0.1:0"

[[queue]]
name = "work"
requires_session = true

[[endpoint]]
name = "work"
source = { queue = "work" }
inbox = false
handlers = ["noop"]

[handler.noop]
limits.time = "1h"
"#;

/// Spec 6: roles by bearer token; what is kept of a token is its hash.
#[test]
fn a_token_outlives_a_kill_and_opens_what_its_role_opens() {
    let place = Place::new(CONFIG, &[("test-noop", "noop")]);
    let host = place.run();
    let made =
        host.api().post("/api/tokens", "key", &json!({ "name": "ann", "role": "reader" })).expect("an answer").ok();
    let token = made["token"].as_str().expect("a token").to_owned();
    host.kill();
    let host = place.run();
    let reader = host.api().with_token(&token);
    let me = reader.get("/api/me").expect("an answer").ok();
    assert_eq!(me, json!({ "name": "ann", "role": "reader", "endpoint": null, "expires_at": null, "link": null }));
    let refused = reader.send("work", &[json!({ "type": "noop", "session": "s" })]).expect("an answer");
    assert_eq!(refused.status, 403, "{refused:?}");
    let revoked = host.api().delete("/api/tokens/ann").expect("an answer");
    assert_eq!(revoked.status, 200, "{revoked:?}");
    assert_eq!(reader.get("/api/me").expect("an answer").status, 401);
    let audit: Vec<_> =
        host.items("/api/audit").iter().map(|line| format!("{} {}", line["verb"], line["target"])).collect();
    assert!(
        audit.contains(&"\"token-revoke\" \"ann\"".to_owned())
            && audit.contains(&"\"token-create\" \"ann\"".to_owned())
    );
    assert!(!host.log().contains(&token));
    assert_eq!(host.stop(), Some(0));
    let secret = token.trim_start_matches("sprag-").as_bytes().to_vec();
    let mut folders = vec![place.path().to_owned()];
    let mut files = 0;
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("a folder") {
            let entry = entry.expect("an entry");
            if entry.file_type().expect("a type").is_dir() {
                folders.push(entry.path());
            } else if let Ok(bytes) = fs::read(entry.path()) {
                files += 1;
                assert!(!bytes.windows(secret.len()).any(|window| window == secret), "{}", entry.path().display());
            }
        }
    }
    assert!(files > 2, "the data folder was looked through");
}

/// Whoever loses a token loses what was made of it: the browser that was signed in by a link, and the stream that was open. What was done by the link
/// stands under the name of who made it.
#[test]
fn a_revoked_token_takes_its_browsers_and_streams_along() {
    let place = Place::new(CONFIG, &[("test-noop", "noop")]);
    let host = place.run();
    let made =
        host.api().post("/api/tokens", "key", &json!({ "name": "ann", "role": "owner" })).expect("an answer").ok();
    let token = made["token"].as_str().expect("a token").to_owned();
    let link = place.command(&["console"]).env("SPRAG_TOKEN", &token).output().expect("the command runs").stdout;
    let link = String::from_utf8(link).expect("an address");
    let ticket = json!({ "ticket": link.trim().split_once("#ticket=").expect("a ticket").1 });
    let signed_in = host.api().post("/api/session", "ticket", &ticket).expect("an answer").ok();
    let browser = host.api().with_token(signed_in["token"].as_str().expect("a token"));
    let by_browser = json!({ "name": "nightly", "role": "reader" });
    browser.post("/api/tokens", "by-browser", &by_browser).expect("an answer").ok();
    let mut tail = place
        .command(&["tail", "--signals", "--json"])
        .env("SPRAG_TOKEN", &token)
        .stdout(fs::File::create(place.path().join("heard")).expect("a file"))
        .stderr(fs::File::create(place.path().join("why")).expect("a file"))
        .spawn()
        .expect("the command starts");
    let heard = || fs::read_to_string(place.path().join("heard")).expect("a file");
    let mut sent = 0;
    until("the stream is open", PATIENCE, || {
        sent += 1;
        host.send("work", &[json!({ "id": format!("m{sent}"), "type": "noop", "session": "s" })]);
        (!heard().is_empty()).then_some(())
    });

    let revoked = place.sprag(&["token", "revoke", "ann"]).done();
    assert!(revoked.stderr.contains("tokens created by this token remain valid: nightly"), "{revoked:?}");
    host.send("work", &[json!({ "id": "secret", "type": "noop", "session": "s" })]);
    let ended = until("the stream has ended", PATIENCE, || tail.try_wait().expect("it is ours"));
    let why = fs::read_to_string(place.path().join("why")).expect("a file");
    assert!(ended.code() == Some(1) && why.contains("was revoked"), "{ended}: {why}");
    assert!(!heard().contains("secret"), "{}", heard());
    assert_eq!(browser.get("/api/me").expect("an answer").status, 401);
    let mut audit: Vec<_> =
        host.items("/api/audit").iter().map(|line| format!("{} {}", line["by"], line["verb"])).collect();
    audit.reverse();
    let by_ann = ["link-create", "link-use", "token-create"].map(|verb| format!("\"ann\" \"{verb}\""));
    let by_olga = ["token-create", "token-revoke"].map(|verb| format!("\"olga\" \"{verb}\""));
    assert_eq!(audit, [&by_olga[..1], &by_ann, &by_olga[1..]].concat());
    assert_eq!(host.stop(), Some(0));
}

/// An address beyond loopback needs the names it may be called by, and another name is refused there too.
#[test]
fn beyond_loopback_only_by_name() {
    let place = Place::new(
        &CONFIG.replace("console = \"127.0.0.1:0\"", "console = \"127.0.0.1:0\"\nconsole_names = [\"sprag.test\"]"),
        &[("test-noop", "noop")],
    );
    let host = place.run();
    let api: Api = host.api();
    assert_eq!(api.get_as("/healthz", "sprag.test").expect("an answer"), 200);
    assert_eq!(api.get_as("/healthz", "evil.test").expect("an answer"), 421);
    assert_eq!(host.stop(), Some(0));
}
