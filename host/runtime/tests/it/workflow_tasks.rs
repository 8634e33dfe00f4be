//! The workflow protocol, in which a step passes data on only by returning it.

use std::sync::Arc;

use serde_json::json;
use sprag_core::{
    time::Timestamp,
    workflow::{Command, Document, Ending, Resolution},
};
use sprag_runtime::{
    Handler, HandlerConfig, Limits, RequestMemory, RunInput, Runtime,
    workflow::{FunctionCheckpoint, Moment, Response, StepResult, WorkflowFunction},
};

use crate::{http, support::*};

fn config() -> HandlerConfig {
    http::with(&["http:unused.invalid".into()], Limits { memory: 8 << 20, ..Limits::default() })
}

fn handler() -> Arc<Handler> {
    load(&runtime(), "tasks", config())
}

fn moment(commands: &str) -> Moment {
    Moment { input: Arc::new(input(commands)), at: Timestamp(0), is_replay: false }
}

fn text(document: Option<&Document>) -> String {
    String::from_utf8(document.unwrap().body.0.to_vec()).unwrap()
}

fn status(response: Response) -> String {
    match &response.unwrap()[..] {
        [Command::SetStatus(status)] => text(status.as_ref()),
        other => panic!("expected a status, got {other:?}"),
    }
}

/// Its methods run commands of the guest, and return their output.
struct Function(Box<dyn WorkflowFunction>);

impl Function {
    async fn start(handler: &Handler, commands: &str) -> Self {
        let mut function = handler.workflow_function();
        status(function.start(moment(commands), [7; 32]).await);
        Self(function)
    }

    async fn resume(&mut self, commands: &str) -> String {
        status(self.0.resume(moment(""), 1, Resolution::Cancelled(commands.into())).await)
    }

    async fn checkpoint(&mut self) -> Arc<dyn FunctionCheckpoint> {
        self.0.checkpoint().await.unwrap().expect("the function can be copied")
    }

    async fn copy(checkpoint: &Arc<dyn FunctionCheckpoint>) -> Self {
        Self(checkpoint.copy(Arc::new(input(""))).await.unwrap())
    }

    async fn step(&mut self, commands: &str) -> String {
        match self.0.run_step(RunInput { attempt: 1, ..input("") }, Timestamp(0), 1, commands.into()).await {
            StepResult::Returned { value, .. } => text(value.as_ref()),
            failed => format!("error: {}", failed.error().unwrap()),
        }
    }
}

#[tokio::test]
async fn neither_the_function_nor_a_later_try_sees_a_steps_writes() {
    let without_pool = load(&Runtime::new(pool_off()).unwrap(), "tasks", config());
    for handler in [handler(), without_pool] {
        let mut function = Function::start(&handler, "count").await;
        assert_eq!(function.step("count count fail").await, "error: 2 3");
        assert_eq!(function.step("count").await, "2");
        assert!(function.0.park());
        assert_eq!(function.step("count").await, "2");
        assert_eq!(function.resume("count").await, "2");
        assert_eq!(function.step("count").await, "3");

        function.0.close().await;
        assert_eq!(handler.restored_instances(), 1);
        assert_eq!(Function::start(&handler, "").await.resume("count").await, "1");
    }
}

#[tokio::test]
async fn a_copy_has_the_memory_of_its_response_after_the_function_has_continued() {
    let handler = handler();
    let mut function = Function::start(&handler, "").await;
    let mut checkpoints = Vec::new();
    for commands in ["count size", "count grow size", "count size", "count grow size", "count size"] {
        checkpoints.push((function.resume(commands).await, function.checkpoint().await));
        function.step("count").await;
    }
    function.0.close().await;
    for (seen, checkpoint) in checkpoints.iter().rev().chain(&checkpoints) {
        let (count, size) = seen.split_once(' ').unwrap();
        let expected = format!("{} {size}", count.parse::<u32>().unwrap() + 1);
        // One is a restored instance, and at first the other is a new one.
        for mut copy in [Function::copy(checkpoint).await, Function::copy(checkpoint).await] {
            assert_eq!(copy.step("count size grow").await, expected);
        }
    }
    assert_eq!(handler.restored_instances(), 2);
    assert_eq!(Function::start(&handler, "").await.resume("count").await, "1");
}

#[tokio::test]
async fn checkpoints_and_copies_are_charged_while_they_exist() {
    const GROWTH: usize = 2 << 20;
    let charged = || RequestMemory::balance().charged;
    let mut function = Function::start(&handler(), "grow").await;
    let at_start = charged();
    let first = function.checkpoint().await;
    assert!(charged() >= at_start + GROWTH);
    function.resume("count").await;
    let second = function.checkpoint().await;
    assert!(charged() < at_start + GROWTH * 9 / 8, "the second has only its differences");

    let mut copy = Function::copy(&second).await;
    assert!(charged() >= at_start + 2 * GROWTH);
    drop((first, second));
    assert_eq!(copy.step("count").await, "2");
    assert!(charged() < at_start + GROWTH / 2, "only a restored instance is left");
}

