//! The frames of `docs/reference/service-protocol.md`.

use std::{borrow::Cow, collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{json, value::RawValue};
use sprag_core::{excerpt::excerpt, ids::EventType, time::Timestamp};

pub const PROTOCOL: u32 = 1;
/// The type of a run that erases markers. Every worker takes it, and no message may have it.
pub(super) const FORGET: &str = "sprag.forget";
/// A worker reconnects after this long without a `welcome`.
pub(super) const WELCOME_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const MAX_CONCURRENCY: u32 = 10_000;
/// Kept results take no slot, so a worker can list more jobs than its concurrency.
pub(super) const MAX_LISTED_JOBS: usize = 3 * MAX_CONCURRENCY as usize;
const MAX_HELLO_BYTES: usize = 4 << 20;
const MAX_TYPES: usize = 10_000;
const MAX_ID_BYTES: usize = 64;
const MAX_NAME_BYTES: usize = 200;
const MAX_RUN_ID_BYTES: usize = 200;
/// The limit of a WebSocket's close frame.
const MAX_REASON_BYTES: usize = 123;
const MAX_WAIT_TEXT: usize = 500;

/// The limits that `welcome` announces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameLimits {
    pub max_run_bytes: usize,
    pub max_result_bytes: usize,
    pub max_messages: usize,
}

/// Why the host ends a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Close {
    Stopping,
    /// The store has failed, or has not confirmed a write.
    Unavailable,
    Refused(String),
}

impl Close {
    pub(super) fn refused(reason: impl Into<String>) -> Self {
        Self::Refused(reason.into())
    }

    pub fn code(&self) -> u16 {
        match self {
            Self::Stopping => 1001,
            Self::Refused(_) => 1008,
            Self::Unavailable => 1013,
        }
    }

