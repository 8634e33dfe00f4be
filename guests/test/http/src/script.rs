//! Runs commands that are separated by semicolons, and ignores their errors as a job with a `catch` does.

use std::time::Duration;

use sprag_handler::bindings::sprag::handler::{context, outgoing};
use sprag_handler::{Content, Failure, Outgoing, Success, http, state};

pub(crate) fn run(script: &str) -> Result<Success, Failure> {
    let mut marks = Vec::new();
    for command in script.split("; ") {
        let (name, argument) = command.split_once(' ').unwrap_or((command, ""));
        let index = || argument.parse::<usize>().expect("the number of a mark");
        match name {
            "get" => drop(http::get(argument).send()),
            "refuse" => context::refuse(argument, "there is no such API; use another."),
            "mark" => marks.push(outgoing::mark()),
            "roll-back" => outgoing::roll_back(marks[index()]),
            "release" => outgoing::release(marks[index()]),
            "publish" => drop(Outgoing::new("out", argument).publish()?),
            "set" => {
                let (key, value) = argument.split_once('=').expect("KEY=VALUE");
                state::set(key, value.as_bytes())?;
            }
            "expire" => state::set_with_ttl(argument, b"short", Duration::from_secs(1))?,
            "timer" => sprag_handler::set_timer("t", Duration::from_secs(60), Content::new(argument))?,
            "cancel" => sprag_handler::cancel_timer("t")?,
            "fail" => return Err(Failure::failed("own", "Failed query")),
            "transient" => return Err(Failure::transient("Failed query")),
            other => panic!("unknown command {other}"),
        }
    }
    Ok(Success::Done)
}
