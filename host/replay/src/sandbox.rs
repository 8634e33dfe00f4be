//! Runs a handler apart from production and collects what it does.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;
use serde::Serialize;
use sprag_core::ids::{Digest, EventType};
use sprag_runtime::{Environment, Handler, HandlerConfig, Isolation, LoadError, RunInput};

use crate::{HttpError, HttpRefusal, HttpRequest, HttpResponse, Recording, RunResult, stand_in};

/// A handler that writes no file and no log line, and starts every run in a fresh instance.
pub struct Sandbox {
    pub(crate) handler: Arc<Handler>,
    /// The deployed handler has folders. Their contents are never recorded.
    pub(crate) uses_files: bool,
    /// An upload that shares an event type with the deployed handler. Any other is taken for a different handler.
    pub(crate) is_new_version: bool,
    /// The configuration keys whose values are stand-ins.
    substituted: BTreeSet<String>,
}

/// A finished run. It may contain secrets.
pub struct Run {
    pub recording: Recording,
    pub logs: Vec<LogLine>,
    /// The configuration keys for which the run read a stand-in.
    pub substituted: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LogLine {
    pub level: &'static str,
    pub text: String,
}

/// Why the component did not run.
#[derive(Debug, thiserror::Error)]
pub enum NotHandled {
    #[error("the component does not handle the event type {event_type:?}; it handles {claimed:?}")]
    EventType { event_type: EventType, claimed: Vec<EventType> },
    #[error("the handler could not run: {0}")]
    Host(String),
}

impl Sandbox {
    pub fn new(handler: &Handler) -> Result<Self, LoadError> {
        Ok(Self {
            handler: handler.sandboxed()?,
            uses_files: !handler.config().folders.is_empty(),
            is_new_version: false,
            substituted: BTreeSet::new(),
        })
    }

    /// For a new version of a deployed handler. An event type that it has dropped replays as a failure.
    pub fn candidate(handler: &Handler) -> Result<Self, LoadError> {
        Ok(Self { is_new_version: true, ..Self::new(handler)? })
    }

    /// Loads an untrusted version of a deployed handler. It gets the grants and limits, but no secrets and no folders.
    pub async fn load(deployed: &Handler, bytes: Vec<u8>) -> Result<Self, LoadError> {
        let mut config = HandlerConfig { folders: Vec::new(), ..deployed.config().clone() };
        let mut substituted = BTreeSet::new();
        for (key, value) in config.config.iter_mut().flatten().filter(|(key, _)| config.secret_keys.contains(*key)) {
            let replacement = stand_in(key, value);
            if *value != replacement {
                *value = replacement;
                substituted.insert(key.clone());
            }
        }
        for (name, value) in config.env.iter_mut().filter(|(name, _)| config.secret_variables.contains(*name)) {
            let key = format!("env.{name}");
            let replacement = stand_in(&key, value);
            if *value != replacement {
                *value = replacement;
                substituted.insert(key);
            }
        }
        // A stand-in for a connection string names another database than the store's.
        config.sql_addresses.has_stand_ins = !substituted.is_empty();
        if substituted.contains("env.TZ") {
            // A stand-in names no zone, and the real value has been checked for the deployed version.
            config.ignore_refusals.push("time-zone".into());
        }
        let handler = deployed.runtime().load_async(bytes, config, |_| {}).await?;
        let is_new_version = handler.info().event_types.iter().any(|name| deployed.info().event_types.contains(name));
        Ok(Self {
            is_new_version,
            substituted,
            uses_files: !deployed.config().folders.is_empty(),
            ..Self::new(&handler)?
        })
    }

    pub fn digest(&self) -> Digest {
        self.handler.digest()
    }

    pub fn is_new_version(&self) -> bool {
        self.is_new_version
    }

    pub fn claims(&self, event_type: &EventType) -> bool {
        self.handler.info().event_types.iter().any(|claimed| claimed == event_type || claimed.as_str() == "*")
    }

    /// Runs one message with the clock, randomness and HTTP responses of `environment`.
    pub async fn run(&self, input: RunInput, environment: Arc<dyn Environment>) -> Result<Run, NotHandled> {
        let claimed = &self.handler.info().event_types;
        let names = [input.event_type.clone(), input.message.event_type(), "*".into()];
        if !names.iter().chain(&input.decoded.event_types).any(|name| claimed.contains(name)) {
            return Err(NotHandled::EventType { event_type: input.event_type, claimed: claimed.clone() });
        }
        let handler = match self.handler.isolation() {
            Isolation::Message => self.handler.clone(),
            _ => self.handler.sandboxed().map_err(|error| NotHandled::Host(error.to_string()))?,
        };
        let collector = Arc::new(Collector {
            environment,
            config_keys: Mutex::default(),
            logs: Mutex::default(),
            recording: Mutex::default(),
        });
        let output = handler.run(RunInput { environment: Some(collector.clone()), ..input }).await;
        if output.log_dropped > 0 {
            collector.log("warn", &format!("{} more log lines were dropped (limits.log)", output.log_dropped));
        }
        let logs = std::mem::take(&mut *collector.logs.lock());
        let recording = collector.recording.lock().take();
        // The host cannot see which variables a run reads.
        let was_read = |key: &&String| key.starts_with("env.") || collector.config_keys.lock().contains(*key);
        let substituted = self.substituted.iter().filter(was_read).cloned().collect();
        Ok(Run {
            recording: recording.ok_or_else(|| NotHandled::Host(RunResult::from(&output.end).detail))?,
            logs,
            substituted,
        })
    }
}

/// Forwards a run's inputs and keeps its outputs.
struct Collector {
    environment: Arc<dyn Environment>,
    config_keys: Mutex<BTreeSet<String>>,
    logs: Mutex<Vec<LogLine>>,
    recording: Mutex<Option<Recording>>,
}

impl Environment for Collector {
    fn now(&self) -> Duration {
        self.environment.now()
    }

    fn monotonic(&self) -> Option<u64> {
        self.environment.monotonic()
    }

    fn seed(&self) -> [u8; 32] {
        self.environment.seed()
    }

    fn http(&self, request: &HttpRequest) -> Result<HttpResponse, HttpError> {
        self.environment.http(request)
    }

    fn http_with_refusal(&self, request: &HttpRequest) -> (Result<HttpResponse, HttpError>, Option<HttpRefusal>) {
        self.environment.http_with_refusal(request)
    }

    fn uses_network(&self) -> bool {
        self.environment.uses_network()
    }

    fn config_read(&self, key: &str) {
        self.config_keys.lock().insert(key.to_owned());
    }

    fn log(&self, level: &'static str, text: &str) {
        self.logs.lock().push(LogLine { level, text: text.to_owned() });
    }

    fn finish(&self, recording: &Recording) {
        *self.recording.lock() = Some(recording.clone());
    }
}
