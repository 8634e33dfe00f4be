//! One function gives every end of a run its name.
//!
//! The order matters: what the host saw for itself (a store that was down, a limit that was passed) decides before what the guest
//! says or how it fell over, because the guest usually fails *because* of it and says something else (A66, P6).

use std::time::Duration;

use sprag_core::{
    outcome::{Failure, clip, kind},
    run::End,
    sql::StatementError,
    time::Timestamp,
};
use wasmtime::{PoolConcurrencyLimitError, Trap, WasmBacktrace, component::ResourceTableError};
use wasmtime_wasi::I32Exit;

use crate::{
    bindings::sprag::handler::types as wit,
    javascript_stack::Interpreter,
    refusals::{EndSource, StoppedAfterRefusal},
    run_state::{MAX_HANDLES, RunState},
};

/// The failure kind of a query that tried to write.
pub const READ_ONLY: &str = "read-only";

/// The JavaScript engine prints this before it aborts a call whose promise is pending, with no job or timer left.
const EMPTY_EVENT_LOOP: &str = "event loop error, but no exception is pending";

/// Why the host itself stops a run.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Stop {
    #[error("the time limit was exceeded")]
    Timeout,
    #[error("{0}")]
    Output(String),
    #[error("{0}")]
    Memory(String),
    #[error("{0}")]
    Capability(String),
    #[error("{0}")]
    ReadOnly(String),
    /// With the failure's kind.
    #[error("{1}")]
    Workflow(&'static str, String),
}

/// How the call came back.
pub(crate) enum Came {
    Answered(Result<wit::Success, wit::Failure>),
    Broke(wasmtime::Error),
    /// The time ran out while the guest waited in a host call.
    TimedOut,
}

/// The run's end.
pub(crate) fn name(mut came: Came, state: &RunState) -> End {
    if let (Some(mask), Came::Answered(answer)) = (&state.shared.mask, &mut came) {
        for text in explanations(answer) {
            *text = mask.apply(text);
        }
    }
    if let Some(text) = &state.faults.store {
        return End::transient(format!("state could not be read: {text}"));
    }
    match &state.faults.transaction {
        // Both lead to another run; a conflict at once, see the worker.
        Some(error @ (StatementError::Conflict | StatementError::Unavailable(_))) => {
            return End::transient(format!("SQL could not be executed: {error}"));
        }
        Some(StatementError::Aborted(text)) => return End::failed(kind::SQL_ABORTED, clip(text)),
        Some(error) => return End::failed(kind::TIMEOUT, error.to_string()),
        None => {}
    }
    if let Some(text) = &state.faults.output {
        return End::failed(kind::OUTPUT_LIMIT, text.clone());
    }
    let denied = state.limiter.denied.as_deref();
    let is_stopped = !matches!(came, Came::Answered(_));
    let source = match &came {
        // The host puts the memory limit ahead of the handler's text.
        Came::Answered(Err(wit::Failure::Failed(_))) if denied.is_some() => EndSource::Host,
        Came::Answered(Err(_)) => EndSource::Handler,
        Came::Broke(error) if error.is::<StoppedAfterRefusal>() => EndSource::Refusal,
        _ => EndSource::Host,
    };
    let mut own = match came {
        Came::Answered(Ok(_)) if state.faults.awaits_rollback => {
            End::failed(kind::SQL_ABORTED, "a statement failed in a transaction that the handler did not roll back")
        }
        Came::Answered(answer) => match (&state.faults.refused, answer) {
            // Under another kind, the run would be retried.
            (Some(text), Ok(_) | Err(wit::Failure::Failed(_) | wit::Failure::Transient(_))) => {
                End::failed(kind::PUBLISH_NOT_ALLOWED, text.clone())
            }
            (_, Ok(success)) => succeeded(success),
            (_, Err(failure)) => failed(failure, denied),
        },
        Came::TimedOut => timeout(denied, state),
        Came::Broke(error) => broke(&error, state, denied),
    };
    if let End::Failed { failure, .. } = &mut own {
        add_javascript_place(failure, is_stopped, state);
    }
    state.refusals.conclude(own, source)
}

