//! What keeps the repository readable, as far as a program can tell.

mod cycles;
mod imports;
mod structure;
mod tokens;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize().expect("the repository")
}

/// Files below a folder, without what is built or installed.
fn files(folder: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut folders = vec![root().join(folder)];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display())) {
            let path = entry.expect("readable").path();
            let name = path.file_name().and_then(|name| name.to_str()).expect("our names are UTF-8");
            match path.is_dir() {
                true if name.starts_with('.')
                    || ["target", "node_modules", "dist", "out", "__pycache__"].contains(&name) => {}
                true => folders.push(path),
                false => found.push(path),
            }
        }
    }
    found.sort();
    assert!(!found.is_empty(), "no files below {folder}");
    found
}

fn named(path: &Path) -> String {
    path.strip_prefix(root()).expect("below the root").display().to_string()
}

fn ends_with(path: &Path, endings: &[&str]) -> bool {
    path.extension().and_then(|ending| ending.to_str()).is_some_and(|ending| endings.contains(&ending))
}

/// Our crates in a section of a manifest.
fn ours(manifest: &str, section: &str) -> BTreeSet<String> {
    let mut within = false;
    let mut found = BTreeSet::new();
    for line in manifest.lines() {
        if line.starts_with('[') {
            within = line.trim() == section;
        } else if within && let Some(rest) = line.strip_prefix("sprag-") {
            found.insert(rest.split(['.', ' ', '=']).next().expect("split gives one").to_owned());
        }
    }
    found
}

/// `ARCHITECTURE.md`: knowledge goes one way. An edge that is not here does not come in without being written down there.
#[test]
fn crates_know_only_what_the_architecture_says() {
    let may: BTreeMap<&str, &str> = BTreeMap::from([
        ("amqp", ""),
        ("core", ""),
        ("clock", "core"),
        ("compute", ""),
        ("files", ""),
        ("http", "core"),
        ("intake", ""),
        ("macros", ""),
        ("platform", ""),
        ("migrations", "core"),
        ("store", "core"),
        ("transport", "core"),
        ("engine", "core store transport"),
        ("split", "core engine store transport"),
        ("entities", "core store transport"),
        ("connector", "core engine"),
        ("rabbitmq", "connector core engine http transport"),
        ("kafka", "api connector core engine store transport"),
        ("librdkafka", "core http kafka"),
        ("schema-registry", "http kafka"),
        ("sql", "core migrations store"),
        ("postgres", "core engine entities http migrations sql store transport"),
        ("sqlserver", "core http migrations sql store"),
        ("cosmos", "core http sql store"),
        ("embedded", "core engine entities migrations platform store transport"),
        ("messages", "amqp core"),
        ("gateway", "amqp core embedded http intake messages"),
        ("servicebus", "amqp connector core engine entities http messages store transport"),
        ("runtime", "compute core files http platform"),
        ("worker", "core engine platform runtime store transport"),
        ("replay", "core runtime"),
        ("schedules", "core"),
        ("scenarios", "core embedded engine postgres replay runtime schedules store transport worker"),
        ("api", "core store transport"),
        ("endpoints", "api core replay store transport worker"),
        ("releases", "api core endpoints files platform replay runtime schedules store transport worker"),
        ("server", "api core files http intake store"),
        ("applications", "api core endpoints schedules server store transport worker"),
        ("operations", "api core endpoints engine entities releases replay runtime store transport worker"),
        ("console", "api core server"),
        ("telemetry", "api core http worker"),
        ("hooks", "api core http operations transport worker"),
        ("build", "core files platform runtime"),
        (
            "config",
            "api applications core embedded files gateway hooks kafka postgres rabbitmq runtime schedules server \
             servicebus telemetry worker",
        ),
        ("assembly", "*"),
        ("sprag", "*"),
    ]);
    let architecture = fs::read_to_string(root().join("ARCHITECTURE.md")).expect("readable");
    let mut seen = BTreeSet::new();
    for path in files("host").into_iter().filter(|path| path.ends_with("Cargo.toml")) {
        let manifest = fs::read_to_string(&path).expect("readable");
        if manifest.contains("[workspace]") {
            continue;
        }
        let folder = named(path.parent().expect("a folder"));
        let name = folder.rsplit('/').next().expect("split gives one");
        let allowed = may.get(name).unwrap_or_else(|| panic!("{folder} is new: list it here and in ARCHITECTURE.md"));
        assert!(architecture.contains(&format!("`{folder}`")), "ARCHITECTURE.md does not name {folder}");
        // Every crate that is not pure may read the clock.
        let may_read_clock = !["amqp", "core", "schedules"].contains(&name);
        let is_common = |other: &str| other == "macros" || may_read_clock && other == "clock";
        for other in ours(&manifest, "[dependencies]").into_iter().filter(|it| !is_common(it)) {
            assert!(
                allowed.split(' ').any(|it| it == other || it == "*" && other != "testkit"),
                "{folder} must not depend on sprag-{other}"
            );
        }
        seen.insert(name.to_owned());
    }
    assert_eq!(seen.len(), may.len(), "a crate of the table is not there: {seen:?}");
}

