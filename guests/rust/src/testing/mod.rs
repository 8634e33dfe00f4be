//! A fake host for unit tests. It is not compiled for WebAssembly.
//!
//! ```
//! use sprag_handler::{Failure, Handler, Message, Outgoing, Success, testing::TestHost};
//!
//! struct Orders;
//!
//! impl Handler for Orders {
//!     const EVENT_TYPES: &[&str] = &["OrderPlaced"];
//!
//!     fn handle(_: Message) -> Result<Success, Failure> {
//!         Outgoing::new("invoices", "InvoiceRequested").publish()?;
//!         Ok(Success::Done)
//!     }
//! }
//!
//! let run = TestHost::new::<Orders>().deliver(Message::new("OrderPlaced", "{}"));
//! assert_eq!(run.published[0].entity, "invoices");
//! ```
//!
//! # Workflows
//!
//! [`TestHost::deliver`] starts, signals or cancels a workflow, and runs it until it waits. The result has the effects
//! of all steps on the way. Messages without a session count as one session.
//!
//! ```
//! use std::time::Duration;
//!
//! use sprag_handler::testing::{CallResult, TestHost};
//! use sprag_handler::workflow::{Context, Error, Workflow};
//! use sprag_handler::{Handler, Message};
//!
//! async fn ship_later(w: Context, _: Message) -> Result<String, Error> {
//!     w.sleep(Duration::from_secs(3600)).await?;
//!     Ok(w.call("shipping", "Ship").await?.json()?)
//! }
//!
//! struct Orders;
//!
//! impl Handler for Orders {
//!     const WORKFLOWS: &[Workflow] = &[Workflow::new("ShipLater", &ship_later)];
//! }
//!
//! let mut host = TestHost::new::<Orders>();
//! host.call(|_| CallResult::json(&"parcel-1"));
//! host.deliver(Message::new("ShipLater", ""));
//! assert_eq!(host.workflow("ShipLater").waiting_for, ["sleep"]);
//! host.advance(Duration::from_secs(3600));
//! assert_eq!(host.workflow("ShipLater").output.json::<String>().unwrap(), "parcel-1");
//! ```
//!
//! The real worker runs the workflow, so the test needs `sprag` on the `PATH` or in the variable `SPRAG`. The function
//! is replayed after every step, and fails as `nondeterministic` if it does not repeat its journal. This differs from
//! production in these ways:
//!
//! - Only [`context::now`](crate::context::now) follows the workflow's clock. `SystemTime::now`, `Instant` and random
//!   generators are the machine's, so use them only in steps. A `HashMap` and `select!` have another order in each
//!   replay.
//! - Tries take no time, so concurrent steps end in order, and a step's `timeout` never expires.
//! - A failed wake is not retried automatically.
//! - A stubbed callee's failure is final. A call to the host's own `endpoint` runs the handler.
//! - A signal with the default event id gets a numbered one, such as `test-1`.

#[cfg(feature = "http")]
pub(crate) mod http;
pub(crate) mod imports;
pub(crate) mod outgoing;
mod pipe;
mod relay;
mod run;
#[cfg(feature = "state")]
mod session_state;
#[cfg(feature = "sql")]
pub(crate) mod sql;
#[cfg(feature = "state")]
pub(crate) mod state;
mod wire;
pub(crate) mod workflow;
mod workflow_host;
mod workflow_types;

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::time::{Duration, SystemTime};

use serde::{Serialize, de::DeserializeOwned};

#[cfg(feature = "http")]
pub use self::http::{Request, Response};
pub use self::outgoing::Published;
use self::run::Run;
#[cfg(feature = "state")]
pub use self::session_state::SessionState;
#[cfg(feature = "sql")]
pub use self::sql::{SqlResult, Statement};
pub use self::workflow_types::{Call, CallResult, DeadSignal, StepTry};
pub use crate::bindings::sprag::handler::log::Level;
use crate::workflow::Workflow;
use crate::{Failure, Handler, Message, Metadata, Property, Success};

/// The longest time to live or timer delay.
const MAX_MILLIS: u64 = 3650 * 86_400_000;

