//! The inputs and effects of one run, and their stored form: versioned JSON without secrets.

mod effects;
mod finish;
mod http_refusal;
mod inputs;
pub(crate) mod recorder;
mod redact;
#[cfg(test)]
mod sql_tests;
mod value;

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sprag_core::{
    ids::{EndpointName, EntityName, EventId, EventType, HandlerName, MessageId, SessionId},
    sql::SETTINGS_TEXT,
    sql_catalog::is_catalog_query,
    sql_savepoints::without_rolled_back,
    time::Timestamp,
};

pub(crate) use self::redact::SecretMask;
use self::value::visit_text;
pub use self::{
    effects::{Effects, HttpRequest, Published, RunResult, SqlStatement, StateChange, Status},
    http_refusal::HttpRefusal,
    inputs::{HttpCall, HttpError, HttpResponse, RecordedRows, Scan, SqlCall},
    redact::{REDACTED, Redactor, stand_in},
    value::{Data, Scalar, ScalarType},
};

const VERSION: u32 = 1;

/// One run. The message is stored separately.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Recording {
    version: u32,
    pub handler: HandlerName,
    /// SHA-256 of the component that ran.
    pub digest: String,
    pub context: RunContext,
    pub result: RunResult,
    /// Inputs or effects were left out to fit `limits.recording`.
    pub truncated: bool,
    /// `None` if the run drew no random numbers.
    pub seed: Option<[u8; 32]>,
    /// Each reading, in nanoseconds since 1970.
    pub wall_clock: Vec<u64>,
    pub monotonic_clock: Vec<u64>,
    pub reads: Vec<(String, Option<Data>)>,
    pub scans: Vec<Scan>,
    pub sql: Vec<SqlCall>,
    pub http: Vec<HttpCall>,
    pub writes: Vec<StateChange>,
    pub published: Vec<Published>,
    /// Keyed hashes of the configuration values that were replaced in the inputs.
    #[serde(default)]
    fingerprints: BTreeMap<String, u64>,
}

/// The fields of [`crate::RunInput`] that the message does not determine.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunContext {
    pub endpoint: EndpointName,
    pub source_entity: EntityName,
    pub source: String,
    /// Old recordings have none, and their seed is `source`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id_seed: Option<String>,
    pub message_id: Option<MessageId>,
    pub event_id: EventId,
    pub event_type: EventType,
    pub session: Option<SessionId>,
    pub attempt: u32,
    /// `None` for a first delivery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delivery_count: Option<u32>,
    pub enqueued_at: Timestamp,
    pub finished_at: Timestamp,
    pub max_body: usize,
    pub database: Option<String>,
    /// `traceparent` and `tracestate`.
    pub trace: Option<(String, Option<String>)>,
}

#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("the recording has format version {0}, but this host reads version {VERSION}; upgrade Sprag")]
    Version(u32),
    /// Holds only a position, because the parser's message may quote recorded data.
    #[error("the recording is damaged at byte {0}")]
    Damaged(usize),
}

impl Recording {
    /// A recording without inputs or effects, for replaying a message that has not run.
    pub fn empty(handler: HandlerName, context: RunContext) -> Self {
        Self {
            version: VERSION,
            handler,
            digest: String::new(),
            context,
            result: RunResult::default(),
            truncated: false,
            seed: None,
            wall_clock: Vec::new(),
            monotonic_clock: Vec::new(),
            reads: Vec::new(),
            scans: Vec::new(),
            sql: Vec::new(),
            http: Vec::new(),
            writes: Vec::new(),
            published: Vec::new(),
            fingerprints: BTreeMap::new(),
        }
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        #[derive(Deserialize)]
        struct Header {
            version: u32,
        }
        let damaged = |error: serde_json::Error| DecodeError::Damaged(error.column());
        match serde_json::from_slice(bytes).map_err(damaged)? {
            Header { version: VERSION } => serde_json::from_slice(bytes).map_err(damaged),
            Header { version } => Err(DecodeError::Version(version)),
        }
    }

    /// Leaves out whole entries to fit `limit`. The context and the result are always stored.
    fn encode(mut self, limit: usize) -> Bytes {
        let whole = to_json(&self);
        if whole.len() <= limit {
            return whole.into();
        }
        self.truncated = true;
        let mut excess = whole.len() - limit;
        // A replay can run without the effects, so they go first.
        drop_largest(&mut self.published, &mut excess);
        drop_largest(&mut self.writes, &mut excess);
        drop_largest(&mut self.scans, &mut excess);
        drop_largest(&mut self.reads, &mut excess);
        drop_largest(&mut self.http, &mut excess);
        drop_largest(&mut self.sql, &mut excess);
        drop_largest(&mut self.monotonic_clock, &mut excess);
        drop_largest(&mut self.wall_clock, &mut excess);
        to_json(&self).into()
    }

    pub fn effects(&self) -> Effects {
        let commits = matches!(self.result.status, Status::Completed | Status::Handoff);
        let describes_server = |text: &str| text == SETTINGS_TEXT || is_catalog_query(text);
        let committed =
            self.sql.iter().filter(|call| commits && call.succeeded() && !describes_server(&call.statement.text));
        Effects {
            result: self.result.clone(),
            state: self.writes.clone(),
            published: self.published.clone(),
            sql: without_rolled_back(committed.map(|call| call.statement.clone()), |statement| &statement.text),
            http: self.http.iter().map(|call| call.request.clone()).collect(),
        }
    }

    /// Visits every text and value that the handler read or wrote.
    pub fn for_each_data(&mut self, visit: &mut dyn FnMut(&mut Data)) {
        visit_text(&mut self.result.detail, visit);
        self.for_each_store_input(visit);
        self.http.iter_mut().for_each(|call| call.visit(visit));
        self.writes.iter_mut().for_each(|change| change.visit(visit));
        self.published.iter_mut().for_each(|message| message.visit(visit));
    }

    fn for_each_store_input(&mut self, visit: &mut dyn FnMut(&mut Data)) {
        for (key, value) in &mut self.reads {
            visit_text(key, visit);
            value.iter_mut().for_each(&mut *visit);
        }
        self.scans.iter_mut().for_each(|scan| scan.visit(visit));
        self.sql.iter_mut().for_each(|call| call.visit(visit));
    }
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    let mut json = Vec::with_capacity(1024);
    serde_json::to_writer(&mut json, value).expect("all map keys are strings");
    json
}

/// Removes entries until `excess` bytes are saved. Of equally large ones, the later goes first.
fn drop_largest<T: Serialize>(entries: &mut Vec<T>, excess: &mut usize) {
    let mut sizes: Vec<(usize, usize)> = entries.iter().map(|entry| to_json(entry).len()).zip(0..).collect();
    sizes.sort_unstable();
    let mut keep = vec![true; entries.len()];
    while let Some((size, index)) = sizes.pop_if(|_| *excess > 0) {
        keep[index] = false;
        *excess = excess.saturating_sub(size);
    }
    let mut keep = keep.into_iter();
    entries.retain(|_| keep.next() == Some(true));
}