/// Long files, each with the reason why it is one.
const LONG: [(&str, &str); 5] = [
    ("guests/rust/src/bindings.rs", "generated"),
    ("guests/c/sprag/bindings.c", "generated"),
    ("guests/c/sprag/bindings.h", "generated"),
    ("guests/conformance/conformance-c/sprag/bindings.c", "a link to it"),
    ("guests/conformance/conformance-c/sprag/bindings.h", "a link to it"),
];

#[test]
fn no_file_is_longer_than_800_lines() {
    let folders = ["host", "guests/rust", "guests/c", "guests/test", "guests/conformance", "guests/workflows", "tests"];
    for folder in folders {
        for path in files(folder) {
            if !ends_with(&path, &["rs", "js", "py", "c", "h"]) || LONG.iter().any(|(name, _)| *name == named(&path)) {
                continue;
            }
            let lines = fs::read_to_string(&path).expect("readable").lines().count();
            assert!(lines <= 800, "{} has {lines} lines: cut it, or list it with a reason", named(&path));
        }
    }
}

/// Where the tests of a crate are one binary, a file that it does not name would be compiled by nobody.
#[test]
fn every_file_of_tests_is_compiled() {
    let mut checked = 0;
    for path in files("host").into_iter().chain(files("tests")).filter(|path| path.ends_with("tests/it.rs")) {
        let text = fs::read_to_string(&path).expect("readable");
        let folder = path.parent().expect("a file has a folder");
        let manifest = fs::read_to_string(folder.join("../Cargo.toml")).expect("readable");
        for entry in fs::read_dir(folder).expect("readable") {
            let file = entry.expect("readable").path();
            let Some(name) = file.file_stem().and_then(|name| name.to_str()) else { continue };
            if !ends_with(&file, &["rs"]) || name == "it" || manifest.contains(&format!("name = \"{name}\"")) {
                continue;
            }
            assert!(text.contains(&format!("mod {name};")), "{} does not name {}", named(&path), named(&file));
            checked += 1;
        }
    }
    assert!(checked > 30, "the files were looked at: {checked}");
}

/// `cargo install --git` reads every `Cargo.toml` of the repository and prints an error for an invalid one.
#[test]
fn no_manifest_is_a_template() {
    for path in files(".").into_iter().filter(|path| path.ends_with("Cargo.toml")) {
        assert!(!fs::read_to_string(&path).expect("readable").contains("{{"), "rename {}", path.display());
    }
}

#[test]
fn nothing_is_left_for_later() {
    // Written in two parts, so that this file does not find itself.
    let marks = [
        concat!("TO", "DO"),
        concat!("FIX", "ME"),
        concat!("to", "do!("),
        concat!("unimplemented", "!("),
        // A skipped test must give its reason.
        concat!("#[ig", "nore]"),
    ];
    for folder in [
        "host",
        "guests/rust",
        "guests/javascript",
        "guests/python",
        "guests/c",
        "guests/test",
        "guests/conformance",
        "guests/workflows",
        "samples",
        "tests",
        "wit",
        "docs",
    ] {
        for path in files(folder) {
            if !ends_with(&path, &["rs", "js", "py", "c", "h", "md", "toml", "wit", "sql"]) {
                continue;
            }
            let text = fs::read_to_string(&path).unwrap_or_default();
            for (number, line) in text.lines().enumerate() {
                let found = marks.iter().find(|mark| line.contains(**mark));
                assert_eq!(found, None, "{}:{}: {line}", named(&path), number + 1);
            }
        }
    }
}

