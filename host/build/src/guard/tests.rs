//! These tests age a current SDK by changing its version. The compatibility tests use the projects of real releases.

use super::*;
use crate::files::remove;
use crate::project::tests::folder;
use crate::sources::content_digest;
use crate::{add_handler, update_sdk};

fn add(parent: &Path, name: &str, language: Language) -> Project {
    Project::find(&add_handler(parent, name, language, false, &[]).unwrap().folder).unwrap().remove(0)
}

/// Makes the project's SDK and world name this version of the contract.
fn age(project: &Project, version: &str) {
    let marker = sdk_use::sources(project).unwrap().join(embedded::contract_file(project.language));
    for file in [marker, project.folder.join("wit/world.wit")].iter().filter(|file| file.exists()) {
        write(file, &read(file).unwrap().replace(embedded::VERSION, version)).unwrap();
    }
}

#[track_caller]
fn assert_stopped(result: Result<(), Error>, project: &Project) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(&format!("{} was written for edition 2026", project.name)), "{error}");
    assert!(error.contains(&format!("to {}, and run", manifest(project).display())), "{error}");
    assert_eq!(error.contains("shield each compensation"), project.language != Language::C, "{error}");
}

#[test]
fn an_earlier_project_needs_the_entry_until_its_sdk_is_updated() {
    for language in Language::ALL {
        for version in ["@0.1.5", "@0.1.6"] {
            let root = folder(&[]);
            let project = add(root.path(), "orders", language);
            check_build(&project).unwrap();
            age(&project, version);
            let before = content_digest([root.path()]).unwrap();
            assert_stopped(check_build(&project), &project);
            assert_stopped(update_sdk(&project), &project);
            assert_eq!(content_digest([root.path()]).unwrap(), before);

            admit_new_handler(&project).unwrap();
            let confirmed = read(&manifest(&project)).unwrap();
            let declare = |year: &str| write(&manifest(&project), &confirmed.replace("2027", year)).unwrap();
            match check_build(&project) {
                Ok(()) => assert_eq!(version, "@0.1.6"),
                Err(error) => assert!(error.to_string().starts_with("orders uses sprag:handler@0.1.5"), "{error}"),
            }
            declare("2026");
            assert_stopped(update_sdk(&project), &project);
            declare("2027");
            update_sdk(&project).unwrap();
            declare("2026");
            check_build(&project).unwrap();
        }
    }
}

#[test]
fn a_shared_sdk_is_updated_only_when_all_its_users_have_the_entry() {
    for language in Language::ALL {
        let root = folder(&[("sprag.toml", "")]);
        let [ready, old] = ["ready", "old"].map(|name| add(root.path(), name, language));
        age(&ready, "@0.1.6");
        age(&old, "@0.1.6");
        admit_new_handler(&ready).unwrap();
        let new = add(root.path(), "new", language);
        check_build(&ready).unwrap();
        check_build(&new).unwrap();
        assert_stopped(check_build(&old), &old);
        assert_stopped(update_sdk(&ready), &old);
        assert_eq!(sdk_use::sdk_patch(&ready), Some(6));

        admit_new_handler(&old).unwrap();
        update_sdk(&ready).unwrap();
        assert!(!needs_entry(&old), "{language}");
    }
}

#[test]
fn a_copy_that_a_cargo_workspace_shares_is_guarded_too() {
    let workspace = "[workspace]\nmembers = ['a', 'b']\ndependencies.sprag-handler.path = 'sprag-handler'\n";
    let root = folder(&[("Cargo.toml", workspace)]);
    sdk::install(root.path(), Language::Rust).unwrap();
    let [a, b] = ["a", "b"].map(|name| add(root.path(), name, Language::Rust));
    write(&root.path().join("sprag-handler/wit/handler.wit"), "package sprag:handler@0.1.6;").unwrap();
    admit_new_handler(&a).unwrap();
    assert_stopped(check_build(&b), &b);
    assert_stopped(update_sdk(&a), &b);
    admit_new_handler(&b).unwrap();
    update_sdk(&a).unwrap();
    assert!(!needs_entry(&b));
}

#[test]
fn deleting_its_copy_does_not_move_a_project_to_the_current_rules() {
    for language in [Language::JavaScript, Language::Python] {
        let root = folder(&[]);
        let old = add(root.path(), "old", language);
        age(&old, "@0.1.6");
        write(&root.path().join("sprag.toml"), "").unwrap();
        add(root.path(), "new", language);
        remove(&sdk::own_copy(&old)).unwrap();
        assert_stopped(check_build(&old), &old);
        assert_stopped(update_sdk(&old), &old);
    }
}

#[test]
fn the_imports_show_the_contract_of_bindings_from_elsewhere() {
    let root = folder(&[("Cargo.toml", "[package]\nname = 'orders'")]);
    let project = Project::find(root.path()).unwrap().remove(0);
    let check = |version: &str| check_imports(&project, &[format!("sprag:handler/types{version}")]);
    check(embedded::VERSION).unwrap();
    assert_stopped(check("@0.1.6"), &project);
    let manifest = "[package]\nname = 'orders'\nmetadata.sprag.edition = '2027'";
    write(&root.path().join("Cargo.toml"), manifest).unwrap();
    check("@0.1.6").unwrap();
    assert!(check("@0.1.5").unwrap_err().to_string().contains("needs 0.1.6 or later"));
}

#[test]
fn only_the_nearest_manifest_counts() {
    let root = folder(&[
        ("package.json", r#"{ "sprag": { "edition": 2027 } }"#),
        ("jobs/single.js", ""),
        ("old/package.json", r#"{ "main": "handler.js" }"#),
        ("old/handler.js", ""),
    ]);
    let has_entry = |path: &str| require_entry(&Project::find(&root.path().join(path)).unwrap()[0]).is_ok();
    assert!(has_entry("jobs/single.js"));
    assert!(!has_entry("old/handler.js"));
}
