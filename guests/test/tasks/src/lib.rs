//! A workflow that uses the contract without an SDK, so that tests control its memory and handles.
//!
//! Each task runs a list of commands: the start message's body, the text of an outcome, or the key of a try. The
//! function reports their output as its status, and a step as its result.

use std::{arch::wasm32, cell::RefCell, mem::forget};

use sprag::handler::{
    types::Transient,
    workflow::{self, Document, Outcome, Request, Task},
};
use wasip2::{
    cli::stdout::{OutputStream, get_stdout},
    clocks::monotonic_clock,
    http::types::Fields,
    random::{insecure_seed, random},
};

wit_bindgen::generate!({ world: "handler", path: "../../../wit/handler.wit" });

#[derive(Default)]
struct State {
    count: u32,
    stdout: Option<OutputStream>,
    headers: Option<Fields>,
}

thread_local! {
    static STATE: RefCell<State> = RefCell::default();
}

fn execute(command: &str, state: &mut State) -> Option<String> {
    match command {
        "count" => {
            state.count += 1;
            return Some(state.count.to_string());
        }
        "random" => return Some(format!("{:?}", (random::get_random_u64(), insecure_seed::insecure_seed()))),
        "size" => return Some(wasm32::memory_size::<0>().to_string()),
        "grow" => forget(std::hint::black_box(vec![1_u8; 2 << 20])),
        "open" => {
            // The stream gets a number above a free one.
            let _gap = get_stdout();
            state.stdout = Some(get_stdout());
        }
        "print" => state.stdout.as_ref().expect("it is open").blocking_write_and_flush(b"printed\n").expect("it works"),
        "close" => state.stdout = None,
        "headers" => state.headers = Some(Fields::new()),
        "leak" => {
            let stream = get_stdout();
            let handles = [stream.subscribe().take_handle(), monotonic_clock::subscribe_duration(0).take_handle()];
            forget(stream);
            return Some(format!("{handles:?}"));
        }
        "add" => workflow::add_request(&Request::SetStatus(None)),
        "add-forever" => loop {
            workflow::add_request(&Request::SetStatus(Some(Document { content_type: None, body: vec![0; 60_000] })));
        },
        "trap" => wasm32::unreachable(),
        other => panic!("unknown command {other}"),
    }
    None
}

struct Tasks;

impl Guest for Tasks {
    fn describe() -> HandlerInfo {
        workflow::declare("tasks", &[]);
        HandlerInfo { event_types: Vec::new() }
    }

    fn handle(message: Message) -> Result<Success, Failure> {
        let (commands, is_step) = match workflow::get_task() {
            Task::Start => (String::from_utf8(message.body).expect("tests send text"), false),
            Task::Resume(workflow::Resumption { outcome: Outcome::Cancelled(text), .. }) => (text, false),
            Task::Resume(_) => panic!("tests send their commands as the reason of a cancellation"),
            Task::RunStep(step) => (step.key, true),
        };
        let mut output = Vec::new();
        for command in commands.split_whitespace() {
            match command {
                "fail" => return Err(Failure::Transient(Transient { text: output.join(" "), retry_after: None })),
                "return" => return Ok(Success::Done),
                command => output.extend(STATE.with_borrow_mut(|state| execute(command, state))),
            }
        }
        let output = Some(Document { content_type: None, body: output.join(" ").into_bytes() });
        if is_step {
            workflow::set_step_result(output.as_ref());
        } else {
            workflow::submit(&[Request::SetStatus(output)]);
        }
        Ok(Success::Done)
    }
}

export!(Tasks);
