//! The design rules of `ARCHITECTURE.md` that a program can check: one clock, no import cycles, small interfaces.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use super::{
    cycles::{
        self,
        Exception::{self, Grammar, WithChildren},
    },
    files, imports, named, root,
    tokens::tokens,
};

/// The permitted import cycles: a crate's folder, the modules, and the reason.
const CYCLES: &[(&str, Exception, &str)] = &[
    ("host/operator/operations", WithChildren("erasure"), "the children are the steps of one erasure `Job`"),
    ("host/operator/operations", WithChildren("replay"), "the child implements `ReplayService`'s rehearsals"),
    ("host/runtime", WithChildren("handler"), "the children implement `Handler`: compiling, files, queries, restoring"),
    ("host/runtime", WithChildren("watch"), "the children implement the watcher's `Folder` and the commands it takes"),
    (
        "host/storage/embedded",
        Grammar(&[
            "sql::typed",
            "sql::typed::defaults",
            "sql::typed::execution",
            "sql::typed::expression",
            "sql::typed::plans",
            "sql::typed::query",
            "sql::typed::rows",
            "sql::typed::scope",
            "sql::typed::translator",
            "sql::typed::violation",
            "sql::typed::write",
        ]),
        "expressions contain queries, queries contain expressions, and a name can be a view, which is a statement",
    ),
    (
        "host/storage/embedded",
        Grammar(&["sql::typed::convert", "sql::typed::json"]),
        "JSON can hold SQL values, and a SQL value can be JSON or an array that is stored as JSON",
    ),
    ("tests/testkit", WithChildren("databases::tds"), "the children implement one fake SQL Server"),
    ("tests/testkit", WithChildren("memory_transport"), "the children are the entities and sessions of one fake"),
];

/// The Rust files below `folder` that are compiled into the product.
fn product_files(folder: &Path) -> Vec<PathBuf> {
    let is_product = |path: &PathBuf| {
        let name = named(path);
        let is_test = name.contains("/tests") || name.contains("/fuzzing");
        name.ends_with(".rs") && name.contains("/src/") && !is_test
    };
    files(&named(folder)).into_iter().filter(is_product).collect()
}

fn assert_none(problems: &[String], advice: &str) {
    assert!(problems.is_empty(), "{advice}:\n{}", problems.join("\n"));
}

#[test]
fn only_the_clock_crate_reads_a_clock() {
    const WALL_CLOCKS: [&str; 4] = ["SystemTime::now", "UNIX_EPOCH.elapsed", "Timestamp::now", "Zoned::now"];
    let mut problems = Vec::new();
    for path in
        product_files(&root().join("host")).iter().filter(|path| !named(path).starts_with("host/support/clock/"))
    {
        let code = tokens(&fs::read_to_string(path).expect("readable")).concat();
        let imports_std = |statement: &str| statement.starts_with("usestd::") && statement.contains("Instant");
        let mut forbidden = [&WALL_CLOCKS[..], &["std::time::Instant::now", "n()->Timestamp,"]].concat();
        if code.split(';').any(imports_std) {
            forbidden.push("Instant::now");
        }
        let code = code.replace("tokio::time::Instant::now", "").replace("sprag_clock::Instant::now", "");
        problems.extend(forbidden.iter().filter(|it| code.contains(*it)).map(|it| format!("{}: {it}", named(path))));
    }
    assert_none(&problems, "take the time from sprag_clock, so that a simulation can replace it");
}

#[test]
fn only_the_platform_crate_depends_on_the_operating_system() {
    const MARKS: [&str; 11] = [
        "\"/proc",
        "'/proc",
        "\"/sys",
        "'/sys",
        "target_os",
        "target_vendor",
        "consts::OS",
        "os::linux",
        "memfd_create",
        "Advice::Linux",
        "manylinux",
    ];
    let manifests = files("host").into_iter().filter(|path| path.ends_with("Cargo.toml"));
    let product = product_files(&root().join("host")).into_iter().chain(manifests).chain(files("host/build/tools"));
    let mut problems = Vec::new();
    for path in product.filter(|path| !named(path).starts_with("host/support/platform/")) {
        let bytes = fs::read(&path).expect("readable");
        let text = String::from_utf8_lossy(&bytes);
        problems.extend(MARKS.iter().filter(|it| text.contains(*it)).map(|it| format!("{}: {it}", named(&path))));
    }
    assert_none(&problems, "move it to host/support/platform, with a portable fallback");
}

/// The root files of a package's library and binaries: those that Cargo discovers, and those that the manifest names.
fn crate_roots(folder: &Path, manifest: &str) -> BTreeSet<PathBuf> {
    let mut roots = BTreeSet::from([folder.join("src/lib.rs"), folder.join("src/main.rs")]);
    for entry in fs::read_dir(folder.join("src/bin")).into_iter().flatten() {
        let path = entry.expect("readable").path();
        roots.insert(if path.is_dir() { path.join("main.rs") } else { path });
    }
    let mut section = "";
    for line in manifest.lines() {
        if line.starts_with('[') {
            section = line;
        } else if let ("[lib]" | "[[bin]]", Some(path)) = (section, line.strip_prefix("path = ")) {
            roots.insert(folder.join(path.trim_matches('"')));
        }
    }
    roots.retain(|path| path.is_file());
    roots
}

#[test]
fn the_files_of_a_crate_form_no_import_cycle() {
    let read = |path: &Path| fs::read_to_string(path).ok();
    let mut problems = Vec::new();
    let mut checked = BTreeSet::new();
    for path in files("host").into_iter().chain(files("tests/testkit")).filter(|path| path.ends_with("Cargo.toml")) {
        let folder = path.parent().expect("a file has a folder");
        let name = named(folder);
        let roots = crate_roots(folder, &read(&path).expect("readable"));
        assert!(!roots.is_empty(), "{name} has no library or binary");
        let graphs: Vec<_> = roots.iter().map(|root| imports::graph(root, &read)).collect();
        let exceptions: Vec<_> = CYCLES.iter().filter(|row| row.0 == name).map(|row| row.1).collect();
        problems.extend(cycles::problems(&graphs, &exceptions).iter().map(|problem| format!("{name}: {problem}")));
        checked.insert(name);
    }
    for (folder, exception, reason) in CYCLES {
        assert!(checked.contains(*folder), "{exception:?} is for {folder}, which is not a crate");
        assert!(!reason.is_empty(), "{exception:?} of {folder} needs a reason");
    }
    assert_none(&problems, "move what both files need into a file that uses neither");
}

#[test]
fn a_storage_trait_has_at_most_twelve_methods() {
    let (mut problems, mut traits) = (Vec::new(), 0);
    for path in product_files(&root().join("host/storage")) {
        let source = fs::read_to_string(&path).expect("readable");
        for item in tokens(&source).split(|token| *token == "trait").skip(1) {
            let (mut depth, mut methods) = (0, 0);
            for token in item {
                match (*token, depth) {
                    ("}", 1) => break,
                    ("{", _) => depth += 1,
                    ("}", _) => depth -= 1,
                    ("fn", 1) => methods += 1,
                    _ => {}
                }
            }
            traits += 1;
            // Six of the fourteen methods of `Claim` are optional hints.
            let limit = if item[0] == "Claim" { 14 } else { 12 };
            problems.extend((methods > limit).then(|| format!("{}: {} has {methods}", named(&path), item[0])));
        }
    }
    assert!(traits > 20, "only {traits} traits were found");
    assert_none(&problems, "split the trait by table or by caller");
}
