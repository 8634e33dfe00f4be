//! Generates `docs/reference/commands.md` from the argument definitions, and checks that it is current.

use std::{env, fs, path::Path};

use clap::{Arg, ArgAction, Command, CommandFactory as _};

use super::{Cli, help::GROUPS};

const INTRODUCTION: &str = "\
# Commands

<!-- Generated from the definitions in host/sprag/src/cli.rs. To update it, see host/sprag/src/cli/reference.rs. -->

This page lists every command, argument and option. `sprag COMMAND --help` prints the same text, and `sprag --version`
prints the version. Configuration keys and their environment variables are in [sprag.toml](../sprag.toml).
";

/// The help heading of the options that select a host.
const HOST_HEADING: &str = "Host";

fn render() -> String {
    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    let find = |name: &str| root.find_subcommand(name).expect("every grouped command exists");
    let mut text = INTRODUCTION.to_owned();
    for (title, names) in GROUPS {
        text += &format!("\n| {title} | |\n|---|---|\n");
        for name in names.split(' ') {
            text += &index_row(find(name));
        }
    }
    text += &format!("\n## Overview\n{}", notes(&root));
    text += "\n## Host options\n\nCommands that talk to a running host share these options.\n";
    text += &table("Option", find("console").get_arguments().filter(|arg| is_host_option(arg)));
    for name in GROUPS.iter().flat_map(|(_, names)| names.split(' ')) {
        text += &section(find(name), None);
    }
    text
}

fn full_name(command: &Command) -> &str {
    command.get_bin_name().expect("the command is built")
}

fn link(command: &Command) -> String {
    format!("[`{}`](#{})", full_name(command), full_name(command).replace(' ', "-"))
}

fn index_row(command: &Command) -> String {
    format!("| {} | {} |\n", link(command), cell(&command.get_about().expect("a summary").to_string()))
}

fn is_host_option(arg: &Arg) -> bool {
    arg.get_help_heading() == Some(HOST_HEADING)
}

fn section(command: &Command, parent: Option<&Command>) -> String {
    let about = command.get_long_about().or(command.get_about()).expect("a summary").to_string();
    let mut text = format!("\n## {}\n\n{}\n", full_name(command), escape(&sentence(&about)));
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<&str> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    text += &format!("\n```text\n{}\n```\n", usage.join("\n"));
    if command.has_subcommands() {
        text += "\n| Subcommand | |\n|---|---|\n";
        text.extend(command.get_subcommands().map(index_row));
    }
    let own = arguments(command);
    match parent.filter(|parent| own.contains('|') && arguments(parent) == own) {
        Some(parent) => text += &format!("\nIt takes the same options as {}.\n", link(parent)),
        None => text += &own,
    }
    text += &notes(command);
    text.extend(command.get_subcommands().map(|subcommand| section(subcommand, Some(command))));
    text
}

fn arguments(command: &Command) -> String {
    let is_own = |arg: &&Arg| !arg.is_hide_set() && !is_host_option(arg) && arg.get_long() != Some("help");
    let own = || command.get_arguments().filter(is_own);
    let mut text = table("Argument", own().filter(|arg| arg.is_positional()));
    text += &table("Option", own().filter(|arg| !arg.is_positional()));
    if command.get_arguments().any(is_host_option) {
        text += "\nIt takes the [host options](#host-options).\n";
    }
    text
}

fn table<'a>(title: &str, args: impl Iterator<Item = &'a Arg>) -> String {
    let rows: String = args.map(|arg| format!("| {} | {} |\n", cell(&syntax(arg)), cell(&describe(arg)))).collect();
    if rows.is_empty() { rows } else { format!("\n| {title} | Description |\n|---|---|\n{rows}") }
}

fn syntax(arg: &Arg) -> String {
    let short = arg.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
    format!("{short}`{arg}`")
}

fn describe(arg: &Arg) -> String {
    let help = arg.get_long_help().or(arg.get_help()).unwrap_or_else(|| panic!("{arg} has no help")).to_string();
    // A default that is not a literal value is written into the help text.
    let mut sentences = match help.strip_suffix(']').and_then(|help| help.split_once(" [default: ")) {
        Some((help, default)) => vec![sentence(help), format!("Default: {default}.")],
        None => vec![sentence(&help)],
    };
    if arg.is_required_set() && !arg.is_positional() {
        sentences.push("Required.".to_owned());
    }
    if matches!(arg.get_action(), ArgAction::Append) && !arg.is_positional() && !help.to_lowercase().contains("repeat")
    {
        sentences.push("Can be repeated.".to_owned());
    }
    let mut add_list = |label: &str, items: Vec<String>| {
        if !items.is_empty() {
            sentences.push(format!("{label}: `{}`.", items.join("`, `")));
        }
    };
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values();
        add_list("Values", values.iter().filter(|it| !it.is_hide_set()).map(|it| it.get_name().to_owned()).collect());
        add_list("Default", arg.get_default_values().iter().map(|it| it.display().to_string()).collect());
    }
    add_list("Environment variable", arg.get_env().iter().map(|it| it.display().to_string()).collect());
    sentences.join(" ")
}

/// The text below the options. Its indented lines are examples.
fn notes(command: &Command) -> String {
    let help = command.get_after_long_help().or(command.get_after_help()).map(ToString::to_string).unwrap_or_default();
    let lines: Vec<&str> = help.lines().collect();
    let indented = |line: &str| line.starts_with("  ");
    let mut text = String::new();
    for block in lines.chunk_by(|a, b| !a.is_empty() && !b.is_empty() && indented(a) == indented(b)) {
        if indented(block[0]) {
            let language = if block[0].starts_with("  {") { "json" } else { "sh" };
            let code: Vec<&str> = block.iter().map(|line| &line[2..]).collect();
            text += &format!("\n```{language}\n{}\n```\n", code.join("\n"));
        } else if !block[0].is_empty() {
            text += &format!("\n{}\n", escape(&block.join("\n")));
        }
    }
    text
}

fn sentence(text: &str) -> String {
    if text.ends_with('.') { text.to_owned() } else { format!("{text}.") }
}

/// Escapes Markdown outside code spans.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    let mut is_code = false;
    for character in text.chars() {
        is_code ^= character == '`';
        if !is_code && "*<".contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

fn cell(text: &str) -> String {
    escape(text).replace('|', "\\|").replace("\n\n", " ").replace('\n', " ")
}

#[test]
fn the_command_reference_is_current() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/commands.md");
    let text = render();
    for expected in ["\n## sprag events show\n", "`SPRAG_TOKEN`", "`--file <FILE>`", "Exit codes"] {
        assert!(text.contains(expected), "{expected}");
    }
    if env::var_os("SPRAG_WRITE_DOCS").is_some() {
        fs::write(&file, &text).unwrap();
    }
    assert!(
        fs::read_to_string(&file).unwrap() == text,
        "docs/reference/commands.md is outdated; run: SPRAG_WRITE_DOCS=1 ./x test the_command_reference_is_current"
    );
}
