//! Signals as they happen, from the host's live events, and the cursor with which `tail` polls stored events.

use std::{
    collections::VecDeque,
    ops::Range,
    time::{Duration, Instant},
};

use sprag_api::{
    Scope,
    view::{Health, LiveEvent},
};
use sprag_assembly::{
    failure::{Exit, Failure, Outcome},
    terminal::{self, BAD, FAINT, GOOD, PLAIN, WAITING, one_line},
};
use sprag_core::time::{Skew, Timestamp};

use crate::{
    args::TailArgs,
    client::{Client, with_query},
    output,
};

/// The commit delay and clock difference between hosts that `tail` tolerates.
const OVERLAP: Duration = Duration::from_secs(3);

/// Trails the newest event, because concurrent commits do not become visible in the order of their timestamps.
pub(super) struct Cursor {
    pub since: Timestamp,
    /// When each recent poll ended, and its newest event.
    polls: VecDeque<(Instant, Timestamp)>,
}

impl Cursor {
    pub(super) fn new(since: Timestamp) -> Self {
        Self { since, polls: VecDeque::new() }
    }

    pub(super) fn advance(&mut self, poll: Range<Instant>, newest: Option<Timestamp>) {
        self.polls.extend(newest.map(|newest| (poll.end, newest)));
        let settled = self.polls.partition_point(|(ended, _)| *ended + OVERLAP <= poll.start);
        self.since = self.polls.drain(..settled).fold(self.since, |since, (_, newest)| since.max(newest));
    }
}

/// The present time on the clock that dates events.
pub(super) fn engine_time(client: &Client) -> Result<Timestamp, Failure> {
    let now = sprag_clock::now();
    Ok(Skew(client.get::<Health>("health")?.clock_skew_ms).apply(now))
}

pub(crate) fn signals(args: &TailArgs) -> Outcome {
    let client = Client::connect(&args.plain.host)?;
    let path = with_query("live", &Scope { endpoint: args.filter.endpoint.clone() });
    let print =
        |event: LiveEvent| if args.plain.json { output::json_line(&event) } else { output::line(&line(&event)) };
    client.stream(&path, print)?;
    // A stream ends with its host, or with the token that it was asked for with.
    match client.get::<serde_json::Value>("me") {
        Err(refused) if refused.code.as_deref() == Some("SPR0210") => Err(refused),
        _ => {
            anstream::eprintln!("the host has stopped");
            Ok(Exit::Done)
        }
    }
}

fn line(event: &LiveEvent) -> String {
    let style = match event.kind.as_str() {
        "completed" => GOOD,
        "failed" | "dead_lettered" | "session_blocked" | "missed" => BAD,
        "put_back" | "circuit_changed" | "deferred" | "handoff" => WAITING,
        "received" | "duplicate_detected" | "skipped" => FAINT,
        _ => PLAIN,
    };
    let error = event.error.as_ref().map(|error| format!("{}: {}", error.kind, error.summary()));
    let parts = [
        event.endpoint.as_ref().map(|id| terminal::id(id.as_str())),
        event.session.as_ref().map(|id| terminal::id(id.as_str())),
        event.event_id.as_ref().map(|id| terminal::id(id.as_str())),
        event.event_type.as_ref().map(|id| terminal::id(id.as_str())),
        event.handler.as_ref().map(|handler| format!("by {}", terminal::id(handler.as_str()))),
        error.as_deref().map(one_line),
        event.text.as_deref().map(one_line),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    format!("{FAINT}{}{FAINT:#} {style}{:<18}{style:#} {}", event.at, event.kind, parts.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cursor_waits_for_late_commits_and_catches_up_when_idle() {
        let (start, mut cursor) = (sprag_clock::real::instant(), Cursor::new(Timestamp(0)));
        for (second, newest, since) in [(0, 10, 0), (2, 20, 0), (3, 20, 10), (5, 20, 20)] {
            let at = start + Duration::from_secs(second);
            cursor.advance(at..at, Some(Timestamp(newest)));
            assert_eq!(cursor.since, Timestamp(since));
        }
    }

    #[test]
    fn a_line_says_what_is_known_and_cannot_move_the_cursor() {
        let event = LiveEvent {
            at: Timestamp(0).into(),
            kind: "session_blocked".to_owned(),
            endpoint: Some("billing".into()),
            session: Some("a\u{1b}[31m".into()),
            event_id: None,
            event_type: None,
            handler: None,
            attempt: 1,
            took_ms: None,
            error: None,
            error_summary: None,
            text: Some("failure".to_owned()),
            retry_in_ms: None,
            reason_kind: None,
        };
        let text = anstream::adapter::strip_str(&line(&event)).to_string();
        assert_eq!(text, r#"1970-01-01T00:00:00.000Z session_blocked    billing '"a\u001b[31m"' failure"#);
    }
}