/// Names the place of a failure that the host or the engine has raised. The script's own errors have a stack.
fn add_javascript_place(failure: &mut Failure, is_stopped: bool, state: &RunState) {
    let place = match &*failure.kind {
        kind::MEMORY_LIMIT if state.limiter.denied_at.is_some() => state.limiter.denied_at.clone(),
        kind::MEMORY_LIMIT | kind::TIMEOUT | kind::STACK_OVERFLOW | kind::TRAP if is_stopped => {
            state.limiter.interpreter.as_ref().and_then(Interpreter::find_place)
        }
        _ => None,
    };
    if let Some(place) = place {
        state.sink.record_backtrace(&place.backtrace);
        failure.text = clip(&format!("{} ({})", failure.text, place.summary));
    }
}

fn explanations(answer: &mut Result<wit::Success, wit::Failure>) -> Vec<&mut String> {
    match answer {
        Ok(wit::Success::Done) => Vec::new(),
        Ok(wit::Success::Discard(reason)) => vec![reason],
        Ok(wit::Success::Handoff(handoff)) => vec![&mut handoff.reason],
        Err(wit::Failure::Transient(failure)) => vec![&mut failure.text],
        Err(wit::Failure::Failed(failure)) => vec![&mut failure.text],
        Err(wit::Failure::DeadLetter(failure)) => vec![&mut failure.reason, &mut failure.text],
    }
}

fn succeeded(success: wit::Success) -> End {
    match success {
        wit::Success::Done => End::Done,
        wit::Success::Discard(reason) => End::Discard { reason: clip(&reason) },
        wit::Success::Handoff(handoff) => End::Handoff {
            reason: clip(&handoff.reason),
            external_id: handoff.external_id.map(|id| clip(&id)),
            expected_by: handoff.expected_by.map(|at| Timestamp(i64::try_from(at).unwrap_or(i64::MAX))),
        },
    }
}

fn failed(failure: wit::Failure, denied: Option<&str>) -> End {
    match failure {
        wit::Failure::Transient(it) => {
            End::Transient { text: clip(&it.text), retry_after: it.retry_after.map(Duration::from_millis) }
        }
        wit::Failure::DeadLetter(it) => End::DeadLetter { reason: clip(&it.reason), text: clip(&it.text) },
        // A guest that was denied memory and then gave up by itself: the cause is the memory.
        wit::Failure::Failed(it) if denied.is_some() => End::failed(
            kind::MEMORY_LIMIT,
            clip(&format!("{}; the handler reported: {}", denied.unwrap_or_default(), it.text)),
        ),
        wit::Failure::Failed(it) => {
            let name = it.kind.trim();
            let name = if name.is_empty() { kind::COMPONENT_ERROR.to_owned() } else { clip(name) };
            End::Failed {
                failure: Failure::new(name, clip(&it.text)),
                retry_after: it.retry_after.map(Duration::from_millis),
            }
        }
    }
}

fn timeout(denied: Option<&str>, state: &RunState) -> End {
    match denied {
        Some(text) => End::failed(kind::MEMORY_LIMIT, format!("{text}; the handler then timed out")),
        None => End::failed(kind::TIMEOUT, state.add_python_place(state.clock.describe_timeout())),
    }
}

