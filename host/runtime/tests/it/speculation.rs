//! A speculative run has no effect outside its unit of work.

use std::sync::Arc;

use sprag_core::run::{End, UnitOfWork};
use sprag_runtime::{Folder, HandlerConfig, Interruption, Isolation, RunInput, RunMode, RunOutput};

use crate::{
    http::{Server, handler},
    replay::{FakeDatabase, sql_handler},
    support::*,
};

fn speculative(body: &str) -> RunInput {
    RunInput { mode: RunMode::Speculative, ..input(body) }
}

#[track_caller]
fn assert_aborted(output: RunOutput) {
    assert_eq!(output.interruption, Some(Interruption::Batch));
    assert!(matches!(output.end, End::Transient { .. }), "{output:?}");
    assert_eq!(output.unit, UnitOfWork::default());
}

#[tokio::test]
async fn only_a_run_that_makes_a_request_is_aborted() {
    let server = Server::start().await;
    let handler = handler(&[server.grant("127.0.0.1")]);
    assert!(handler.can_run_ahead());
    let request = format!("get {}", server.url("/text"));
    assert_aborted(handler.run(speculative(&request)).await);
    assert!(run(&handler, &request).await.external);
    assert_eq!(server.got().len(), 1);

    let local = handler.run(speculative("no-request")).await;
    assert_eq!((local.external, failure(local.end).0.as_str()), (false, "unknown-mode"));
}

#[tokio::test]
async fn an_aborted_run_executes_no_statement_and_logs_nothing() {
    let (log, handler, database) = (log(), sql_handler(), Arc::new(FakeDatabase::default()));
    let input = RunInput { sql: Some(database.clone()), ..speculative("SELECT ahead") };
    assert_aborted(handler.run(input.clone()).await);
    assert!(handler.run(RunInput { mode: RunMode::Message, ..input }).await.external);
    assert_eq!((database.statements.lock().len(), log.lines_with("SELECT ahead").len()), (1, 1));

    assert_eq!(probe().run(speculative("log not aborted")).await.end, End::Done);
    assert_eq!(log.lines_with("not aborted").len(), 1);
}

#[tokio::test]
async fn handlers_with_files_or_shared_instances_do_not_run_ahead() {
    let directory = tempfile::tempdir().unwrap();
    let folders = vec![Folder { path: directory.path().into(), guest: "/data".into(), write: true }];
    for (folders, isolation) in [(folders, Isolation::Message), (Vec::new(), Isolation::Session)] {
        let handler = load(&runtime(), "wasi", HandlerConfig { folders, isolation, ..HandlerConfig::default() });
        assert!(!handler.can_run_ahead());
        assert_aborted(handler.run(speculative("write file")).await);
    }
    assert!(!directory.path().join("file").exists());
}
