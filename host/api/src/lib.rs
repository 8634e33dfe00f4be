//! The operator interface, shared by the HTTP API, the command line and the web console.
//!
//! Each resource has a trait, with its requests in the same module; [`Operations`] is their sum. A request is defined
//! once: the command line parses and serialises it, a route deserialises it, and the OpenAPI document shows its schema.
//! A field's comment is both its help text and its description there. Optional fields default to null, false or empty,
//! and the command line omits such values.
//!
//! Field names, flags and schema names are released, as are the results in [`view`], so they stay compatible.

mod actions;
pub mod args;
mod audit;
pub mod call;
pub mod duration;
mod endpoints;
pub mod entities;
pub mod erasure;
mod events;
pub mod exchange;
pub mod headers;
mod inbox;
pub mod mask;
mod monitoring;
mod outbox;
pub mod query;
mod queues;
pub mod record;
pub mod releases;
pub mod replay;
pub mod schedules;
mod sessions;
pub mod state;
mod storage;
pub mod time;
pub mod view;

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::ids::EndpointName;
/// For the console, which has no other access to a store.
pub use sprag_store::{membership, shared};
pub use sprag_transport::Cancellation;

pub use self::{
    actions::*, audit::*, endpoints::*, entities::Entities, events::*, exchange::Exchange, inbox::*, monitoring::*,
    outbox::*, queues::*, record::Records, replay::Replays, sessions::*, state::HandlerState, storage::*,
};

/// Why an operation was not done.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    NotFound(String),
    /// An id names several events (P29): the caller has to say which endpoint's.
    #[error("{id:?} is not unique; name one of these endpoints: {}", choices.join(", "))]
    Ambiguous { id: String, choices: Vec<String> },
    /// It does not go together with what is there now; the text says what that is.
    #[error("{0}")]
    Conflict(String),
    #[error("{0}")]
    Invalid(String),
    /// It may work again later.
    #[error("{0}")]
    Unavailable(String),
    /// No room, or no more writes until the engine is opened again. Nothing was accepted.
    #[error("{0}")]
    Full(String),
}

impl Error {
    /// The code that `sprag explain` has a page for.
    pub fn code(&self) -> &'static str {
        match self {
            Self::NotFound(_) => "SPR0201",
            Self::Ambiguous { .. } => "SPR0202",
            Self::Conflict(_) => "SPR0203",
            Self::Invalid(_) => "SPR0204",
            Self::Unavailable(_) => "SPR0205",
            Self::Full(_) => "SPR0206",
        }
    }
}

impl From<sprag_store::Error> for Error {
    fn from(error: sprag_store::Error) -> Self {
        use sprag_store::Error::{Closed, Invalid, Refused};
        match error {
            Invalid(text) | Refused(text) => Self::Invalid(text),
            Closed(_) => Self::Full(error.to_string()),
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<sprag_transport::Error> for Error {
    fn from(error: sprag_transport::Error) -> Self {
        use sprag_transport::Error::{Full, NoSuchEntity, NoSuchScheduled, Refused, ScanLimit, TooLarge};
        match error {
            NoSuchEntity(_) | NoSuchScheduled(..) => Self::NotFound(error.to_string()),
            Refused(text) | TooLarge(text) => Self::Invalid(text),
            Full(text) => Self::Full(text),
            ScanLimit(text) => Self::Conflict(text),
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

pub type Result<T> = std::result::Result<T, Error>;

/// Who asks, as authenticated (spec 3: operators are authenticated, not believed).
#[derive(Debug, Clone, Default)]
pub struct Caller {
    pub name: String,
    /// Why, for the audit, where the wish itself has no reason.
    pub reason: Option<String>,
    /// A repeated request with the same key has the answer of the first.
    pub idempotency_key: Option<String>,
    /// Set when the client has disconnected. A change still finishes then, but a scan of a remote queue stops.
    pub cancellation: Cancellation,
}

impl Caller {
    /// The same caller with a request's reason.
    pub fn because(&self, reason: Option<String>) -> Self {
        Self { reason, ..self.clone() }
    }
}

/// One page of a listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Args)]
pub struct Page {
    /// Page size, 1 to 1000.
    // Optional in a query, because each route has a default.
    #[schemars(with = "Option<u32>", range(min = 1, max = 1_000))]
    #[arg(long, default_value_t = Self::DEFAULT, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub limit: u32,
    /// Pagination cursor: the `next` value of the previous page.
    #[arg(long, value_name = "CURSOR", value_parser = args::parse_id::<String>)]
    pub after: Option<String>,
}

impl Page {
    pub const DEFAULT: u32 = 100;
    pub const MAX: u32 = 1_000;
}

impl Default for Page {
    fn default() -> Self {
        Self { after: None, limit: Self::DEFAULT }
    }
}

/// The query of a paged listing.
#[derive(Debug, Clone, Serialize, Args)]
pub struct Paged<F: Args> {
    #[serde(flatten)]
    #[command(flatten)]
    pub filter: F,
    #[serde(flatten)]
    #[command(flatten)]
    pub page: Page,
}

/// A request that only selects an endpoint.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct Scope {
    #[arg(long, help = "Endpoint, if the id exists on more than one")]
    pub endpoint: Option<EndpointName>,
}

/// A request that only gives a reason.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Why")]
pub struct Reason {
    /// Reason for the audit log.
    #[arg(long)]
    pub reason: Option<String>,
}

/// Declares [`Operations`] and its blanket implementation from one list of traits.
macro_rules! operations {
    ($($resource:path,)*) => {
        /// Everything an operator can see and do.
        pub trait Operations: $($resource +)* Send + Sync + 'static {}

        impl<T: $($resource +)* Send + Sync + 'static> Operations for T {}
    };
}

operations! {
    Actions,
    AuditLog,
    call::Calls,
    DeadLetters,
    Endpoints,
    Entities,
    erasure::Erasure,
    Events,
    Exchange,
    HandlerState,
    Handlers,
    Inboxes,
    mask::errors::ErrorMasks,
    Monitoring,
    Outbox,
    query::Queries,
    Queues,
    Records,
    releases::Releases,
    Replays,
    ScheduledMessages,
    schedules::Schedules,
    Sending,
    Sessions,
    Storage,
}
