//! Replays a recording and compares the two runs.

use std::sync::Arc;

use serde::Serialize;
use sprag_core::{format::Decoded, message::Message};
use sprag_runtime::{Destinations, RunInput, RunSql, StateReader, Trace};

use crate::{
    Data, Difference, Effects, HttpRequest, LogLine, NotHandled, Recording, Redactor, Run, RunResult, Sandbox,
    StateChange, Status, diff,
    playback::{Playback, StubSource},
    stub::Stubs,
};

pub struct Replay {
    pub recording: Recording,
    pub message: Arc<Message>,
    pub decoded: Arc<Decoded>,
    pub destinations: Arc<dyn Destinations>,
    /// Serves all state reads in place of the recording.
    pub current_state: Option<Arc<dyn StateReader>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    Unchanged,
    Changed,
    Fixed,
    StillFails,
    /// Made all recorded requests without the recorded failure, and then failed at an unrecorded one.
    GetsFurther,
    /// Failed at an unrecorded request without having made all recorded ones, so the failure may still lie ahead.
    Diverges,
    Broken,
}

impl Verdict {
    pub fn name(self) -> &'static str {
        match self {
            Self::Unchanged => "unchanged",
            Self::Changed => "changed",
            Self::Fixed => "fixed",
            Self::StillFails => "still-fails",
            Self::GetsFurther => "gets-further",
            Self::Diverges => "diverges",
            Self::Broken => "broken",
        }
    }
}

/// The result of a replay. Secrets are redacted; masks are not applied.
#[derive(Debug, Clone)]
pub struct Report {
    pub verdict: Verdict,
    /// The recording is whole and had every input of the new run.
    pub conclusive: bool,
    pub before: RunResult,
    pub after: RunResult,
    pub differences: Vec<Difference>,
    /// The reads that the recording lacks, each with what the run got instead.
    pub unrecorded: Vec<String>,
    /// The method and URL of the unrecorded request at which the new run failed.
    pub stopped_at: Option<String>,
    /// The method and URL of each request that a stub answered.
    pub stubbed: Vec<String>,
    pub truncated: bool,
    pub logs: Vec<LogLine>,
    /// Of the recorded run and of the new one.
    pub effects: [Effects; 2],
    /// All texts and values that either run read or wrote, for masking what a log quotes. Never show them: they are not
    /// redacted, because a placeholder could make a document unreadable to a mask.
    pub documents: Vec<Data>,
}

impl Sandbox {
    pub async fn replay(&self, replay: Replay) -> Result<Report, NotHandled> {
        Ok(self.replay_with_stubs(replay, Stubs::default()).await?.0)
    }

    /// Stubs answer the requests that the recording lacks. A replay on the current state asks what would happen now,
    /// so there they also replace recorded responses.
    ///
    /// Also returns the run's state writes, for a rehearsal's next message. They are not redacted: never show them.
    pub async fn replay_with_stubs(
        &self,
        replay: Replay,
        stubs: Stubs,
    ) -> Result<(Report, Vec<StateChange>), NotHandled> {
        let Replay { recording: mut before, message, decoded, destinations, current_state } = replay;
        let stubs = StubSource { stubs, overrides_recording: current_state.is_some(), handler: self.handler.clone() };
        let redactor = Redactor::for_handler(self.handler.config());
        let inexact = redactor.restore(&mut before);
        let playback = Playback::new(before.clone(), stubs);
        let context = before.context.clone();
        let input = RunInput {
            endpoint: context.endpoint,
            source_entity: context.source_entity,
            source: context.source,
            id_seed: context.id_seed,
            message_id: context.message_id,
            event_id: context.event_id,
            event_type: context.event_type,
            session: context.session,
            attempt: context.attempt,
            delivery_count: context.delivery_count.unwrap_or(1),
            enqueued_at: context.enqueued_at,
            max_body: context.max_body,
            trace: context.trace.map(|(traceparent, tracestate)| Trace { traceparent, tracestate }),
            state: current_state.unwrap_or_else(|| playback.clone()),
            sql: context.database.map(|_| playback.clone() as Arc<dyn RunSql>),
            message,
            decoded,
            destinations,
            ..RunInput::default()
        };
        let Run { recording: mut after, mut logs, substituted } = match self.run(input, playback.clone()).await {
            Err(error @ NotHandled::EventType { .. }) if self.is_new_version => unhandled(before.clone(), &error),
            run => run?,
        };

        let mut documents = Vec::new();
        for run in [&mut before, &mut after] {
            run.for_each_data(&mut |data| documents.push(data.clone()));
        }
        let mut unrecorded = playback.take_unrecorded();
        let (writes, requests) = (after.writes.clone(), playback.take_requests());
        let mut stubbed: Vec<_> = requests.stubbed.iter().map(|it| format!("{} {}", it.method, it.url)).collect();
        let mut unanswered = requests.unanswered;
        let was_stubbed = |request: &HttpRequest| {
            requests
                .stubbed
                .iter()
                .any(|it| (&it.method, &it.url, &it.body) == (&request.method, &request.url, &request.body))
        };
        let is_stubbed: Vec<bool> = after.http.iter().map(|call| was_stubbed(&call.request)).collect();
        let mut texts: Vec<_> = logs.iter_mut().map(|line| &mut line.text).chain(&mut unrecorded).collect();
        texts.extend(stubbed.iter_mut().chain(&mut unanswered));
        redactor.redact(&mut after, &mut texts);
        redactor.redact(&mut before, &mut []);
        unrecorded.extend(changed_requests(&before, &mut after, &is_stubbed));
        unrecorded.extend(inexact);
        unrecorded.extend(substituted.iter().map(|key| format!("config {key} (an upload gets a placeholder)")));
        if self.uses_files {
            unrecorded.push("files in the handler's folders".to_owned());
        }
        let mut report = Report { stubbed, ..Report::new([before, after], unrecorded, logs, documents) };
        if let Some(request) = unanswered {
            report.stop_at(request, requests.omits_recorded);
        }
        Ok((report, writes))
    }
}

