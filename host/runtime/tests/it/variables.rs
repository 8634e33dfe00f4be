//! Environment variables and snapshots, with and without the instance pool. The process tests cover an interpreter.

use sprag_core::{outcome::kind, run::End};
use sprag_runtime::{
    HandlerConfig, Limits, Runtime, mark_initialization,
    recording::{Redactor, stand_in},
};
use wasm_encoder::{ComponentSection as _, CustomSection};

use crate::support::*;

fn with_variables(config: HandlerConfig) -> HandlerConfig {
    let env = [("URL", "postgres://app:hunter2@db/shop"), ("REGION", "europe"), ("LIMIT", "1000000")];
    let env = env.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    HandlerConfig { env, secret_variables: ["URL".to_owned()].into(), ..untimed(config) }
}

#[tokio::test]
async fn wasi_has_only_the_configured_variables() {
    let handler = load(&runtime(), "wasi", with_variables(HandlerConfig::default()));
    assert!(said(&handler, input("environment")).await.starts_with("3 variables"));
    let handler = handler.reconfigure(HandlerConfig::default()).unwrap();
    assert!(said(&handler, input("environment")).await.starts_with("0 variables"));
}

#[test]
fn recordings_and_uploads_get_placeholders() {
    let config = with_variables(HandlerConfig::default());
    let mut text = "hunter2 in europe, 1000000".to_owned();
    Redactor::for_handler(&config).redact_text(&mut text);
    assert_eq!(text, "[config:env.URL#1] in [config:env.REGION], 1000000");
    assert_eq!(stand_in("env.URL", &config.secrets()["env.URL"]), "postgres://redacted-env.URL");
}

#[tokio::test]
async fn marked_builds_share_their_code_and_run_without_the_pool() {
    for runtime in [runtime(), Runtime::new(pool_off()).unwrap()] {
        for is_second in [false, true] {
            let mut bytes = component("noop");
            mark_initialization(&mut bytes, is_second);
            let handler = runtime.load(&bytes, with_variables(HandlerConfig::default()), |_| {}).unwrap();
            assert!(handler.cached() || !is_second);
            for _ in 0..2 {
                assert_eq!(run(&handler, "").await.end, End::Done);
            }
            assert_eq!(handler.restored_instances(), 1);
        }
    }
}

#[tokio::test]
async fn the_memory_limit_counts_what_a_run_adds_to_its_snapshot() {
    // The probe starts with more memory than this limit, and the padding gives its file the size of a snapshot.
    let limits = Limits { memory: 512 << 10, ..Limits::default() };
    let mut bytes = component("probe");
    CustomSection { name: "padding".into(), data: vec![0; 1 << 20].into() }.append_to_component(&mut bytes);
    for runtime in [runtime(), Runtime::new(pool_off()).unwrap()] {
        let config = untimed(HandlerConfig { limits: limits.clone(), ..config("probe") });
        let handler = runtime.load(&bytes, config, |_| {}).unwrap();
        assert_eq!(run(&handler, "ok").await.end, End::Done);
        assert_eq!(failure(run(&handler, "alloc 1").await.end).0, kind::MEMORY_LIMIT);
    }
}
