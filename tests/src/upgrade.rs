//! Follows the advice of `sprag upgrade`.

use std::fs;

use serde_json::Value;

use crate::host::Place;

/// Writes the lines that keep the earlier release's defaults into `sprag.toml`, and returns them.
///
/// Each of their sections must exist, begin with `name` in double quotes, and end with an empty line or the file.
pub fn keep_defaults(place: &Place) -> Vec<String> {
    let report = place.sprag(&["upgrade", "--json"]).json();
    let file = place.path().join("sprag.toml");
    let mut config = fs::read_to_string(&file).expect("a configuration");
    let mut lines = Vec::new();
    for default in report["defaults"].as_array().expect("a list of defaults") {
        let [section, name, line] = ["section", "name", "line"].map(|key| text(&default[key]));
        let start = match name.split_once('/') {
            Some((_, subscription)) => format!("[[topic.subscriptions]]\nname = {subscription:?}\n"),
            None => format!("[[{section}]]\nname = {name:?}\n"),
        };
        let (before, rest) = config.split_once(&start).unwrap_or_else(|| panic!("no {start} in {config}"));
        let (keys, after) = rest.split_at(rest.find("\n\n").unwrap_or(rest.len()));
        let key = line.split(' ').next();
        let others = Vec::from_iter(keys.split('\n').filter(|other| other.split(' ').next() != key));
        config = format!("{before}{start}{line}\n{}{after}", others.join("\n"));
        lines.push(format!("{name}: {line}"));
    }
    fs::write(file, config).expect("a writable directory");
    lines
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}
