//! Versions of handlers: deployments, rollbacks, and trials of a candidate on live messages.

use std::{fmt, str::FromStr};

use bytes::Bytes;
use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::ids::{EndpointName, EventId, EventType, HandlerName, SessionId};
use sprag_macros::async_trait;

use crate::{Caller, Result, time::Time};

/// Each change is saved before it returns. Hosts apply it afterwards, which [`HandlerHistory::hosts`] shows.
#[async_trait]
pub trait Releases {
    /// Deploys all of the components or none.
    async fn deploy(&self, components: Vec<Component>, request: Deploy, caller: &Caller) -> Result<Released>;
    /// Ends a trial. Without a trial, or with `to`, it switches to an earlier version.
    async fn rollback(&self, name: &HandlerName, request: Rollback, caller: &Caller) -> Result<Released>;
    /// Makes the candidate of a trial the live version.
    async fn promote(&self, name: &HandlerName, request: Promote, caller: &Caller) -> Result<Released>;
    async fn handler_history(&self, name: &HandlerName) -> Result<HandlerHistory>;
    /// The report of the current or most recent shadow trial.
    async fn shadow_report(&self, name: &HandlerName) -> Result<ShadowReport>;
}

pub struct Component {
    pub name: HandlerName,
    pub bytes: Bytes,
}

/// A percentage above 0 and at most 100.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "f64")]
#[schemars(inline, extend("exclusiveMinimum" = 0, "maximum" = 100))]
pub struct Percent(f64);

impl Percent {
    pub const ALL: Self = Self(100.0);

    /// Between 0 and 1.
    pub fn fraction(self) -> f64 {
        self.0 / 100.0
    }
}

impl TryFrom<f64> for Percent {
    type Error = String;

    fn try_from(value: f64) -> std::result::Result<Self, String> {
        let is_valid = value > 0.0 && value <= 100.0;
        is_valid.then_some(Self(value)).ok_or_else(|| format!("{value} is not a percentage above 0 and at most 100"))
    }
}

impl FromStr for Percent {
    type Err = String;

    /// The sign is required, because `0.1` could mean 10%.
    fn from_str(text: &str) -> std::result::Result<Self, String> {
        let number = text.trim().strip_suffix('%').and_then(|number| number.parse::<f64>().ok());
        number.ok_or_else(|| format!("{text:?} is not a percentage such as 10%"))?.try_into()
    }
}

impl fmt::Display for Percent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}%", self.0)
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "DeployInput")]
pub struct Deploy {
    /// Text for the history, such as a commit or release name.
    #[arg(long)]
    pub label: Option<String>,
    /// Run the new version beside the live one, commit nothing, and report the differences.
    #[serde(default)]
    #[arg(long, conflicts_with = "canary")]
    pub shadow: bool,
    /// Share of the messages that a shadow trial samples. Default: all that the host has time for.
    #[arg(long, value_name = "PERCENT", requires = "shadow")]
    pub sample: Option<Percent>,
    /// Give this share of the sessions to the new version, and withdraw it if it fails more often.
    #[arg(long, value_name = "PERCENT")]
    pub canary: Option<Percent>,
    /// Deploy even if migrations are pending, or if waiting messages would lose their handler.
    #[serde(default)]
    #[arg(long)]
    pub force: bool,
    /// The migration files that the new versions need. They must have been applied. `sprag deploy` writes this as a
    /// comma-separated list of `STORE.DIALECTS.FILES`. A fingerprint is the first 6 characters of a SHA-256 in URL-safe
    /// base64. STORE is empty for the shared directory, or the fingerprint of the name of a store with its own.
    /// DIALECTS has `l` for SQLite, `p` for PostgreSQL and `s` for SQL Server. FILES joins the fingerprints of
    /// `NAME CHECKSUM`, with both as in the table `sprag_migration`.
    #[arg(skip)]
    pub migrations: Option<String>,
    /// Reason for the audit log.
    #[arg(long)]
    pub reason: Option<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RollbackInput")]
pub struct Rollback {
    /// Version number, from `sprag handlers history`. Default: the version that the live one replaced.
    /// Required after a canary has ended without promotion.
    #[arg(long, value_name = "VERSION")]
    pub to: Option<u32>,
    /// Switch even if waiting messages would lose their handler.
    #[serde(default)]
    #[arg(long)]
    pub force: bool,
    /// Change nothing, and return the problems that `force` would override as `warnings`.
    #[serde(default)]
    #[arg(skip)]
    pub dry_run: bool,
    /// The versions that you have seen. If the handler has others by now, the request is a conflict.
    #[arg(skip)]
    pub previewed: Option<ActiveVersions>,
    /// Reason for the audit log.
    #[arg(long)]
    pub reason: Option<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "PromoteInput")]
