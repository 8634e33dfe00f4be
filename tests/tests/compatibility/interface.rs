//! The interface lists of every release. A name that the help omits is tried on the binary, so hidden aliases count.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use serde_json::{Value, json};
use sprag_tests::host::{PATIENCE, Place, until};

use super::fixtures::Release;

/// The distinct lines of a list in all releases.
fn released(list: &str) -> BTreeSet<String> {
    Release::ALL.into_iter().flat_map(|release| release.list(list)).collect()
}

/// The flags at the start of a help page's lines, as in `  -q, --quiet  Text`.
fn listed_flags(help: &str) -> BTreeSet<&str> {
    let lines = help.lines().filter(|line| line.starts_with("  -") || line.starts_with("      --"));
    let words = lines.flat_map(|line| line.split_whitespace().take_while(|word| word.starts_with('-')));
    words.map(|word| word.trim_end_matches(',')).collect()
}

#[test]
fn released_commands_and_flags_are_accepted() {
    let (place, lines) = (Place::new("", &[]), released("commands"));
    let mut commands: BTreeMap<Vec<&str>, BTreeSet<&str>> = BTreeMap::new();
    for line in &lines {
        let (flags, command): (Vec<_>, Vec<_>) = line.split(' ').skip(1).partition(|word| word.starts_with('-'));
        commands.entry(command).or_default().extend(flags);
    }
    // A flag may take the first `--help` as its value; the second still keeps the command from running.
    let is_known = |command: &[&str], flag: &str| {
        !place.sprag(&[command, &[flag, "--help", "--help"]].concat()).stderr.contains("unexpected argument")
    };
    for (command, flags) in &commands {
        let help = place.sprag(&[&["help"], &command[..]].concat()).done().stdout;
        assert!(!is_known(command, "--no-such-flag"), "{command:?} does not report unknown flags");
        for flag in flags.difference(&listed_flags(&help)) {
            assert!(is_known(command, flag), "{command:?} has lost {flag}");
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
    let (place, paths) = (Place::new("", &[]), released("configuration-keys"));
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
    let place = Release::V0_5.unpack("embedded");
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
    let place = Release::V0_5.unpack("embedded");
    let host = place.run();
    // Some metrics appear only after a message has been processed.
    host.send("orders", &[json!({ "id": "new", "session": "new", "type": "Order", "body": { "label": "1" } })]);
    host.outcome("new", "completed");
    for metric in released("metrics") {
        let line = format!("# TYPE {metric}\n");
        until(&line, PATIENCE, || host.scrape().text.contains(&line).then_some(()));
    }
}