/// A failed run without effects, for a version that no longer handles the recorded event type.
fn unhandled(mut recording: Recording, error: &NotHandled) -> Run {
    recording.result = RunResult { status: Status::Failed, detail: error.to_string() };
    recording.writes.clear();
    recording.published.clear();
    recording.http.clear();
    Run { recording, logs: Vec::new(), substituted: Vec::new() }
}

/// Lists requests that got the response to a different request for the same URL. Comparing them after redaction keeps
/// credentials from counting as a change.
fn changed_requests(before: &Recording, after: &mut Recording, is_stubbed: &[bool]) -> Vec<String> {
    let mut changed = Vec::new();
    for (call, _) in after.http.iter_mut().zip(is_stubbed).filter(|(_, is_stubbed)| !**is_stubbed) {
        let request = &mut call.request;
        let recorded: Vec<_> = before
            .http
            .iter()
            .filter(|call| call.request.method == request.method && call.request.url == request.url)
            .collect();
        if recorded.is_empty() || recorded.iter().any(|call| call.request == *request) {
            continue;
        }
        // A request that got no connection never sent its body, so there is nothing to compare.
        if recorded.iter().any(|call| call.request.body.0.is_empty() && matches!(call.response, Some(Err(_)))) {
            request.body = Data::default();
        } else {
            changed.push(format!("HTTP {} {} has changed (got the old response)", request.method, request.url));
        }
    }
    changed
}

impl Report {
    fn new(runs: [Recording; 2], unrecorded: Vec<String>, logs: Vec<LogLine>, documents: Vec<Data>) -> Self {
        let effects = runs.each_ref().map(Recording::effects);
        let differences = diff(&effects[0], &effects[1]);
        let truncated = runs.iter().any(|run| run.truncated);
        let [before, after] = runs.map(|run| run.result);
        let verdict = match (before.status.is_failure(), after.status.is_failure()) {
            (true, true) => Verdict::StillFails,
            (true, false) => Verdict::Fixed,
            (false, true) => Verdict::Broken,
            (false, false) if differences.is_empty() => Verdict::Unchanged,
            (false, false) => Verdict::Changed,
        };
        let conclusive = unrecorded.is_empty() && !truncated;
        Self {
            verdict,
            conclusive,
            before,
            after,
            differences,
            unrecorded,
            stopped_at: None,
            stubbed: Vec::new(),
            truncated,
            logs,
            effects,
            documents,
        }
    }

    /// Blames the new run's failure on its last request, which got no answer. A handler that ignores that error and
    /// then fails as before still fails.
    fn stop_at(&mut self, request: String, omits_recorded: bool) {
        if !self.after.status.is_failure() || is_same_failure(&self.before, &self.after) {
            return;
        }
        self.stopped_at = Some(request);
        if self.verdict == Verdict::StillFails {
            // A truncated recording may have lost the request at which the recorded run failed.
            self.verdict = if omits_recorded || self.truncated { Verdict::Diverges } else { Verdict::GetsFurther };
        }
    }
}

/// Ignores stack traces and numbers, because any edit moves the line numbers in them.
fn is_same_failure(before: &RunResult, after: &RunResult) -> bool {
    let signature =
        |run: &RunResult| sprag_core::error_summary::signature(&run.detail).replace(|c: char| c.is_ascii_digit(), "");
    before.status == after.status && signature(before) == signature(after)
}