    pub fn reason(&self) -> &str {
        match self {
            Self::Stopping => "the host is stopping",
            Self::Unavailable => "the host's store is not available",
            Self::Refused(reason) => &reason[..reason.floor_char_boundary(MAX_REASON_BYTES)],
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Hello {
    pub worker: String,
    pub connection: u64,
    pub name: Option<String>,
    #[serde(deserialize_with = "null_as_empty")]
    pub types: BTreeSet<EventType>,
    pub concurrency: u32,
    #[serde(deserialize_with = "null_as_empty")]
    pub jobs: BTreeSet<String>,
}

/// Go writes an empty list as `null`. The member itself is required, because a missing `jobs` would repeat them all.
fn null_as_empty<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(deserializer: D) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

impl Hello {
    pub(super) fn validate(&self) -> Result<(), Close> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
        let problem = if !(1..=MAX_ID_BYTES).contains(&self.worker.len()) || !self.worker.bytes().all(is_allowed) {
            format!("`worker` must have 1 to {MAX_ID_BYTES} characters from A-Z, a-z, 0-9, _ and -")
        } else if self.connection == 0 {
            "`connection` counts from 1".to_owned()
        } else if self.name.as_ref().is_some_and(|name| name.len() > MAX_NAME_BYTES) {
            format!("`name` can have at most {MAX_NAME_BYTES} bytes")
        } else if self.types.len() > MAX_TYPES {
            format!("`types` can list at most {MAX_TYPES} types")
        } else if self.concurrency > MAX_CONCURRENCY {
            format!("`concurrency` can be at most {MAX_CONCURRENCY}")
        } else if self.jobs.len() > MAX_LISTED_JOBS || self.jobs.iter().any(|run| run.len() > MAX_RUN_ID_BYTES) {
            format!("`jobs` can list at most {MAX_LISTED_JOBS} ids of at most {MAX_RUN_ID_BYTES} bytes")
        } else {
            return Ok(());
        };
        Err(Close::Refused(format!("invalid hello: {problem}")))
    }
}

/// Marks a result that is not the job's own answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    Timeout,
    AfterCommit,
    Refused,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobResult {
    /// JSON, which the runtime interprets.
    pub body: Bytes,
    /// `once` has found its marker.
    pub is_repeat: bool,
    pub cause: Option<Cause>,
}

impl JobResult {
    pub(super) fn wait(text: &str) -> Self {
        Self { body: json!({ "result": "wait", "text": text }).to_string().into(), is_repeat: false, cause: None }
    }

    /// The reason, if the result is `wait`. The runtime reports a body that is invalid.
    pub(super) fn wait_reason(&self) -> Option<String> {
        #[derive(Deserialize)]
        struct Head<'a> {
            #[serde(borrow)]
            result: Cow<'a, str>,
            #[serde(borrow)]
            text: Option<&'a RawValue>,
        }
        let head = serde_json::from_slice::<Head<'_>>(&self.body).ok().filter(|head| head.result == "wait")?;
        let text = head.text.and_then(|text| serde_json::from_str::<String>(text.get()).ok());
        Some(excerpt(text.as_deref().unwrap_or("the worker has answered `wait`"), MAX_WAIT_TEXT).into_owned())
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkerFrame {
    Hello(Hello),
    Result { run: String, result: JobResult },
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Kind {
    Hello,
    Result,
}

/// Serde cannot borrow a [`RawValue`] inside a tagged enum, so both kinds of frame share this type.
#[derive(Deserialize)]
struct Envelope<'a> {
    frame: Kind,
    protocol: Option<u32>,
    run: Option<String>,
    #[serde(borrow)]
    result: Option<&'a RawValue>,
    repeat: Option<bool>,
    cause: Option<Cause>,
}

impl WorkerFrame {
    /// A result's body shares the memory of `text`.
    pub fn parse(text: Bytes) -> Result<Self, Close> {
        let invalid = |error: serde_json::Error| Close::Refused(format!("invalid frame: {error}"));
        let envelope: Envelope<'_> = serde_json::from_slice(&text).map_err(invalid)?;
        match envelope {
            Envelope { frame: Kind::Hello, protocol, .. } if protocol != Some(PROTOCOL) => {
                Err(Close::Refused(format!("this host needs `\"protocol\": {PROTOCOL}` in a hello")))
            }
            Envelope { frame: Kind::Hello, .. } if text.len() > MAX_HELLO_BYTES => {
                Err(Close::Refused(format!("a hello can have at most {MAX_HELLO_BYTES} bytes")))
            }
            Envelope { frame: Kind::Hello, .. } => serde_json::from_slice(&text).map(Self::Hello).map_err(invalid),
            Envelope { frame: Kind::Result, run: Some(run), result: Some(body), repeat, cause, .. }
                if run.len() <= MAX_RUN_ID_BYTES =>
            {
                let body = text.slice_ref(body.get().as_bytes());
                Ok(Self::Result { run, result: JobResult { body, is_repeat: repeat == Some(true), cause } })
            }
            Envelope { frame: Kind::Result, .. } => {
                Err(Close::refused("invalid frame: a result needs `result`, and the id of its run in `run`"))
            }
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostFrame {
    Welcome {
        lease: Duration,
        limits: FrameLimits,
        /// A JSON object. `None` if the connection already has the latest one.
        destinations: Option<Arc<str>>,
    },
    /// `event` is a CloudEvent in JSON.
    Run {
        run: String,
        types: Vec<EventType>,
        time: Duration,
        keep_since: Timestamp,
        event: Bytes,
    },
    Done {
        run: String,
    },
}

impl HostFrame {
    pub fn encode(&self) -> String {
        match self {
            Self::Welcome { lease, limits, destinations } => format!(
                concat!(
                    r#"{{"frame":"welcome","protocol":{},"lease_ms":{},"#,
                    r#""max_run_bytes":{},"max_result_bytes":{},"max_messages":{}{}}}"#
                ),
                PROTOCOL,
                lease.as_millis(),
                limits.max_run_bytes,
                limits.max_result_bytes,
                limits.max_messages,
                destinations.as_ref().map(|json| format!(r#","destinations":{json}"#)).unwrap_or_default()
            ),
            Self::Run { run, types, time, keep_since, event } => format!(
                r#"{{"frame":"run","run":{},"types":{},"time_ms":{},"keep_since_ms":{},"event":{}}}"#,
                json!(run),
                json!(types),
                time.as_millis(),
                keep_since.0,
                String::from_utf8_lossy(event)
            ),
            Self::Done { run } => format!(r#"{{"frame":"done","run":{}}}"#, json!(run)),
        }
    }
}