pub struct Promote {
    /// Promote even if migrations are pending, or if waiting messages would lose their handler.
    #[serde(default)]
    #[arg(long)]
    pub force: bool,
    /// Change nothing, and return the problems that `force` would override as `warnings`.
    #[serde(default)]
    #[arg(skip)]
    pub dry_run: bool,
    /// The versions that you have seen. If the handler has others by now, the request is a conflict.
    #[arg(skip)]
    pub previewed: Option<ActiveVersions>,
    /// Reason for the audit log.
    #[arg(long)]
    pub reason: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ActiveVersions {
    /// Null for a retired handler.
    pub live: Option<u32>,
    /// The candidate of a trial.
    pub trial: Option<u32>,
}

/// The result of a deployment, rollback or promotion.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Released {
    pub handlers: Vec<ReleasedHandler>,
    /// The problems that `force` overrode, and the failed calls that a withdrawn canary leaves to an operator.
    pub warnings: Vec<String>,
    /// Why the audit entry could not be written; null on success. The action took effect in either case.
    pub audit_error: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ReleasedHandler {
    pub name: HandlerName,
    /// The version that was deployed, or that serves after a rollback.
    pub version: u32,
    pub digest: String,
    /// `live`, `shadow` or `canary`.
    pub state: VersionState,
    /// The version that was live before; null for a new handler. It equals `version` if the live one has not changed.
    pub before: Option<u32>,
    /// The candidate whose trial this ended without a promotion.
    pub withdrawn: Option<u32>,
    /// Null if the handler has no running workflows, and after the end of a trial.
    #[serde(default)]
    pub workflows: Option<WorkflowFit>,
}

/// The result of replaying a handler's running workflows on one of its versions.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WorkflowFit {
    /// They move to the version once it serves their session.
    pub fit: u64,
    /// They stay on their own version.
    pub unfit: u64,
    /// The command did not have the time to replay them. They move later if they fit.
    pub unchecked: u64,
    pub first_unfit: Option<UnfitWorkflow>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct UnfitWorkflow {
    pub endpoint: EndpointName,
    pub session: SessionId,
    pub event_type: EventType,
    /// The first operation at which the version differs from the journal.
    pub difference: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum VersionState {
    Live,
    Shadow,
    Canary,
    /// Its trial ended without a promotion.
    Withdrawn,
    /// It has been replaced, or the handler is retired.
    Inactive,
}

/// The stored versions of a handler, and what each host serves.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HandlerHistory {
    pub name: HandlerName,
    /// Newest first.
    pub versions: Vec<HandlerVersion>,
    pub trial: Option<Trial>,
    /// The running hosts that have an endpoint for the handler. A host that was killed stays listed for 15 seconds.
    pub hosts: Vec<HostVersion>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HandlerVersion {
    pub number: u32,
    pub digest: String,
    pub size: u64,
    pub label: Option<String>,
    /// Who deployed it; null if it came from a host's handlers folder.
    pub by: Option<String>,
    pub at: Time,
    pub state: VersionState,
    /// Why its trial ended; null unless the state is `withdrawn`.
    pub withdrawn_because: Option<String>,
    /// The calls that had failed on this canary when it was withdrawn. Only an operator resubmits a call.
    #[serde(default)]
    pub calls_not_resubmitted: u64,
    #[serde(flatten)]
    pub counts: RunCounts,
}

/// Runs on all hosts, without shadow runs. An event that fails repeatedly counts once.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RunCounts {
    pub runs: u64,
    /// Runs that failed, were dead-lettered or had a transient result, and runs that published a `stranded` message.
    pub failures: u64,
    /// Messages that its runs published during a canary, and that ended as unsupported, dead-lettered or failed at any
    /// endpoint.
    #[serde(default)]
    pub stranded: u64,
}

/// A shadow or canary trial in progress.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Trial {
    pub version: u32,
    /// `shadow` or `canary`.
    pub state: VersionState,
    /// The share of messages that are sampled, or of sessions that the canary gets.
    pub percent: Percent,
    pub started_at: Time,
    /// False until a canary gets its share, which is shortly after all hosts have compiled it.
    pub is_active: bool,
    /// The live version's runs since a canary became active.
    pub live: RunCounts,
    pub candidate: RunCounts,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HostVersion {
    /// The machine's name and the process id.
    pub host: String,
    /// The version that it serves; null if it serves none.
    pub version: Option<u32>,
    /// It has applied the latest change, or has failed to.
    pub is_current: bool,
    /// Why it serves no version, or cannot load the candidate.
    pub error: Option<String>,
}

/// What a candidate would have done differently on live messages. Texts are masked.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ShadowReport {
    pub name: HandlerName,
    /// The candidate.
    pub version: u32,
    pub digest: String,
    pub started_at: Time,
    /// Sampled messages that were not compared, because a host was busy.
    pub dropped: u64,
    pub types: Vec<ShadowType>,
}

/// The shadow runs of one event type.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ShadowType {
    pub event_type: EventType,
    /// Messages that both versions ran.
    pub compared: u64,
    /// Those of them with any difference.
    pub different: u64,
    /// Those of them for which the candidate needed an input that the live run had not read.
    pub inconclusive: u64,
    /// Most frequent first.
    pub differences: Vec<ShadowDifference>,
}

/// One kind of difference.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ShadowDifference {
    /// `result`, `state`, `sql`, `published` or `http`; `unrecorded` for an input that was missing; `other` for
    /// differences beyond the limit on groups.
    pub area: String,
    /// The state key, statement, published type or request, with `*` in place of ids. `(erased)` once
    /// `sprag forget` has removed all examples.
    pub subject: String,
    /// A path such as `lines[].total`, or a SQL parameter such as `$2`. Null if the whole effect differs.
    pub field: Option<String>,
    /// The number of messages with this difference.
    pub count: u64,
    pub examples: Vec<ShadowExample>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ShadowExample {
    pub event_id: EventId,
    pub endpoint: EndpointName,
    #[serde(default)]
    pub session: Option<SessionId>,
    /// For a difference in state: the key with its ids, masked and shortened like the subject.
    #[serde(default)]
    pub state_key: Option<String>,
    /// Null if only the candidate has the effect or field.
    pub live: Option<String>,
    /// Null if only the live version has it.
    pub candidate: Option<String>,
}
