//! The parts that requests for different resources share.

use clap::{Args, ValueEnum};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::ids::EndpointName;
use sprag_transport::Cancellation;

use crate::args;

/// The authenticated sender of a request.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    pub name: String,
    /// The reason for the audit log, if the request itself has none.
    pub reason: Option<String>,
    /// A repeated request with the same key gets the response of the first.
    pub idempotency_key: Option<String>,
    /// The id for the job that the request starts.
    pub job: Option<String>,
    /// Set when the client has disconnected. A change still finishes then, but a scan of a remote queue stops.
    pub cancellation: Cancellation,
}

impl Caller {
    /// The same caller with a request's reason.
    pub fn because(&self, reason: Option<String>) -> Self {
        Self { reason, ..self.clone() }
    }
}

/// What the sender of a request may see.
#[derive(Debug, Clone, Default)]
pub struct Viewer {
    /// Nothing is read from other endpoints.
    pub endpoint: Option<EndpointName>,
    /// Bodies, state values and the results of steps, which can hold credentials.
    pub sees_values: bool,
    /// Also covers the names of steps.
    pub sees_unmasked_errors: bool,
}

impl Viewer {
    pub fn can_see(&self, endpoint: &EndpointName) -> bool {
        self.endpoint.as_ref().is_none_or(|only| only == endpoint)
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

/// A subqueue of an entity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize, JsonSchema, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Part {
    #[default]
    Active,
    Scheduled,
    Parked,
    DeadLetters,
}
