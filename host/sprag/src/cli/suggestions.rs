//! Checks that every command that a message, a page or a script suggests is accepted by the real parser.

mod extract;

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process,
};

use clap::{Arg, Command, CommandFactory as _, error::ErrorKind};

use self::extract::{Suggestion, is_placeholder};
use super::Cli;

/// Where users read commands, and the least number of `sprag` commands that the search must find there.
const SOURCES: [(&str, usize); 14] = [
    ("README.md", 3),
    ("ARCHITECTURE.md", 1),
    ("CONTRIBUTING.md", 0),
    ("SECURITY.md", 0),
    ("x", 0),
    (".ci", 0),
    ("tests/scripts", 0),
    ("docs", 200),
    ("samples", 10),
    ("guests", 1),
    ("wit", 0),
    ("host", 300),
    ("host/build/templates", 5),
    ("host/operator/console/web", 5),
];

/// Built or installed files, and tests, which run their commands.
const SKIPPED: [&str; 9] = ["target", "node_modules", "dist", "out", "bin", "obj", "__pycache__", "tests", "tests.rs"];

/// The generated reference, whose examples are checked in the help texts, and the faulty examples of this test.
const SKIPPED_PATHS: [&str; 3] = ["docs/reference/commands.md", "cli/suggestions.rs", "cli/suggestions"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The text files at or below `path`, without their unit tests.
fn read_all(path: &Path) -> Vec<(PathBuf, String)> {
    if path.is_file() {
        let Ok(text) = String::from_utf8(fs::read(path).unwrap()) else { return Vec::new() };
        let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        return vec![(path.strip_prefix(root()).unwrap().to_owned(), product.to_owned())];
    }
    let mut files = Vec::new();
    for entry in fs::read_dir(path).unwrap_or_else(|error| panic!("{}: {error}", path.display())) {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap();
        let is_skipped = name.starts_with('.') || SKIPPED.contains(&name) || path.is_symlink();
        if !is_skipped && !SKIPPED_PATHS.iter().any(|skipped| path.ends_with(skipped)) {
            files.extend(read_all(&path));
        }
    }
    files
}

/// The real definition, except that it ignores the environment and accepts a placeholder for any value.
fn with_placeholders(command: Command) -> Command {
    let relax = |arg: Arg| {
        let arg = arg.env(None);
        if !arg.get_action().takes_values() {
            return arg;
        }
        let original = Command::new("value").arg(Arg::new("value").value_parser(arg.get_value_parser().clone()));
        arg.value_parser(move |value: &str| {
            if !is_placeholder(value) {
                original.clone().try_get_matches_from(["value", "--", value])?;
            }
            Ok::<_, clap::Error>(())
        })
    };
    command.mut_args(relax).mut_subcommands(with_placeholders)
}

/// The faults of the `sprag` commands in a text, and the number of commands.
fn check_sprag(cli: &mut Command, text: &str) -> (Vec<String>, usize) {
    let suggestions = extract::find(text, "sprag", |word| cli.find_subcommand(word).is_some());
    let mut faults = Vec::new();
    for Suggestion { words, is_complete } in &suggestions {
        let Err(error) = cli.try_get_matches_from_mut(words) else { continue };
        let is_allowed = match error.kind() {
            ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => true,
            // A sentence may name a command or an option without its arguments.
            ErrorKind::MissingRequiredArgument
            | ErrorKind::MissingSubcommand
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
            | ErrorKind::InvalidValue => !is_complete,
            _ => false,
        };
        if !is_allowed {
            let error = error.to_string();
            faults.push(format!("`{}`: {}", words.join(" "), error.split("\n\n").next().unwrap_or_default()));
        }
    }
    (faults, suggestions.len())
}

#[test]
fn every_suggested_sprag_command_exists() {
    let mut cli = with_placeholders(Cli::command());
    let mut faults = Vec::new();
    for (source, least) in SOURCES {
        let mut total = 0;
        for (file, text) in read_all(&root().join(source)) {
            let (found, count) = check_sprag(&mut cli, &text);
            faults.extend(found.iter().map(|fault| format!("{}: {fault}", file.display())));
            total += count;
        }
        if total < least {
            faults.push(format!("{source}: found only {total} commands"));
        }
    }
    assert!(faults.is_empty(), "fix these, or end a command with a backtick:\n{}", faults.join("\n"));
}

#[test]
fn faults_are_found_in_every_notation() {
    let mut cli = with_placeholders(Cli::command());
    for (template, right, wrong) in [
        (r#"format!("see `sprag @ {}`", id)"#, "events show", "events"),
        ("\"run `sprag handlers \\\n     @ {name}` first\"", "retire", "remove"),
        ("/// Run `sprag\n/// @` first.", "purge-events", "purge"),
        (r#""Example:\n  sprag send q --body '{\"a\": \"b c\"}' @\n""#, "--wait", "--follow"),
        (r#"eprintln!("to wait: sprag call {entity} --id {id}{endpoint} @{request}")"#, "--resume", "--continue"),
        ("```sh\nsprag send q --body \\\n  '{\"a\":\n 1}' @ | jq .  # comment\n```", "--json", "--yaml"),
        ("```sh\nsprag skip order-17 @\n```", "--reason \"it's gone\"", ""),
        ("TOKEN=$(sprag token create shop --role @)", "app", "application"),
        ("ExecStart=/usr/local/bin/sprag @\n", "run", "serve"),
        (r#"h("code", {}, "sprag @"), ". It is sent""#, "export", "save"),
        ("h('code', {}, 'sprag @', 'more')", "export", "save"),
        ("<code>sprag @</code>", "help", "manual"),
        ("Then run sprag @. It lists them.", "outbox", "outbox --stuck"),
        ("| `sprag handoff complete\\|@ EVENT [--reason TEXT]` |", "fail", "cancel"),
        ("`sprag purge-inbox billing --before @`", "30d", "yesterday"),
        ("`sprag resubmit EVENT @`", "--again", "--dry-run"),
    ] {
        let (faults, count) = check_sprag(&mut cli, &template.replace('@', right));
        assert!(faults.is_empty() && count > 0, "{template}: {faults:?}");
        assert_eq!(check_sprag(&mut cli, &template.replace('@', wrong)).0.len(), 1, "{template}");
    }
    for text in ["from sprag import state", "cargo build --bin sprag --locked", "const sprag = 1", "`sprag` runs"] {
        assert_eq!(check_sprag(&mut cli, text).1, 0, "{text}");
    }
}

/// The text that `./x help` prints about each command.
fn x_commands() -> BTreeMap<String, String> {
    let help = process::Command::new(root().join("x")).arg("help").output().unwrap();
    assert!(help.status.success(), "{help:?}");
    let mut commands = BTreeMap::from([("help".to_owned(), String::new())]);
    for entry in format!("\n{}", String::from_utf8(help.stdout).unwrap()).split("\n./x ").skip(1) {
        let name = entry.split_whitespace().next().unwrap();
        commands.entry(name.to_owned()).or_default().push_str(entry);
    }
    commands
}

#[test]
fn every_suggested_x_command_exists() {
    let commands = x_commands();
    let exists = |words: &[String]| {
        let Some(help) = commands.get(&words[1]) else { return false };
        // `./x test` passes its options to nextest.
        words[1] == "test" || words.iter().filter(|word| word.starts_with("--")).all(|flag| help.contains(flag))
    };
    let words = |line: &str| Vec::from_iter(line.split(' ').map(str::to_owned));
    assert!(exists(&words("./x demo --exit")) && !exists(&words("./x demo --stop")) && !exists(&words("./x run")));

    let mut faults = Vec::new();
    let mut total = 0;
    // The lines of `x` itself are the definition.
    for (source, _) in SOURCES.iter().filter(|(source, _)| *source != "x") {
        for (file, text) in read_all(&root().join(source)) {
            for Suggestion { words, .. } in extract::find(&text, "./x", |word| commands.contains_key(word)) {
                total += 1;
                if !exists(&words) {
                    faults.push(format!("{}: `{}`", file.display(), words.join(" ")));
                }
            }
        }
    }
    assert!(faults.is_empty(), "`./x help` does not list:\n{}", faults.join("\n"));
    assert!(total >= 20, "found only {total} commands");
}
