//! Serves a run's reads from a recording or from stubs, and lists those that the recording lacks.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use sprag_core::{
    ids::{Digest, EndpointName},
    run::Version,
    sql::{Mode, Rows, Statement, StatementError},
    sql_catalog::{self, is_catalog_query},
    sql_savepoints::{Command, Savepoints},
    time::Timestamp,
};
use sprag_macros::async_trait;
use sprag_runtime::{EMBEDDED, Environment, Handler, HandlerConfig, RunSql, StateReader, Unavailable};

use crate::{
    FixedState, HttpCall, HttpError, HttpRefusal, HttpRequest, HttpResponse, REDACTED, Recording, Redactor, Scan,
    SqlCall, SqlStatement, stand_in, stub::Stubs,
};

/// Bounds the report of a component that reads in a loop.
const MAX_UNRECORDED: usize = 100;

/// Answers requests in addition to the recording.
pub(crate) struct StubSource {
    pub stubs: Stubs,
    /// A stub also replaces a recorded response.
    pub overrides_recording: bool,
    pub handler: Arc<Handler>,
}

impl StubSource {
    fn respond(&self, request: &HttpRequest) -> Option<Result<HttpResponse, HttpError>> {
        if self.stubs.is_empty() {
            return None;
        }
        self.stubs.respond(&request.method, &without_secrets(&request.url, self.handler.config()))
    }
}

/// The URL that stubs are matched against. A pattern could otherwise guess a secret one character at a time.
fn without_secrets(url: &str, config: &HandlerConfig) -> String {
    let secrets = config.secrets();
    // A bare origin is its own stand-in, and so is each secret of an upload.
    let secrets = secrets.iter().filter(|(key, value)| stand_in(key, value) != **value);
    let urls = secrets.clone().filter(|(_, value)| value.contains("://"));
    let mut url = urls.fold(url.to_owned(), |url, (key, value)| url.replace(value.as_str(), &stand_in(key, value)));
    Redactor::new(secrets).redact_text(&mut url);
    url
}

/// How a run's requests were answered.
#[derive(Default)]
pub(crate) struct Requests {
    pub stubbed: Vec<HttpRequest>,
    /// The method and URL of the last request, if neither the recording nor a stub had it.
    pub unanswered: Option<String>,
    /// The run did not make all recorded requests.
    pub omits_recorded: bool,
}

pub(crate) struct Playback {
    recording: Recording,
    state: FixedState,
    wall_readings: AtomicUsize,
    monotonic_readings: AtomicUsize,
    unused_sql: Mutex<Vec<SqlCall>>,
    savepoints: Mutex<Savepoints>,
    unused_http: Mutex<Vec<HttpCall>>,
    unrecorded: Mutex<BTreeSet<String>>,
    stubs: StubSource,
    requests: Mutex<Requests>,
}

impl Playback {
    pub(crate) fn new(mut recording: Recording, stubs: StubSource) -> Arc<Self> {
        // `sprag move` renames the store, and the handler's grant changes with it.
        let granted = Vec::from_iter(stubs.handler.config().grant.iter().filter_map(|it| it.strip_prefix("sql:")));
        if recording.context.database.as_deref() == Some(EMBEDDED) && !granted.contains(&EMBEDDED) {
            recording.context.database = Some(granted.first().copied().unwrap_or(EMBEDDED).to_owned());
        }
        let scanned = recording.scans.iter().flat_map(|scan| scan.entries.iter().cloned());
        let read = recording.reads.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?)));
        Arc::new(Self {
            state: FixedState(scanned.chain(read).map(|(key, value)| (key, value.0)).collect()),
            wall_readings: AtomicUsize::new(0),
            monotonic_readings: AtomicUsize::new(0),
            unused_sql: Mutex::new(std::mem::take(&mut recording.sql)),
            savepoints: Mutex::default(),
            unused_http: Mutex::new(std::mem::take(&mut recording.http)),
            unrecorded: Mutex::default(),
            stubs,
            requests: Mutex::default(),
            recording,
        })
    }

    pub(crate) fn take_requests(&self) -> Requests {
        let omits_recorded = !self.unused_http.lock().is_empty();
        Requests { omits_recorded, ..std::mem::take(&mut *self.requests.lock()) }
    }

    pub(crate) fn take_unrecorded(&self) -> Vec<String> {
        std::mem::take(&mut *self.unrecorded.lock()).into_iter().collect()
    }

    /// Recorded data must appear unescaped in `read`, so that redaction recognises it.
    fn report(&self, read: String) {
        let mut unrecorded = self.unrecorded.lock();
        let is_full = unrecorded.len() >= MAX_UNRECORDED;
        unrecorded.insert(if is_full { format!("… and more than these {MAX_UNRECORDED} reads") } else { read });
    }

    /// Whether recorded scans saw every key with the prefix from `start` to `end`, or to the last such key.
    fn was_scanned(&self, prefix: &str, start: &str, end: Option<&str>) -> bool {
        let mut start = start.to_owned();
        // The pages of a scan were recorded in key order.
        for Scan { after, entries, is_last, .. } in
            self.recording.scans.iter().filter(|scan| prefix.starts_with(&scan.prefix))
        {
            if after.as_ref().is_some_and(|after| *after >= start) {
                continue;
            }
            if let Some((last, _)) = entries.last() {
                start = start.max(successor(last));
            }
            if *is_last || !start.starts_with(prefix) || end.is_some_and(|end| end < start.as_str()) {
                return true;
            }
        }
        false
    }
}

/// The first possible key after this one.
fn successor(key: &str) -> String {
    format!("{key}\0")
}