/// Targets of `[text](target)` in Markdown.
fn links(text: &str) -> Vec<&str> {
    text.split("](").skip(1).filter_map(|rest| rest.split(')').next()).collect()
}

/// Whether GitHub derives this anchor from one of the page's headings.
fn has_anchor(page: &Path, anchor: &str) -> bool {
    let text = fs::read_to_string(page).expect("readable");
    text.lines().filter(|line| line.starts_with('#')).any(|line| {
        let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "") == anchor
    })
}

#[test]
fn every_link_of_the_documents_leads_somewhere() {
    let mut documents = files("docs");
    documents.extend(files("samples"));
    documents.extend(files("guests/conformance"));
    documents.extend(files("guests/workflows"));
    documents.extend(["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "SECURITY.md"].map(|name| root().join(name)));
    let mut checked = 0;
    for path in documents.iter().filter(|path| ends_with(path, &["md"])) {
        let text = fs::read_to_string(path).expect("readable");
        for link in links(&text).into_iter().filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { path.clone() } else { path.with_file_name(file) };
            assert!(target.exists(), "{} links to {link}, which is not there", named(path));
            assert!(anchor.is_empty() || has_anchor(&target, anchor), "{}: {link} names no heading", named(path));
            checked += 1;
        }
    }
    assert!(checked >= 8, "the links were looked at: {checked}");
}

/// Paths of this repository that the texts name in backquotes exist.
#[test]
fn files_that_the_documents_name_exist() {
    for document in ["README.md", "ARCHITECTURE.md", "docs/internals/protocol.md"] {
        let text = fs::read_to_string(root().join(document)).expect("readable");
        for (n, piece) in text.split('`').enumerate() {
            let path = n % 2 == 1
                && ["host/", "tests/", "guests/", "docs/", "samples/", "wit/"]
                    .iter()
                    .any(|start| piece.starts_with(start));
            if path && !piece.contains(['{', '*', ' ', '$']) {
                assert!(root().join(piece).exists(), "{document} names {piece}, which is not there");
            }
        }
    }
}

/// Each error that the host can name has its page, and each page says something.
#[test]
fn every_error_code_has_a_page() {
    let pages: BTreeSet<String> =
        files("docs/errors").iter().filter_map(|path| Some(path.file_stem()?.to_str()?.to_owned())).collect();
    for path in files("host").iter().filter(|path| ends_with(path, &["rs"])) {
        let text = fs::read_to_string(path).expect("readable");
        for piece in text.split("SPR0").skip(1) {
            let digits: String = piece.chars().take(3).collect();
            if digits.len() == 3 && digits.chars().all(|digit| digit.is_ascii_digit()) {
                let code = format!("SPR0{digits}");
                assert!(pages.contains(&code), "{} names {code}, which has no page in docs/errors", named(path));
            }
        }
    }
}

/// The names in backquotes in one of the documents: each test is in the file that was named before it. Answers how many there are.
fn named_tests_exist(document: &str) -> usize {
    let text = fs::read_to_string(root().join(document)).expect("readable");
    let mut file = String::new();
    let mut checked = 0;
    for (n, piece) in text.split('`').enumerate().filter(|(n, _)| n % 2 == 1) {
        if piece.ends_with(".rs") {
            file = fs::read_to_string(root().join(piece))
                .unwrap_or_else(|error| panic!("{document} names {piece}: {error}"));
        } else if piece.contains('_') {
            assert!(
                file.contains(&format!("fn {piece}(")),
                "{document} names the test {piece} (piece {n}), which is not in the file named before it"
            );
            checked += 1;
        }
    }
    checked
}

/// `docs/internals/promises.md` and `docs/internals/cases.md` name tests that are there.
#[test]
fn every_promise_and_every_case_names_tests_that_exist() {
    for (document, least) in [("docs/internals/promises.md", 15), ("docs/internals/cases.md", 80)] {
        let checked = named_tests_exist(document);
        assert!(checked > least, "{document}: the names were looked at: {checked}");
    }
}
