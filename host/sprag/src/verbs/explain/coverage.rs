//! Checks the catalogue against the sources of the host and the SDKs.
//!
//! The search is textual. It finds the constants of modules named `kind` or `reason`, the names that are passed to a
//! failure's constructor, the PascalCase strings of the brokers, and the kinds that SDKs derive from the contract.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use sprag_core::outcome::Outcome;

use super::kinds;

const SOURCES: [&str; 6] = [
    "host",
    "host/clients/typescript/service",
    "guests/rust/src",
    "guests/javascript/sprag",
    "guests/python/sprag",
    "guests/c/sprag",
];

/// Endings of the names of tests, test hosts, code that handles no messages, and the catalogue itself.
const SKIPPED: &[&str] =
    &["tests", "tests.rs", "testing", "benches", "examples", "build", "web", "clients", "node_modules", "explain"];

/// What precedes a kind or a reason in the host, and in an SDK.
const HOST_CONSTRUCTORS: &[&str] =
    &["Failure::new(", "End::failed(", "Stop::Workflow(", "DeadLetter {", "Rejection {", ".dead_letter(request.lock, "];
const SDK_CONSTRUCTORS: &[&str] = &["failed(", "dead_letter(", "deadLetter("];

/// Code that creates dead letters. Its PascalCase strings are reasons, apart from [`NOT_KINDS`].
const BROKERS: [&str; 10] = [
    "host/azure/servicebus/src/connector",
    "host/azure/servicebus/src/links",
    "host/brokers/connector",
    "host/brokers/kafka",
    "host/brokers/rabbitmq",
    "host/storage/embedded",
    "host/storage/engine",
    "host/storage/entities",
    "host/storage/postgres/src/engine",
    "host/worker/src/dead_letters.rs",
];

/// Strings that the search finds although no user sees them as a kind.
const NOT_KINDS: &[&str] = &[
    // Names of types, properties, values and products.
    "BetweenGroups",
    "DeadLetterErrorDescription",
    "DeadLetterReason",
    "NaN",
    "OpenRead",
    "PostgreSQL",
    "ReopenIdx",
    "RuleName",
    "SpragTypeCheck",
    // Only the rehearsal of a cancellation gets this kind, and its results are discarded.
    "unspecified",
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Adds the source files at or below `path`, without their unit tests and comment lines.
fn read_sources(path: &Path, files: &mut BTreeMap<PathBuf, String>) {
    if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            let entry = entry.unwrap();
            if !SKIPPED.iter().any(|skipped| entry.file_name().to_string_lossy().ends_with(skipped)) {
                read_sources(&entry.path(), files);
            }
        }
    } else if path.extension().is_some_and(|found| ["rs", "js", "py", "c"].iter().any(|known| found == *known)) {
        let text = fs::read_to_string(path).unwrap();
        let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        // A Python module's first docstring has examples.
        let product = product.strip_prefix("\"\"\"").and_then(|it| it.split_once("\"\"\"")).map_or(product, |it| it.1);
        let code: Vec<&str> = product.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
        files.insert(path.strip_prefix(root()).unwrap().to_owned(), code.join("\n"));
    }
}

/// The content of the string literal that `text` starts with.
fn literal(text: &str) -> Option<&str> {
    let quote = text.chars().next().filter(|first| ['"', '\''].contains(first))?;
    text[1..].split(quote).next()
}

/// The values of a constant: its definition in `file`, or else those anywhere in the sources.
fn resolve<'a>(name: &str, file: &'a str, files: &'a BTreeMap<PathBuf, String>) -> Vec<&'a str> {
    let definition = format!("const {name}: &str = ");
    let value_in = |text: &'a str| literal(text.split_once(&definition)?.1);
    match value_in(file) {
        Some(value) => vec![value],
        None => files.values().filter_map(|text| value_in(text)).collect(),
    }
}

fn constructor_arguments<'a>(file: &'a str, constructor: &str, files: &'a BTreeMap<PathBuf, String>) -> Vec<&'a str> {
    let mut names = Vec::new();
    for rest in file.split(constructor).skip(1) {
        let argument = rest.trim_start().trim_start_matches("reason: ");
        let word = argument.split(|it: char| !it.is_alphanumeric() && it != '_').next().unwrap_or_default();
        if let Some(name) = literal(argument) {
            names.push(name);
        } else if !word.is_empty() && !word.contains(char::is_lowercase) {
            names.extend(resolve(word, file, files));
        }
    }
    names
}

