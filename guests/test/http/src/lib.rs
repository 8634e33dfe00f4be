//! A handler that makes requests over HTTP: through the SDK, and past it where a well-behaved handler would not go. The first word of the body says what
//! to do, the rest of it with what.

mod script;

use std::mem::forget;
use std::time::Duration;

use sprag_handler::bindings::{Guest, Message, export_bindings, sprag::handler::types::HandlerInfo};
use sprag_handler::http::{self, HttpError, Request};
use sprag_handler::{Failure, Success, state};
use wasip2::http::{
    outgoing_handler,
    types::{Fields, FutureIncomingResponse, Method, OutgoingBody, OutgoingRequest, Scheme},
};

struct Http;

fn say(text: impl Into<String>) -> Result<Success, Failure> {
    Ok(Success::discard(text))
}

/// Sends a request and does not wait for anything.
fn begin(url: &str) -> FutureIncomingResponse {
    outgoing_handler::handle(raw_request(url), None).expect("it is on its way")
}

fn raw_request(url: &str) -> OutgoingRequest {
    let (authority, path) = url.strip_prefix("http://").and_then(|rest| rest.split_once('/')).expect("an address");
    let request = OutgoingRequest::new(Fields::new());
    request.set_scheme(Some(&Scheme::Http)).expect("a scheme");
    request.set_authority(Some(authority)).expect("a host");
    request.set_path_with_query(Some(&format!("/{path}"))).expect("a path");
    request
}

impl Guest for Http {
    fn describe() -> HandlerInfo {
        // Nothing may leave before there is a message. The answer is a type of event, which is all that can be said here.
        let answer = http::get("http://localhost:1/").send();
        let tried = if matches!(answer, Err(HttpError::Denied(_))) { "nothing-left" } else { "something-left" };
        HandlerInfo { event_types: vec!["http".into(), tried.into()] }
    }

    fn handle(message: Message) -> Result<Success, Failure> {
        let text = String::from_utf8(message.body.clone()).expect("tests send texts");
        let (mode, rest) = text.split_once(' ').unwrap_or((&text, ""));
        let (first, second) = rest.split_once(' ').unwrap_or((rest, ""));
        match mode {
            "get" => {
                let answer = http::get(rest).send()?;
                say(format!("{} {}", answer.status, String::from_utf8_lossy(&answer.body)))
            }
            // Grows in steps, and keeps its memory during the request.
            "hold" => {
                let held = Vec::from_iter((0..first.parse().expect("a number")).map(|_: u32| vec![1_u8; 1 << 20]));
                http::get(second).send()?.success()?;
                std::hint::black_box(held);
                Ok(Success::Done)
            }
            "script" => script::run(rest),
            "success" => say(http::get(rest).send()?.success()?.json::<String>()?),
            // Shows the values of the named headers, and the body.
            "text" | "head" | "encoded" => {
                let request = Request::new(if mode == "head" { "HEAD" } else { "GET" }, first);
                let answer = request.decompress(mode != "encoded").send()?;
                let values: Vec<_> = second.split_whitespace().map(|name| answer.header_values(name)).collect();
                let hex = || answer.body.iter().map(|byte| format!("{byte:02x}")).collect();
                say(format!("{values:?} {}", if mode == "encoded" { hex() } else { answer.text()? }))
            }
            "hurry" => say(http::get(rest).timeout(Duration::from_millis(50)).send()?.status.to_string()),
            "post" => {
                let request = http::post(first).header("Idempotency-Key", &message.event_id);
                let answer = request.body(second).send()?;
                say(format!("{} {}", answer.status, String::from_utf8_lossy(&answer.body)))
            }
            "large" => {
                let answer = http::post(first).body(vec![b'x'; second.parse().expect("a number")]).send()?;
                say(String::from_utf8_lossy(&answer.body))
            }
            "method" => say(Request::new(first, second).send()?.status.to_string()),
            "header" => {
                let (name, value) = second.split_once('=').expect("NAME=VALUE");
                say(http::get(first).header(name, value).send()?.status.to_string())
            }
            "json" => {
                let (name, value) = ("content-TYPE", "application/vnd.api+json");
                http::post(rest).json(&1).send()?;
                http::post(rest).header(name, value).json(&1).send()?;
                say(http::post(rest).json(&1).header(name, value).send()?.status.to_string())
            }
            // Writes a body without declaring its length.
            "stream" => {
                let request = raw_request(first);
                request.set_method(&Method::Post).expect("a method");
                let body = request.body().expect("a body");
                if !second.is_empty() {
                    let stream = body.write().expect("a stream");
                    assert!(stream.check_write().expect("it is open") > 0);
                    stream.write(second.as_bytes()).expect("it is buffered");
                }
                OutgoingBody::finish(body, None).expect("it ends");
                outgoing_handler::handle(request, None).expect("it is on its way").subscribe().block();
                say("answered")
            }
            // One after another.
            "each" => {
                let answers = rest.split(' ').map(|url| http::get(url).send()).collect::<Result<Vec<_>, _>>()?;
                say(format!("{} answers", answers.len()))
            }
            // All at a time.
            "together" => {
                let coming: Vec<_> = rest.split(' ').map(begin).collect();
                coming.iter().for_each(|coming| coming.subscribe().block());
                let answers: Vec<_> = coming.iter().filter_map(|coming| coming.get()?.ok()?.ok()).collect();
                say(format!("{} answers", answers.len()))
            }
            // Ends while the other side still speaks, and keeps what it would need to listen.
            "leave" => {
                let coming = begin(rest);
                coming.subscribe().block();
                forget(coming.get());
                forget(coming);
                say("left")
            }
            // The other side is told, then the books are kept: what a test of repeated runs looks at.
            "charge" => {
                http::post(rest).header("Idempotency-Key", &message.event_id).send()?.success()?;
                let charged = state::get_json::<u64>("charged")?.unwrap_or(0);
                state::set_json("charged", &(charged + 1))?;
                Ok(Success::Done)
            }
            // Both send the next number to a URL. It follows a key's value, or the number of keys under a prefix.
            "number" => {
                let number = state::get_json::<usize>(first)?.unwrap_or(0) + 1;
                http::post(second).body(number.to_string()).send()?.success()?;
                state::set_json(first, &number)?;
                Ok(Success::Done)
            }
            "count" => {
                let number = state::scan_page(first, None, 100)?.len() + 1;
                http::post(second).body(number.to_string()).send()?.success()?;
                state::set(&format!("{first}/{number}"), b"")?;
                Ok(Success::Done)
            }
            other => Err(Failure::failed("unknown-mode", other)),
        }
    }
}

export_bindings!(Http with_types_in sprag_handler::bindings);