fn broke(error: &wasmtime::Error, state: &RunState, denied: Option<&str>) -> End {
    // An interpreter's own frames say nothing about the script.
    if let Some(backtrace) = error.downcast_ref::<WasmBacktrace>().filter(|_| state.limiter.interpreter.is_none()) {
        // The frames of a stripped component have no names.
        let names = backtrace.frames().iter().filter_map(wasmtime::FrameInfo::func_name);
        let frames: Vec<_> = names.map(|name| format!("at {:#}", rustc_demangle::demangle(name))).collect();
        if !frames.is_empty() {
            state.sink.record_backtrace(&format!("WebAssembly backtrace:\n{}", frames.join("\n")));
        }
    }
    if let Some(stop) = error.downcast_ref::<Stop>() {
        return match stop {
            Stop::Timeout => timeout(denied, state),
            Stop::Output(text) => End::failed(kind::OUTPUT_LIMIT, text.clone()),
            Stop::Memory(text) => End::failed(kind::MEMORY_LIMIT, text.clone()),
            Stop::ReadOnly(text) => End::failed(READ_ONLY, text.clone()),
            Stop::Workflow(kind, text) => End::failed(kind, text.clone()),
            Stop::Capability(text) => End::failed(kind::HOST_CAPABILITY, text.clone()),
        };
    }
    // Not the guest's doing: there was no room for another instance.
    if error.is::<PoolConcurrencyLimitError>() {
        return End::transient(format!("the instance pool is full: {error}"));
    }
    if error.is::<crate::snapshot::memory::NoMemory>() {
        return End::transient(error.to_string());
    }
    let causes: Vec<String> = error.chain().map(ToString::to_string).collect();
    let says = |what: &str| causes.iter().any(|cause| cause.contains(what));
    if let Some(text) = denied {
        return End::failed(kind::MEMORY_LIMIT, clip(text));
    }
    if matches!(error.downcast_ref::<ResourceTableError>(), Some(ResourceTableError::Full))
        || says("no free keys")
        || says("too many handles")
        || says("table has no free")
    {
        return End::failed(kind::MEMORY_LIMIT, format!("more than {MAX_HANDLES} resources were opened at a time"));
    }
    if says("fuel allocated for hostcalls") {
        let limit = crate::config::size(state.shared.hostcall_bytes());
        return End::failed(
            kind::OUTPUT_LIMIT,
            format!("more than {limit} were passed to the host in one call (limits.body)"),
        );
    }
    if let Some(I32Exit(code)) = error.downcast_ref::<I32Exit>() {
        return End::failed(kind::TRAP, with_words(format!("the component exited with code {code}"), state));
    }
    match error.downcast_ref::<Trap>() {
        Some(Trap::StackOverflow) => {
            let limit = crate::config::size(state.shared.config.limits.stack);
            End::failed(kind::STACK_OVERFLOW, format!("the stack grew over {limit} (limits.stack)"))
        }
        // A guest keeps part of its stack in its own memory, and runs off that end first.
        Some(Trap::MemoryOutOfBounds) if recursing(error) => {
            let text = "the handler overflowed the stack in its memory; reduce its recursion depth";
            End::failed(kind::STACK_OVERFLOW, with_words(text.into(), state))
        }
        Some(Trap::Interrupt) => timeout(denied, state),
        Some(_) if state.sink.last_words().is_some_and(|words| words.contains(EMPTY_EVENT_LOOP)) => {
            End::failed(kind::TRAP, "the handler awaits a promise that nothing can resolve")
        }
        Some(trap) => End::failed(kind::TRAP, with_words(trap.to_string(), state)),
        // The guest was on the stack: it gave the host something that cannot be read, or the host refused the call.
        None if error.is::<WasmBacktrace>() => End::failed(kind::TRAP, with_words(root(&causes), state)),
        // It had returned: what it returned cannot be read.
        None => End::failed(kind::BAD_RESULT, clip(&format!("the result cannot be read: {}", root(&causes)))),
    }
}

/// Whether the innermost frames are the same few functions over and over.
fn recursing(error: &wasmtime::Error) -> bool {
    let Some(trace) = error.downcast_ref::<WasmBacktrace>() else { return false };
    let functions: Vec<u32> = trace.frames().iter().map(wasmtime::FrameInfo::func_index).collect();
    // Wasmtime keeps the innermost 20; a cycle of five functions is in there four times.
    let most = functions.iter().map(|one| functions.iter().filter(|other| *other == one).count()).max();
    functions.len() >= 20 && most >= Some(4)
}

fn root(causes: &[String]) -> String {
    causes.last().cloned().unwrap_or_default()
}

/// The panic's own message says more than the trap.
fn with_words(trap: String, state: &RunState) -> String {
    match state.sink.last_words() {
        Some(words) => clip(&format!("{words} ({trap})")),
        None => trap,
    }
}
