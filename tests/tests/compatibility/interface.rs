//! Every released name is tried on the binary rather than looked up in its help, so that hidden aliases count.

use std::fs;

use serde_json::{Value, json};
use sprag_tests::host::{PATIENCE, Place, until};

use super::{fixture, unpack};

fn released(list: &str) -> Vec<String> {
    let text = fs::read_to_string(fixture(&format!("0.1.0/{list}.txt"))).expect("the list exists");
    assert!(!text.is_empty(), "{list} is empty");
    text.lines().map(str::to_owned).collect()
}

#[test]
fn released_commands_and_flags_are_accepted() {
    let place = Place::new("", &[]);
    // A flag may take the first `--help` as its value; the second still keeps the command from running.
    let is_known = |command: &[&str], flag: &str| {
        !place.sprag(&[command, &[flag, "--help", "--help"]].concat()).stderr.contains("unexpected argument")
    };
    for line in released("commands") {
        let (flags, command): (Vec<_>, Vec<_>) = line.split(' ').skip(1).partition(|word| word.starts_with('-'));
        place.sprag(&[&["help"], &command[..]].concat()).done();
        assert!(!is_known(&command, "--no-such-flag"), "{command:?} does not report unknown flags");
        for flag in flags {
            assert!(is_known(&command, flag), "{command:?} has lost {flag}");
        }
    }
}

/// TOML that sets the key at `path` to a date. No key accepts a date, so `check` stops after reading the file.
fn setting(path: &str) -> String {
    let Some((table, rest)) = path.split_once('.') else { return format!("{path} = 2000-01-01") };
    // A nested table is read only if its parent has its required keys.
    let required = match table {
        _ if !rest.contains('.') => "",
        "endpoint[]" if !rest.starts_with("source") => "name = 'a', source = { queue = 'a' }, ",
        "endpoint[]" | "topic[]" | "subscriptions[]" => "name = 'a', ",
        _ => "",
    };
    match table.strip_suffix("[]") {
        Some(array) => format!("{array} = [{{ {required}{} }}]", setting(rest)),
        None => format!("{table} = {{ {required}{} }}", setting(rest)),
    }
}

#[test]
fn released_configuration_keys_are_accepted() {
    const UNKNOWN_KEY: &str = "SPR0102";
    let place = Place::new("", &[]);
    let findings = |path: &str| {
        fs::write(place.path().join("sprag.toml"), setting(path)).unwrap();
        let ended = place.sprag(&["check"]);
        ended.stdout + &ended.stderr
    };
    for path in released("configuration-keys") {
        let (actual, misspelt) = (findings(&path), findings(&format!("{path}_x")));
        assert!(!actual.contains(UNKNOWN_KEY), "{path}: {actual}");
        assert!(misspelt.contains(UNKNOWN_KEY), "the reader did not reach {path}: {misspelt}");
    }
}

#[test]
fn released_routes_are_served() {
    let place = unpack("embedded");
    let host = place.run();
    let file: Value = serde_json::from_slice(&fs::read(place.path().join(".sprag/host.json")).unwrap()).unwrap();
    let authorization = format!("Bearer {}", file["token"].as_str().unwrap());
    let agent = ureq::Agent::config_builder().http_status_as_error(false).proxy(None).build().new_agent();
    for line in released("routes") {
        let (path, method) = line.split_once(' ').unwrap();
        // No route implements OPTIONS. The 405 response lists the route's methods without running any of them.
        let url = format!("{}{}", host.address(), path.replace(['{', '}'], ""));
        let response = agent.options(url).header("authorization", &authorization).call().unwrap();
        let allowed = response.headers().get("allow").map_or("", |methods| methods.to_str().unwrap());
        assert!(allowed.contains(method), "{method} {path}: {response:?}");
    }
}

#[test]
fn released_metrics_keep_their_names_and_types() {
    let place = unpack("embedded");
    let host = place.run();
    // Some metrics appear only after a message has been processed.
    host.send("orders", &[json!({ "id": "new", "session": "new", "type": "Order", "body": { "label": "1" } })]);
    host.outcome("new", "completed");
    for metric in released("metrics") {
        let line = format!("# TYPE {metric}\n");
        until(&line, PATIENCE, || host.scrape().text.contains(&line).then_some(()));
    }
}