#[tokio::test]
async fn a_copy_has_the_functions_streams() {
    let log = log();
    let handler = handler();
    let mut function = Function::start(&handler, "open").await;
    let checkpoint = function.checkpoint().await;
    let handles = function.step("leak").await;
    for _ in 0..3 {
        assert_eq!(Function::copy(&checkpoint).await.step("print leak close").await, handles);
        assert_eq!(handler.restored_instances(), 1);
    }
    function.resume("print close headers").await;
    assert_eq!(log.lines_with("printed").len(), 4);
    assert!(function.0.checkpoint().await.unwrap().is_none(), "a step could change the headers");
}

#[tokio::test]
async fn a_thousand_steps_use_one_instance_and_leave_no_handles() {
    let handler = handler();
    for start in ["", "open"] {
        let mut function = Function::start(&handler, start).await;
        let handles = function.step("leak").await;
        for step in 1..=1_000 {
            assert_eq!(function.step("leak count").await, format!("{handles} {step}"));
            assert_eq!(function.resume("count").await, step.to_string());
        }
        function.0.close().await;
        assert_eq!(handler.restored_instances(), 1);
    }
}

#[tokio::test]
async fn a_steps_growth_does_not_count_against_later_sections() {
    let mut function = Function::start(&handler(), "grow").await;
    let size = function.resume("size").await;
    for _ in 0..5 {
        assert_eq!(function.step("grow grow").await, "");
        assert_eq!(function.resume("size").await, size);
    }
    assert!(function.step("grow grow grow grow").await.starts_with("error: memory-limit"));
}

#[tokio::test]
async fn the_function_keeps_a_stream_that_a_step_has_closed() {
    let log = log();
    let mut function = Function::start(&handler(), "open").await;
    function.step("print close leak").await;
    assert_eq!(function.step("print close").await, "");
    function.resume("print close open").await;
    assert_eq!(function.step("print").await, "");
    assert_eq!(log.lines_with("printed").len(), 4);
}

#[tokio::test]
async fn the_functions_random_numbers_do_not_depend_on_its_steps() {
    let handler = handler();
    let mut function = Function::start(&handler, "").await;
    let first_try = function.step("random").await;
    assert_ne!(function.step("random").await, first_try);
    let mut replay = Function::start(&handler, "").await;
    assert_eq!(function.resume("random").await, replay.resume("random").await);
}

#[tokio::test]
async fn an_instance_ends_if_a_try_cannot_be_undone() {
    let handler = handler();
    for (start, step, can_continue) in [("", "headers", true), ("headers", "count", false), ("", "trap", false)] {
        let mut function = Function::start(&handler, start).await;
        assert_eq!(function.step(step).await.starts_with("error"), step == "trap");
        assert_eq!(function.0.can_continue(), can_continue, "{start}, then {step}");
    }
}

#[tokio::test]
async fn a_broken_protocol_is_invalid_and_names_the_remedy() {
    let mut function = handler().workflow_function();
    let (kind, text) = failure(function.start(moment("add"), [0; 32]).await.unwrap_err().end);
    assert_eq!(kind, "workflow-invalid");
    assert!(text.ends_with("both `add-request` and `submit`"), "{text}");
    let error = Function::start(&handler(), "").await.step("return").await;
    assert!(error.ends_with("without calling `set-step-result`"), "{error}");
}

#[tokio::test]
async fn the_requests_of_one_task_are_bounded_by_the_memory_limit() {
    let mut function = handler().workflow_function();
    let (kind, text) = failure(function.start(moment("add-forever"), [0; 32]).await.unwrap_err().end);
    assert_eq!(kind, "workflow-limit");
    assert!(text.ends_with("(limits.memory)"), "{text}");
}

/// The count follows the guest's CPU time: each interpreted function and each object changes lines.
#[tokio::test]
async fn a_javascript_workflow_has_changed_few_lines_by_its_third_step() {
    let server = http::Server::start().await;
    let config =
        HandlerConfig { config: Some([].into()), ..http::with(&[server.grant("127.0.0.1")], Limits::default()) };
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../guests/out/workflows-javascript-requests.wasm");
    let handler = runtime().load(&std::fs::read(file).unwrap(), untimed(config), |_| {}).unwrap();
    let body = json!({ "url": server.url("/login"), "steps": 3 }).to_string();
    let start = || RunInput { event_type: "Requests".into(), ..input(&body) };
    let moment = || Moment { input: Arc::new(start()), at: Timestamp(0), is_replay: false };

    let mut function = handler.workflow_function();
    let mut response = function.start(moment(), [0; 32]).await.unwrap();
    let mut lines = Vec::new();
    for id in 1..=3 {
        assert!(matches!(response[0], Command::Open(opened, _) if opened == id), "{response:?}");
        let result = function.run_step(start(), Timestamp(0), id, "k".repeat(32)).await;
        let StepResult::Returned { value, .. } = result else { panic!("{result:?}") };
        lines.push(function.changed_lines().unwrap());
        response = function.resume(moment(), id, Resolution::Returned(value)).await.unwrap();
    }
    let [Command::End(Ending::Returned(output))] = &response[..] else { panic!("{response:?}") };
    assert_eq!((text(output.as_ref()).as_str(), server.got().len()), (r#"{"steps":3}"#, 3));
    println!("changed lines at each step: {lines:?}");
    assert!(lines[2] <= 220, "{lines:?}");
}