fn module_constants(file: &str) -> Vec<&str> {
    let modules = ["mod kind {", "mod reason {"].into_iter().filter_map(|start| file.split_once(start));
    let bodies = modules.filter_map(|(_, rest)| rest.split("\n}").next());
    bodies.flat_map(|body| body.split(" = ").filter_map(literal)).collect()
}

fn pascal_case_strings(file: &str) -> Vec<&str> {
    let is_pascal_case = |text: &&str| {
        text.starts_with(|first: char| first.is_ascii_uppercase())
            && text.chars().all(|it| it.is_ascii_alphabetic())
            && text.contains(char::is_lowercase)
            && text.matches(char::is_uppercase).count() > 1
    };
    file.split('"').filter(is_pascal_case).collect()
}

/// The JavaScript SDK names a host error `INTERFACE-CASE`, except that `unavailable` is transient.
fn contract_errors() -> Vec<String> {
    let contract = fs::read_to_string(root().join("wit/handler.wit")).unwrap();
    let mut names = Vec::new();
    for interface in ["publish", "state", "sql"] {
        let (_, rest) = contract.split_once(&format!("variant {interface}-error {{")).expect("the variant exists");
        let lines = rest.lines().map(str::trim).take_while(|line| *line != "}");
        let cases = lines.filter(|line| line.starts_with(char::is_lowercase));
        let cases = cases.filter_map(|line| line.split(['(', ',']).next()).filter(|case| *case != "unavailable");
        names.extend(cases.map(|case| format!("{interface}-{case}")));
    }
    names
}

/// Each kind in the sources, with one file that has it.
fn produced_kinds() -> BTreeMap<String, PathBuf> {
    let mut files = BTreeMap::new();
    for source in SOURCES {
        read_sources(&root().join(source), &mut files);
    }
    let mut found = BTreeMap::from_iter(contract_errors().into_iter().map(|name| (name, "wit/handler.wit".into())));
    for (path, file) in &files {
        let mut names = module_constants(file);
        let is_host = path.starts_with("host") && !path.starts_with("host/clients");
        for constructor in if is_host { HOST_CONSTRUCTORS } else { SDK_CONSTRUCTORS } {
            names.extend(constructor_arguments(file, constructor, &files));
        }
        if BROKERS.iter().any(|broker| path.starts_with(broker)) {
            names.extend(pascal_case_strings(file));
        }
        names.retain(|name| !name.is_empty() && !NOT_KINDS.contains(name));
        found.extend(names.into_iter().map(|name| (name.to_owned(), path.clone())));
    }
    found
}

#[test]
fn the_catalogue_has_exactly_the_kinds_of_the_sources() {
    let mut produced = produced_kinds();
    // An event without a recorded error gives its outcome's name to its caller.
    let outcomes = [Outcome::Failed, Outcome::DeadLettered, Outcome::Unsupported].map(Outcome::name);
    produced.extend(outcomes.map(|name| (name.to_owned(), "host/core/src/outcome.rs".into())));
    // The reason is a sentence that contains this name.
    produced.insert("RoutingKeyRejectedException".to_owned(), "host/worker/src/nimbus/routing_keys.rs".into());

    let listed = BTreeSet::from_iter(kinds::all().map(|kind| kind.name));
    let missing = Vec::from_iter(produced.iter().filter(|(name, _)| !listed.contains(name.as_str())));
    assert!(missing.is_empty(), "add these kinds to host/sprag/src/verbs/explain/kinds: {missing:#?}");
    let unused = Vec::from_iter(listed.iter().filter(|name| !produced.contains_key(**name)));
    assert!(unused.is_empty(), "the search finds no source for {unused:?}; remove them, or extend the search");
}

#[test]
fn names_differ_in_more_than_case() {
    let names = BTreeSet::from_iter(kinds::all().map(|kind| kind.name.to_lowercase()));
    assert_eq!(names.len(), kinds::all().count());
}
