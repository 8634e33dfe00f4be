//! Which versions of the contract load, and under which rules.

use std::sync::Arc;

use sprag_core::{run::End, time::Timestamp};
use sprag_runtime::{HandlerConfig, Limits, LoadError, check_contract, is_unmarked, mark_rules, workflow::Moment};
use wasm_encoder::{ComponentSection as _, ComponentSectionId, CustomSection, RawSection};

use crate::{http, support::*};

const CURRENT: &str = "@0.1.7";

fn built_for(version: &str, name: &str) -> Vec<u8> {
    patched(&component(name), CURRENT, version)
}

fn marked(mut bytes: Vec<u8>) -> Vec<u8> {
    mark_rules(&mut bytes);
    bytes
}

fn config() -> HandlerConfig {
    untimed(http::with(&["http:unused.invalid".into()], Limits::default()))
}

/// The error of a load, which the check without a compilation must also find.
fn refusal(bytes: &[u8]) -> Option<LoadError> {
    let error = runtime().load(bytes, config(), |_| {}).err();
    assert_eq!(error, check_contract(bytes).err());
    error
}

#[test]
fn an_old_contract_is_refused_with_the_remedy() {
    for version in ["@0.1.0", "@0.1.5"] {
        for bytes in [built_for(version, "noop"), marked(built_for(version, "noop"))] {
            let error = refusal(&bytes).unwrap();
            assert_eq!(error, LoadError::OldContract { found: format!("sprag:handler{version}") });
            assert!(error.needs_rebuild() && error.to_string().contains("`sprag build --update-sdk`"), "{error}");
        }
    }
}

#[test]
fn an_incompatible_version_is_named_before_a_missing_grant() {
    let error = refusal(&built_for("@0.2.0", "probe")).unwrap();
    assert_eq!(error, LoadError::WrongVersion { found: "sprag:handler@0.2.0".into() });
    assert!(!error.needs_rebuild() && error.to_string().contains("sprag:handler@0.1.6 to"), "{error}");
}

#[test]
fn workflows_of_contract_0_1_6_need_the_mark() {
    let unmarked = built_for("@0.1.6", "tasks");
    let error = refusal(&unmarked).unwrap();
    assert_eq!(error, LoadError::OldRules);
    assert!(error.needs_rebuild() && error.to_string().contains("`sprag build --update-sdk`"), "{error}");

    let mut explicit = unmarked.clone();
    CustomSection { name: "sprag:edition".into(), data: b"2026".into() }.append_to_component(&mut explicit);
    assert_eq!(refusal(&explicit), Some(LoadError::OldRules));

    let mut composed = unmarked.clone();
    let nested = marked(wasm_encoder::Component::new().finish());
    RawSection { id: ComponentSectionId::Component as u8, data: &nested }.append_to_component(&mut composed);
    for bytes in [marked(unmarked), composed, component("tasks"), guest("tasks")] {
        assert_eq!(refusal(&bytes), None);
        assert!(!is_unmarked(&bytes));
    }
}

#[tokio::test]
async fn an_unmarked_handler_without_workflows_gets_the_current_rules() {
    let bytes = built_for("@0.1.6", "http");
    assert!(is_unmarked(&bytes));
    let handler = runtime().load(&bytes, config(), |_| {}).unwrap();
    assert_eq!(run(&handler, "script publish A").await.end, End::Done);
    assert_eq!(failure(run(&handler, "script refuse package:a; publish A").await.end).0, "refused");
}

#[tokio::test]
async fn a_removed_function_links_and_fails_when_it_is_called() {
    // The names have the same length, and a removed function links with any type.
    let bytes = marked(patched(&built_for("@0.1.6", "tasks"), "get-task", "end-step"));
    let mut function = runtime().load(&bytes, config(), |_| {}).unwrap().workflow_function();
    let moment = Moment { input: Arc::new(input("")), at: Timestamp(0), is_replay: false };
    let (kind, text) = failure(function.start(moment, [0; 32]).await.unwrap_err().end);
    assert_eq!(kind, "workflow-invalid");
    assert!(text.contains("`end-step`") && text.ends_with("run `sprag build --update-sdk`"), "{text}");
}
