//! The names that release 0.6.0 documents: commands, flags, configuration keys, routes and metrics.

use std::{collections::BTreeSet, fs};

use serde_json::{Value, json};
use sprag_tests::{
    host::{PATIENCE, Place, until},
    upgrade::keep_defaults,
};

use super::fixtures::Release;

const RELEASE: Release = Release::V0_6;

/// The flags at the start of a help page's lines, as in `  -q, --quiet  Text`.
fn listed_flags(help: &str) -> BTreeSet<&str> {
    let lines = help.lines().filter(|line| line.starts_with("  -") || line.starts_with("      --"));
    let words = lines.flat_map(|line| line.split_whitespace().take_while(|word| word.starts_with('-')));
    words.map(|word| word.trim_end_matches(',')).collect()
}

#[test]
fn released_commands_and_flags_are_accepted() {
    let place = Place::new("", &[]);
    for line in RELEASE.list("commands") {
        let (flags, command): (Vec<_>, Vec<_>) = line.split(' ').skip(1).partition(|word| word.starts_with('-'));
        let help = place.sprag(&[&["help"], &command[..]].concat()).done().stdout;
        let listed = listed_flags(&help);
        for flag in flags {
            assert!(listed.contains(flag), "{command:?} has lost {flag}");
        }
    }
}

/// TOML that puts `keys` in the table at `path`.
fn nested(path: &str, keys: String) -> String {
    path.rsplit('.').fold(keys, |inner, table| match table.strip_suffix("[]") {
        Some(array) => format!("{array} = [{{ {inner} }}]"),
        None => format!("{table} = {{ {inner} }}"),
    })
}

#[test]
fn released_configuration_keys_are_accepted() {
    const UNKNOWN_KEY: &str = "SPR0102";
    let (place, paths) = (Place::new("", &[]), RELEASE.list("configuration-keys"));
    let paths: Vec<_> = paths.iter().map(|path| path.rsplit_once('.').unwrap()).collect();
    for keys in paths.chunk_by(|a, b| a.0 == b.0) {
        // The misspelt keys show that the reader reached the table. No key accepts a date, so `check` stops early.
        for (suffix, unknown) in [("", 0), ("_x", keys.len())] {
            let settings: Vec<_> = keys.iter().map(|(_, key)| format!("{key}{suffix} = 2000-01-01")).collect();
            fs::write(place.path().join("sprag.toml"), nested(keys[0].0, settings.join(", "))).unwrap();
            let findings = place.sprag(&["check"]).stderr;
            assert_eq!(findings.matches(UNKNOWN_KEY).count(), unknown, "{keys:?}: {findings}");
        }
    }
}

#[test]
fn released_routes_are_served() {
    let place = RELEASE.unpack("embedded");
    keep_defaults(&place);
    let host = place.run();
    let file: Value = serde_json::from_slice(&fs::read(place.path().join(".sprag/host.json")).unwrap()).unwrap();
    let authorization = format!("Bearer {}", file["token"].as_str().unwrap());
    let agent = ureq::Agent::config_builder().http_status_as_error(false).proxy(None).build().new_agent();
    for line in RELEASE.list("routes") {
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
    let place = RELEASE.unpack("embedded");
    keep_defaults(&place);
    let host = place.run();
    // Some metrics appear only after a message has been processed.
    host.send("orders", &[json!({ "id": "new", "session": "new", "type": "Order", "body": { "label": "1" } })]);
    host.outcome("new", "completed");
    for metric in RELEASE.list("metrics") {
        let line = format!("# TYPE {metric}\n");
        until(&line, PATIENCE, || host.scrape().text.contains(&line).then_some(()));
    }
}
