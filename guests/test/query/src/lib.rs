//! Executes each line of the body as a command, and replies with one line per result. It ignores the errors of writes.

mod driver;

use std::{
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::{Duration, UNIX_EPOCH},
};

use sprag_handler::{Content, Failure, Handler, Message, Outgoing, Success, http, sql::Database, state};

struct Script;

/// The number of runs in this instance.
static RUNS: AtomicU32 = AtomicU32::new(0);

impl Handler for Script {
    const EVENT_TYPES: &[&str] = &["Read", "Write"];

    fn handle(message: Message) -> Result<Success, Failure> {
        let runs = RUNS.fetch_add(1, Relaxed) + 1;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let mut results = Vec::new();
        for line in text(&message.body).lines() {
            let (command, rest) = line.split_once(' ').unwrap_or((line, ""));
            let (first, second) = rest.split_once(' ').unwrap_or((rest, ""));
            match command {
                "echo" => results.push(rest.to_owned()),
                "runs" => results.push(runs.to_string()),
                "session" => results.push(message.session_id.clone().unwrap_or_default()),
                "header" => results.push(message.text_property(rest).unwrap_or_default().to_owned()),
                "get" => results.push(state::get(rest)?.map_or("none".to_owned(), |value| text(&value))),
                "scan" => results.extend(state::scan_page(rest, None, 100)?.into_iter().map(|entry| entry.key)),
                "select" => {
                    let value = Database::new(first).value(second, &[])?;
                    results.push(value.and_then(|value| value.as_i64()).map_or("none".to_owned(), |n| n.to_string()));
                }
                "sql" => _ = Database::new(first).query(second, &[]),
                "connect" => results.extend(driver::connect(first, second == "only")),
                "driver" => results.push(driver::query(rest, false)),
                "values" => results.extend(driver::values(rest)),
                "transaction" => results.push(driver::query(rest, true)),
                "level" => results.push(driver::query_in_transaction(rest)),
                "undo" => results.push(driver::roll_back_to(rest)),
                "catalog" => results.push(driver::describe_catalog()),
                "fail-with-catalog" => return Err(Failure::failed("catalog", driver::describe_catalog().trim())),
                "http" => _ = http::Request::new(first, second).send(),
                "set" => _ = state::set(first, second.as_bytes()),
                "delete" => _ = state::delete(rest),
                "swap" => _ = state::compare_and_set(rest, Some(b"never"), None),
                "publish" => _ = Outgoing::new(rest, "Result").bytes("published").publish(),
                "schedule" => _ = Outgoing::new(rest, "Result").schedule(UNIX_EPOCH),
                "timer" => _ = sprag_handler::set_timer(rest, Duration::from_secs(60), Content::new("Write")),
                "cancel" => _ = sprag_handler::cancel_timer(rest),
                "handoff" => return Ok(Success::handoff(rest)),
                "transient" => return Err(Failure::transient(rest)),
                "fail" => return Err(Failure::failed(first, second)),
                _ => return Err(Failure::failed("unknown-command", command)),
            }
        }
        if !results.is_empty() {
            sprag_handler::reply(Content::new("Result").body(results.join("\n"), "text/plain"))?;
        }
        Ok(Success::Done)
    }
}

sprag_handler::export!(Script);