/// Runs a handler on the test's thread. A test can change the fields between deliveries.
#[derive(Clone)]
pub struct TestHost {
    /// Committed state.
    pub state: State,
    /// Pending timers, earliest first.
    pub timers: Vec<Timer>,
    pub config: BTreeMap<String, String>,
    /// Freezes [`context::now`](crate::context::now).
    pub now: Option<SystemTime>,
    /// The queues and topics that the handler may publish to. Default: any.
    pub destinations: Option<Vec<String>>,
    pub limits: Limits,
    pub endpoint: String,
    /// As in `sprag.toml`.
    pub ignore_refusals: Vec<String>,
    pub attempt: u32,
    /// The value of [`context::delivery_count`](crate::context::delivery_count) in plain handlers.
    pub delivery_count: u32,
    /// Crashes once in every step of a workflow: runs it, drops its result and its effects, and runs it again with the
    /// same key. HTTP stubs see both runs.
    pub crash_in_steps: bool,
    /// The tries of all workflows' steps, in order.
    pub tries: Vec<StepTry>,
    /// The signals that workflows have rejected or have not received, in order.
    pub dead_signals: Vec<DeadSignal>,
    /// The host's warnings about workflows, such as a step that did not run because it had no shield. Each is also
    /// printed.
    pub warnings: Vec<String>,
    /// Default: the metadata of a message without an envelope.
    pub metadata: Option<Metadata>,
    /// The reply-to-session-id of delivered messages.
    pub reply_to_session_id: Option<String>,
    expiries: BTreeMap<String, SystemTime>,
    /// Of the timer that is firing.
    hops: u32,
    event_types: Vec<String>,
    workflows: &'static [Workflow],
    relay: relay::Relay,
    calls: Vec<Call>,
    call: Option<workflow_types::Stub>,
    handle: fn(Message) -> Result<Success, Failure>,
    #[cfg(feature = "http")]
    http: Option<http::Stub>,
    #[cfg(feature = "sql")]
    sql: Option<sql::Stub>,
}

impl TestHost {
    /// Creates a host for the handler `H`, with empty state and the real host's default limits.
    pub fn new<H: Handler>() -> Self {
        const { crate::workflow::__validate(H::EVENT_TYPES, H::WORKFLOWS) };
        Self {
            state: State::default(),
            timers: Vec::new(),
            config: BTreeMap::new(),
            now: None,
            destinations: None,
            limits: Limits {
                body: 1 << 20,
                outgoing: 1000,
                outgoing_bytes: 16 << 20,
                http_requests: 32,
                http_bytes: 4 << 20,
            },
            endpoint: "test".to_owned(),
            ignore_refusals: Vec::new(),
            attempt: 1,
            delivery_count: 1,
            crash_in_steps: false,
            tries: Vec::new(),
            dead_signals: Vec::new(),
            warnings: Vec::new(),
            metadata: None,
            reply_to_session_id: None,
            expiries: BTreeMap::new(),
            hops: 0,
            event_types: crate::__describe::<H>().event_types,
            workflows: H::WORKFLOWS,
            relay: relay::Relay::default(),
            calls: Vec::new(),
            call: None,
            handle: crate::workflow::dispatch::<H>,
            #[cfg(feature = "http")]
            http: None,
            #[cfg(feature = "sql")]
            sql: None,
        }
    }

    /// Runs one message, and commits its effects if the result is `Done` or `Handoff`.
    ///
    /// A message for a [workflow](self#workflows) freezes the clock, and its result includes the workflow's failure.
    ///
    /// # Panics
    ///
    /// If the handler does not claim the event type, or a stub panics. A panic in the handler is a failure of kind `trap`.
    #[track_caller]
    pub fn deliver(&mut self, mut message: Message) -> RunResult {
        let is_for_workflows = self.is_for_workflows(&message.event_type);
        let is_claimed =
            is_for_workflows || self.event_types.iter().any(|name| name == "*" || *name == message.event_type);
        assert!(is_claimed, "the handler does not claim {}; it claims {:?}", message.event_type, self.event_types);
        if message.enqueued_at == 0 {
            message.enqueued_at = crate::outcome::unix_millis(self.time());
        }
        self.expire_keys();
        if is_for_workflows {
            return self.relay_message(message);
        }
        let is_ordered = message.session_id.is_some() && message.reply_to.as_deref() != Some("$caller");
        let Run { host, mut output, .. } = Run::new(self.clone(), message).execute();
        // As in the host, an unreadable body fails a message that has a session, unless it is a call.
        output.result = output.result.map_err(|failure| match failure {
            crate::Failure::DeadLetter(letter) if is_ordered && letter.reason == "bad-body" => {
                crate::Failure::failed(letter.reason, letter.text)
            }
            other => other,
        });
        if matches!(output.result, Ok(Success::Done | Success::Handoff(_))) {
            (self.state, self.timers, self.expiries) = (host.state, host.timers, host.expiries);
        } else {
            output.published.clear();
            #[cfg(feature = "sql")]
            output.statements.clear();
        }
        output
    }

