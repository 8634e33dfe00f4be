//! `cargo test -p CRATE` reuses the Wasmtime of the workspace's build. `tests/features/Cargo.toml` explains how.

use std::{
    collections::{BTreeMap, BTreeSet},
    process::Command,
};

use sprag_tests::host::Ended;

/// The lines of `cargo tree`, without indentation.
fn tree(arguments: &[&str]) -> Vec<String> {
    let mut command = Command::new(env!("CARGO"));
    command.args(["tree", "--frozen", "--prefix=none", "--color=never"]).args(arguments);
    command.current_dir(env!("CARGO_MANIFEST_DIR"));
    let output = Ended::of(command).done().stdout;
    output.lines().filter(|line| !line.is_empty()).map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

/// The feature sets of each package. A package has two if macros or build scripts use it with other features.
fn features(selection: &str, edges: &str) -> BTreeMap<String, BTreeSet<BTreeSet<String>>> {
    let mut packages: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for line in tree(&[selection, "--edges", edges, "--format={p}|{f}"]) {
        let (package, features) = line.rsplit_once('|').expect("the format has a separator");
        packages.entry(package.to_owned()).or_default().insert(features.split(',').map(str::to_owned).collect());
    }
    packages
}

/// Selecting more packages only adds features, and every other user of Wasmtime depends on the runtime.
#[test]
fn the_runtime_alone_selects_the_features_of_the_workspace() {
    let mut problems = Vec::new();
    for (edges, section) in
        [("normal,dev,no-proc-macro", "[dependencies]"), ("normal,dev,build", "[build-dependencies]")]
    {
        let workspace = features("--workspace", edges);
        let runtime = features("--package=sprag-runtime", edges);
        assert!(runtime.keys().any(|package| package.starts_with("cranelift-codegen ")), "{runtime:?}");
        for (package, sets) in &runtime {
            for selected in sets.difference(&workspace[package]) {
                let missing: Vec<Vec<_>> =
                    workspace[package].iter().map(|all| all.difference(selected).collect()).collect();
                problems.push(format!("{package} lacks one of these feature lists: {missing:?}"));
            }
        }
        assert!(problems.is_empty(), "add to {section} of tests/features/Cargo.toml:\n{}", problems.join("\n"));
    }
}

#[test]
fn every_crate_that_uses_wasmtime_selects_these_features() {
    let dependents = |package: &str, depth: &str| -> BTreeSet<String> {
        let lines = tree(&["--workspace", "--edges=normal,dev,build", "--invert", package, "--depth", depth]);
        lines.iter().skip(1).map(|line| line.split(' ').next().unwrap().to_owned()).collect()
    };
    let mut users = dependents("sprag-runtime", "99");
    assert!(users.contains("sprag-worker"), "{users:?}");
    // The binary depends on the crates that enable the features.
    users.remove("sprag");
    let selecting = dependents("sprag-features", "1");
    let missing: Vec<_> = users.difference(&selecting).collect();
    assert!(missing.is_empty(), "add sprag-features to the [dev-dependencies] of {missing:?}");
}
