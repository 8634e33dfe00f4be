//! The part of `sprag events show` that lists what a run requested and read.

use sprag_api::view::{Content, EventDetail, RecordedHttp, RecordedSql};
use sprag_assembly::{
    failure::Failure,
    terminal::{self, FAINT},
};
use sprag_core::outcome::Outcome;

use crate::output;

pub(super) fn show(detail: &EventDetail) -> Result<(), Failure> {
    let Some(run) = &detail.recording else {
        if let Some(why) = detail.why_no_recording.as_ref().filter(|_| detail.event.outcome != Outcome::Completed) {
            anstream::eprintln!("no recording to show: {}", terminal::safe(why));
        }
        return Ok(());
    };
    if run.truncated {
        anstream::eprintln!("the recording leaves out entries or bodies that exceed `limits.recording`");
    }
    if !run.http.is_empty() {
        output::heading(&format!("HTTP requests of attempt {}", run.attempt))?;
        run.http.iter().try_for_each(show_http)?;
    }
    if !run.sql.is_empty() {
        output::heading(&format!("SQL of attempt {}", run.attempt))?;
        run.sql.iter().try_for_each(show_sql)?;
    }
    if !run.state.is_empty() {
        output::heading(&format!("State that attempt {} read", run.attempt))?;
    }
    for read in &run.state {
        let missing = if read.scan.is_some() { "(no key has this prefix)" } else { "(not set)" };
        let value = read.value.as_ref().map_or_else(|| missing.to_owned(), content_text);
        print_prefixed("  ", &format!("{} = {value}", terminal::id(&read.key)))?;
    }
    Ok(())
}

/// The text of a body or a value, or else what it is.
pub(super) fn content_text(content: &Content) -> String {
    match &content.text {
        Some(text) if content.truncated => format!("{text}… ({} bytes in total)", content.bytes),
        Some(text) => text.clone(),
        None if content.masked.is_empty() => format!("({} bytes of binary data)", content.bytes),
        None => format!("({} bytes, hidden by `mask`)", content.bytes),
    }
}

fn show_http(call: &RecordedHttp) -> Result<(), Failure> {
    print_prefixed("> ", &format!("{} {}", call.method, call.url))?;
    show_parts("> ", &call.headers, call.body.as_ref())?;
    if let Some(response) = &call.response {
        print_prefixed("< ", &response.status.to_string())?;
        show_parts("< ", &response.headers, response.body.as_ref())?;
        if !response.body_recorded {
            print_prefixed("< ", "(the body was too large, could not be decoded, or was not read)")?;
        }
    }
    call.error.iter().try_for_each(|error| print_prefixed("< ", &format!("no response: {error}")))
}

fn show_parts(prefix: &str, headers: &[(String, String)], body: Option<&Content>) -> Result<(), Failure> {
    for (name, value) in headers {
        print_prefixed(prefix, &format!("{name}: {value}"))?;
    }
    body.into_iter().try_for_each(|body| print_prefixed(prefix, &content_text(body)))
}

fn show_sql(call: &RecordedSql) -> Result<(), Failure> {
    print_prefixed("> ", &call.statement)?;
    if !call.parameters.is_empty() {
        print_prefixed("> ", &format!("with {}", call.parameters.join(", ")))?;
    }
    match (&call.error, call.affected) {
        (Some(error), _) => print_prefixed("< ", error),
        (None, affected) if call.columns.is_empty() => {
            print_prefixed("< ", &format!("rows affected: {}", affected.unwrap_or_default()))
        }
        (None, _) => {
            [&call.columns].into_iter().chain(&call.rows).try_for_each(|row| print_prefixed("< ", &row.join(" | ")))
        }
    }
}

/// Every line gets the prefix, so that a body cannot pass for the command's own output.
fn print_prefixed(prefix: &str, text: &str) -> Result<(), Failure> {
    terminal::safe(text).lines().try_for_each(|line| output::line(&format!("{FAINT}{prefix}{FAINT:#}{line}")))
}
