//! The files of a repository whose handlers share an SDK. Nothing is compiled here; `tests/tests/repositories.rs` builds.

#![expect(clippy::unwrap_used, reason = "helpers of tests, where a panic is the answer")]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use sprag_build::{Import, Language, Project, add_handler, build, new, update_sdk, watch_digest};
use tempfile::TempDir;

use crate::builds::new_and_build::toolbox;

const WITH: &[Import] = &[Import::State, Import::Sql];

fn repository(files: &[(&str, &str)]) -> TempDir {
    let root = tempfile::tempdir().unwrap();
    for (path, text) in [("sprag.toml", "")].iter().chain(files) {
        write(&root.path().join(path), text);
    }
    root
}

fn write(file: &Path, text: &str) {
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(file, text).unwrap();
}

/// The text of every file below a directory, by relative path.
fn files(directory: &Path) -> BTreeMap<PathBuf, String> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let entry = entry.unwrap();
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            found.extend(files(&entry.path()).into_iter().map(|(path, text)| (name.join(path), text)));
        } else {
            found.insert(name, fs::read_to_string(entry.path()).unwrap());
        }
    }
    found
}

fn add(parent: &Path, name: &str, language: Language) -> PathBuf {
    add_handler(parent, name, language, false, WITH).unwrap().folder
}

fn project(folder: &Path) -> Project {
    Project::find(folder).unwrap().remove(0)
}

fn own_copy(folder: &Path, language: Language) -> PathBuf {
    folder.join(if language == Language::Rust { "sprag-handler" } else { "sprag" })
}

#[test]
fn handlers_hold_no_sdk_and_depend_on_the_shared_one() {
    for language in Language::ALL {
        let root = repository(&[]);
        let handlers = ["a", "b"].map(|name| add(&root.path().join("apps"), name, language));
        let names: Vec<_> = Project::find(root.path()).unwrap().into_iter().map(|it| it.name).collect();
        assert_eq!(names, ["a", "b"], "the {language} SDK is no handler");
        let own = files(&handlers[0]);
        assert!(own.len() <= 9, "{:?}", own.keys());

        let sdk = root.path().join(format!("sprag-sdk/{language}"));
        let installed = files(&sdk);
        let digests = || handlers.each_ref().map(|it| watch_digest(&project(it), None, &toolbox()).unwrap());
        let before = digests();
        let source = installed.keys().find(|path| path.file_stem().is_some_and(|stem| stem == "sql")).unwrap();
        write(&sdk.join(source), "an earlier release");
        let after = digests();
        assert!(before[0] != after[0] && before[1] != after[1], "{language}");

        let notes = add_handler(root.path(), "c", language, false, &[]).unwrap().notes;
        assert!(notes.iter().any(|note| note.contains("--update-sdk")), "{notes:?}");
        assert_ne!(files(&sdk), installed, "only --update-sdk changes the other handlers' SDK");
        update_sdk(&project(&handlers[0])).unwrap();
        assert_eq!(files(&sdk), installed);
        assert_eq!(files(&handlers[0]), own);
    }
}

#[test]
fn a_handler_whose_copy_was_deleted_becomes_like_a_new_one() {
    for language in Language::ALL {
        let expected = repository(&[]);
        add(expected.path(), "a", language);

        let root = repository(&[]);
        let folder = new(root.path(), "a", language, WITH).unwrap();
        fs::remove_file(folder.join("sprag.toml")).unwrap();
        update_sdk(&project(&folder)).unwrap();
        assert!(!root.path().join("sprag-sdk").exists(), "a handler keeps its {language} copy until it is deleted");
        fs::remove_dir_all(own_copy(&folder, language)).unwrap();
        update_sdk(&project(&folder)).unwrap();

        let migrated = files(root.path());
        for (path, text) in files(expected.path()) {
            if !path.ends_with("sprag.toml") && !path.ends_with(".gitignore") {
                assert_eq!(migrated.get(&path), Some(&text), "{}", path.display());
            }
        }
    }
}

#[test]
fn a_standalone_project_is_not_changed_by_a_handler_inside_it() {
    for language in Language::ALL {
        let parent = tempfile::tempdir().unwrap();
        let outer = add(parent.path(), "outer", language);
        assert!(own_copy(&outer, language).is_dir() && !parent.path().join("sprag-sdk").exists());
        let inner = add(&outer, "inner", language);
        let names: Vec<_> = Project::find(&outer).unwrap().into_iter().map(|it| it.name).collect();
        assert_eq!(names, ["outer", "inner"]);

        let digest = || watch_digest(&project(&outer), None, &toolbox()).unwrap();
        let before = digest();
        write(&inner.join("added.c"), "");
        write(&outer.join(format!("sprag-sdk/{language}/added.c")), "");
        assert_eq!(digest(), before, "{language}");
    }
}