    /// Moves the clock forward and leaves it frozen. Expires keys, fires the timers and wakes the workflows that
    /// become due, and returns their runs.
    #[track_caller]
    pub fn advance(&mut self, duration: Duration) -> Vec<RunResult> {
        let end = *self.now.get_or_insert_with(SystemTime::now) + duration;
        let mut runs = Vec::new();
        let mut fired = 0;
        loop {
            let timer_at = self.timers.first().and_then(|timer| timer.message.at).filter(|at| *at <= end);
            if let Some(wake) = self.relay.wake_at.filter(|at| *at <= timer_at.unwrap_or(end)) {
                self.now = self.now.max(Some(wake));
                self.expire_keys();
                runs.extend(self.relay_wake());
                continue;
            }
            if timer_at.is_none() {
                break;
            }
            assert!(fired < 10_000, "10000 timers fired in one call of advance; does one recur without a delay?");
            fired += 1;
            let Timer { message: timer, hops, .. } = self.timers.remove(0);
            self.hops = hops;
            self.now = self.now.max(timer.at);
            runs.push(self.deliver(Message {
                message_id: Some(timer.message_id.clone()),
                event_id: timer.message_id,
                session_id: timer.session_id,
                correlation_id: timer.correlation_id,
                content_type: timer.content_type,
                properties: timer.properties.into_iter().map(|(name, value)| Property { name, value }).collect(),
                ..Message::new(timer.event_type, timer.body)
            }));
            self.hops = 0;
        }
        self.now = Some(end);
        self.expire_keys();
        runs
    }

    fn time(&self) -> SystemTime {
        self.now.unwrap_or_else(SystemTime::now)
    }

    fn expire_keys(&mut self) {
        let now = self.time();
        self.state.retain(|key, _| self.expiries.get(key).is_none_or(|at| *at > now));
        self.expiries.retain(|_, at| *at > now);
    }
}

/// A pending timer.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Timer {
    pub name: String,
    pub message: Published,
    hops: u32,
}

/// The limits of one run, named as in `sprag.toml`. Sizes are in bytes.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Limits {
    pub body: usize,
    pub outgoing: usize,
    pub outgoing_bytes: usize,
    pub http_requests: usize,
    pub http_bytes: usize,
}

/// The result and the effects of one run.
#[derive(Debug)]
#[non_exhaustive]
pub struct RunResult {
    pub result: Result<Success, Failure>,
    /// Empty unless the run committed.
    pub published: Vec<Published>,
    /// Empty unless the run committed.
    #[cfg(feature = "sql")]
    pub statements: Vec<Statement>,
    #[cfg(feature = "http")]
    pub requests: Vec<Request>,
    pub logs: Vec<LogLine>,
}

impl RunResult {
    fn new() -> Self {
        Self {
            result: Ok(Success::Done),
            published: Vec::new(),
            #[cfg(feature = "sql")]
            statements: Vec::new(),
            #[cfg(feature = "http")]
            requests: Vec::new(),
            logs: Vec::new(),
        }
    }
}

/// A line that the handler logged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    pub level: Level,
    pub text: String,
}

/// A map from keys to bytes. Its JSON methods panic on a value of the wrong type.
#[derive(Debug, Clone, Default)]
pub struct State(BTreeMap<String, Vec<u8>>);

impl State {
    /// The value of this key, read as JSON.
    #[track_caller]
    pub fn get_json<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        Some(parse_json(self.get(key)?))
    }

    /// Sets a key to a value written as JSON.
    pub fn set_json(&mut self, key: &str, value: &impl Serialize) {
        self.insert(key.to_owned(), crate::json::to_vec(value).expect("the value must serialize as JSON"));
    }
}

impl Deref for State {
    type Target = BTreeMap<String, Vec<u8>>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for State {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

#[track_caller]
fn parse_json<T: DeserializeOwned>(bytes: &[u8]) -> T {
    crate::json::from_slice(bytes).expect("the value must be JSON of the requested type")
}