#[async_trait]
impl StateReader for Playback {
    async fn get(&self, endpoint: &EndpointName, key: &str) -> Result<Option<(Bytes, Version)>, Unavailable> {
        if !self.recording.reads.iter().any(|(read, _)| read == key) && !self.was_scanned(key, key, Some(key)) {
            self.report(format!("state key {key} (assumed absent)"));
        }
        self.state.get(endpoint, key).await
    }

    async fn scan(
        &self,
        endpoint: &EndpointName,
        prefix: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<Vec<(String, Bytes, Version)>, Unavailable> {
        let found = self.state.scan(endpoint, prefix, after, limit).await?;
        let start = after.map(successor).unwrap_or_default().max(prefix.to_owned());
        let end = found.last().filter(|_| found.len() == limit as usize).map(|(key, ..)| key.as_str());
        if !self.was_scanned(prefix, &start, end) {
            self.report(format!("state scan {prefix}* (found only recorded keys)"));
        }
        Ok(found)
    }
}

#[async_trait]
impl RunSql for Playback {
    fn database(&self) -> &str {
        self.recording.context.database.as_deref().unwrap_or_default()
    }

    async fn statement(&self, statement: Statement) -> Result<Rows, StatementError> {
        let wanted = SqlStatement::from(&statement);
        // In old recordings, the drivers read the catalog with queries of their own.
        let is_catalog = statement.text == sql_catalog::QUERY;
        let matches =
            |call: &mut SqlCall| call.statement == wanted || is_catalog && is_catalog_query(&call.statement.text);
        let call = self.unused_sql.lock().extract_if(.., matches).next();
        let recorded = call.and_then(SqlCall::into_result);
        // Savepoints read nothing, and ORMs generate their names, so they need no counterpart in the recording.
        if let Some(command) = Command::of(&statement) {
            recorded.transpose()?;
            return self.savepoints.lock().apply(command).map(|_| Rows::default());
        }
        recorded.unwrap_or_else(|| {
            // The recorded version may have had a driver that did not read them.
            if statement.mode == Mode::Settings {
                return Ok(Rows::default_settings());
            }
            if is_catalog {
                return Ok(Rows::default());
            }
            // A fix usually gets further than the failed run did. Letting it continue shows the rest of its effects.
            self.report(format!("SQL {} (assumed to affect one row and return none)", wanted.text));
            Ok(Rows { affected: 1, ..Rows::default() })
        })
    }
}

impl Environment for Playback {
    fn now(&self) -> Duration {
        let (readings, index) = (&self.recording.wall_clock, self.wall_readings.fetch_add(1, Relaxed));
        let reading = readings.get(index).or(readings.last()).copied().map(Duration::from_nanos);
        // After the last reading the clock still advances, so that a loop that polls it ends.
        let extra = Duration::from_micros(index.saturating_sub(readings.len()) as u64);
        reading.unwrap_or_else(|| self.recording.context.finished_at.since(Timestamp(0))) + extra
    }

    fn monotonic(&self) -> Option<u64> {
        self.recording.monotonic_clock.get(self.monotonic_readings.fetch_add(1, Relaxed)).copied()
    }

    /// If the recorded run drew no random numbers, any seed is consistent with it.
    fn seed(&self) -> [u8; 32] {
        self.recording.seed.unwrap_or_else(|| Digest::of(self.recording.context.source.as_bytes()).0)
    }

    fn http(&self, request: &HttpRequest) -> Result<HttpResponse, HttpError> {
        self.http_with_refusal(request).0
    }

    fn http_with_refusal(&self, request: &HttpRequest) -> (Result<HttpResponse, HttpError>, Option<HttpRefusal>) {
        let HttpRequest { method, url, body, .. } = request;
        let mut unused = self.unused_http.lock();
        let has_target = |call: &HttpCall| call.request.method == *method && is_same_url(&call.request.url, url);
        let exact = unused.iter().position(|call| has_target(call) && call.request.body == *body);
        let recorded = exact.or_else(|| unused.iter().position(has_target)).map(|index| unused.remove(index));
        // Once the configuration has lifted a refusal, the run needs a response that was never received.
        let is_lifted = |refusal: &HttpRefusal| refusal.is_lifted(request, self.stubs.handler.config());
        let recorded = recorded.filter(|call| !call.refusal.as_ref().is_some_and(is_lifted));
        let mut requests = self.requests.lock();
        requests.unanswered = None;
        let has_response = recorded.as_ref().is_some_and(|call| call.response.is_some());
        if (self.stubs.overrides_recording || !has_response)
            && let Some(response) = self.stubs.respond(request)
        {
            requests.stubbed.push(request.clone());
            return (response, None);
        }
        match recorded {
            Some(HttpCall { response: Some(response), is_complete, refusal, .. }) => {
                let lacks_body = match refusal {
                    Some(HttpRefusal::TooLarge { is_partly_read, .. }) => is_partly_read,
                    _ => !is_complete,
                };
                if lacks_body {
                    self.report(format!("HTTP response body of {method} {url} (assumed empty)"));
                }
                (response, refusal)
            }
            _ => {
                // The recorded run may have failed while it waited for this very response.
                requests.unanswered = recorded.is_none().then(|| format!("{method} {url}"));
                self.report(format!("HTTP {method} {url} (not sent)"));
                (Err(HttpError::Unavailable), None)
            }
        }
    }
}

/// A redacted credential matches any value in its place.
fn is_same_url(recorded: &str, url: &str) -> bool {
    let mut parameters = url.split('&');
    let matches = |(recorded, actual): (&str, Option<&str>)| match recorded.split_once(REDACTED) {
        Some((start, end)) => actual.is_some_and(|actual| actual.starts_with(start) && actual.ends_with(end)),
        None => actual == Some(recorded),
    };
    recorded.split('&').map(|parameter| (parameter, parameters.next())).all(matches) && parameters.next().is_none()
}