#[test]
fn an_older_makefile_gets_the_sdk_variable_beside_a_similar_one() {
    let root = repository(&[]);
    let handler = add(root.path(), "a", Language::C);
    let makefile = handler.join("Makefile");
    write(&makefile, "WASI_SDK = /opt/wasi-sdk\nSOURCES = sprag/json.c\nCFLAGS = -g\n");
    update_sdk(&project(&handler)).unwrap();
    let expected =
        "SDK = ../sprag-sdk/c\nWASI_SDK = /opt/wasi-sdk\nSOURCES = $(SDK)/sprag/json.c\nCFLAGS = -I$(SDK) -g\n";
    assert_eq!(fs::read_to_string(makefile).unwrap(), expected);
}

#[test]
fn an_sdk_from_elsewhere_is_kept() {
    let wheel = ("a/requirements.txt", "sprag_handler-0.3.0-py3-none-any.whl");
    let python = [wheel, ("a/handler.py", "from sprag import WitWorld")];
    let tarball = ("a/package.json", r#"{"dependencies": {"sprag-handler": "file:sprag-handler-0.3.0.tgz"}}"#);
    let javascript = [tarball, ("a/handler.js", "import 'sprag-handler'; export const { describe, handle } = a;")];
    for handler in [python, javascript] {
        let root = repository(&handler);
        let before = files(root.path());
        let error = update_sdk(&project(root.path())).unwrap_err().to_string();
        assert!(error.contains("update the project that holds the SDK"), "{error}");
        assert_eq!(files(root.path()), before);
    }

    let root = repository(&[("Cargo.toml", "[workspace]\ndependencies.sprag-handler.path = 'vendor/sprag-handler'")]);
    let manifest = fs::read_to_string(add(root.path(), "a", Language::Rust).join("Cargo.toml")).unwrap();
    assert!(manifest.contains("sprag-handler = { workspace = true") && !root.path().join("sprag-sdk").exists());
}

#[test]
fn an_sdk_above_the_checkout_is_not_used() {
    let root = repository(&[("inner/sprag.toml", ""), ("inner/.git/HEAD", "ref: refs/heads/main\n")]);
    add(root.path(), "a", Language::Python);
    let handler = add(&root.path().join("inner"), "b", Language::Python);
    assert!(root.path().join("inner/sprag-sdk/python").is_dir());
    let requirements = fs::read_to_string(handler.join("requirements.txt")).unwrap();
    assert!(requirements.contains("-e ../sprag-sdk/python"), "{requirements}");
}

#[test]
fn other_files_in_the_place_of_the_sdk_are_not_overwritten() {
    let root = repository(&[("sprag-sdk/javascript/package.json", "{}")]);
    let before = files(root.path());
    let error = add_handler(root.path(), "a", Language::JavaScript, false, &[]).unwrap_err().to_string();
    assert!(error.contains("holds other files"), "{error}");
    assert_eq!(files(root.path()), before);
}

#[test]
fn a_missing_sdk_is_not_taken_from_the_npm_registry() {
    let root = repository(&[("package.json", r#"{"workspaces": ["*"]}"#)]);
    let folder = add(root.path(), "a", Language::JavaScript);
    let before = files(root.path());
    fs::remove_dir_all(root.path().join("sprag-sdk")).unwrap();
    let error = build(&[root.path().to_owned()], None, &toolbox(), &mut |_| {}).unwrap_err().to_string();
    assert!(error.contains("sprag-sdk/javascript is missing"), "{error}");
    update_sdk(&project(&folder)).unwrap();
    assert_eq!(files(root.path()), before);
}

#[test]
fn a_rust_handler_with_two_sdks_is_refused() {
    let root = repository(&[]);
    add(root.path(), "a", Language::Rust);
    let old = new(root.path(), "old", Language::Rust, &[]).unwrap();
    let shared = "[package]\nname = 'shared'\n[dependencies]\nsprag-handler.path = '../sprag-sdk/rust'";
    write(&root.path().join("shared/Cargo.toml"), shared);
    let manifest = fs::read_to_string(old.join("Cargo.toml")).unwrap();
    write(&old.join("Cargo.toml"), &manifest.replace("[dependencies]", "[dependencies]\nshared.path = '../shared'"));
    let error = build(&[old], None, &toolbox(), &mut |_| {}).unwrap_err().to_string();
    assert!(error.contains("old depends on two copies of the SDK"), "{error}");
}
