//! Events and their failure groups.

use clap::{
    Args,
    builder::{PossibleValuesParser, TypedValueParser},
};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use sprag_core::{
    identity::stored_correlation_id,
    ids::{EndpointName, EventType, SessionId},
    outcome::{Failure, Outcome},
    reason::ReasonKind,
    time::Timestamp,
};
use sprag_macros::async_trait;
use sprag_store::query;

use crate::{
    Page, Result,
    args::{ago, parse_id},
    time::Time,
    view::{Event, EventDetail, Flow, Group, Listing},
};

#[async_trait]
pub trait Events {
    /// Most recently changed first.
    async fn events(&self, filter: EventFilter, page: Page) -> Result<Listing<Event>>;
    /// One event with its history, by event id or message id.
    async fn event(&self, id: &str, endpoint: Option<&EndpointName>) -> Result<EventDetail>;
    /// Like [`Self::event`], but it completes no abbreviated id. `None`: the endpoint has no such event.
    async fn lookup(&self, id: &str, endpoint: &EndpointName) -> Result<Option<EventDetail>>;
    /// The tree of messages that an event belongs to. With `only`, nothing is read from other endpoints.
    async fn flow(&self, id: &str, endpoint: Option<&EndpointName>, only: Option<&EndpointName>) -> Result<Flow>;
    /// Failures grouped by cause, largest group first.
    async fn groups(&self, filter: EventFilter, page: Page) -> Result<Listing<Group>>;
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EventLookup {
    pub endpoint: EndpointName,
    /// Whole event ids or message ids. At most 100.
    pub ids: Vec<String>,
}

impl EventLookup {
    pub const MAX_IDS: usize = 100;
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct EventFilter {
    /// Filter by endpoint.
    #[arg(long)]
    pub endpoint: Option<EndpointName>,
    /// Filter by session.
    #[arg(long, value_parser = parse_id::<SessionId>)]
    pub session: Option<SessionId>,
    /// Filter by event type.
    #[serde(rename = "type")]
    #[arg(long = "type", value_name = "TYPE", value_parser = parse_id::<EventType>)]
    pub event_type: Option<EventType>,
    /// Filter by correlation id.
    #[arg(long, value_name = "ID", value_parser = parse_id::<String>)]
    pub correlation: Option<String>,
    /// Filter by outcomes, comma-separated.
    #[serde(default, serialize_with = "join_outcomes", deserialize_with = "split_outcomes")]
    #[schemars(with = "Option<String>")]
    #[arg(long, value_delimiter = ',', value_parser = outcome_parser(), hide_possible_values = true)]
    pub outcome: Vec<Outcome>,
    /// Changed at or after this time.
    #[arg(long, value_name = "TIME", value_parser = ago)]
    #[arg(help = "Changed since this time, or this long ago (1h)")]
    pub since: Option<Time>,
    /// Changed before this time.
    #[arg(long, value_name = "TIME", value_parser = ago)]
    #[arg(help = "Changed until this time, or this long ago (1h)")]
    pub until: Option<Time>,
    /// Filter by event id prefix.
    #[arg(long, value_parser = parse_id::<String>)]
    pub id: Option<String>,
    /// Filter by text in the error.
    #[arg(long, value_name = "TEXT")]
    pub error: Option<String>,
    /// Filter by failure group.
    #[arg(long, value_name = "KEY")]
    pub group: Option<String>,
    /// Filter by digest prefix of the handler version that ran last.
    #[arg(long)]
    pub digest: Option<String>,
}

impl From<EventFilter> for query::EventFilter {
    fn from(filter: EventFilter) -> Self {
        let EventFilter { endpoint, session, event_type, correlation, outcome, since, until, id, error, group, digest } =
            filter;
        let (since, until) = (since.map(|it| it.0), until.map(|it| it.0));
        Self {
            endpoint,
            session,
            event_type,
            correlation_id: correlation.as_deref().map(stored_correlation_id),
            outcomes: outcome,
            since,
            until,
            id_prefix: id,
            error_text: error,
            group,
            digest,
        }
    }
}

fn parse_outcome(name: &str) -> std::result::Result<Outcome, String> {
    let known = || Outcome::ALL.map(Outcome::name).join(", ");
    Outcome::from_name(name).ok_or_else(|| format!("unknown outcome {name:?}; expected one of {}", known()))
}

fn outcome_parser() -> impl TypedValueParser<Value = Outcome> {
    PossibleValuesParser::new(Outcome::ALL.map(Outcome::name)).try_map(|name| parse_outcome(&name))
}

pub(crate) fn join_outcomes<S: Serializer>(outcomes: &[Outcome], output: S) -> std::result::Result<S::Ok, S::Error> {
    let names: Vec<&str> = outcomes.iter().map(|outcome| outcome.name()).collect();
    (!names.is_empty()).then(|| names.join(",")).serialize(output)
}

pub(crate) fn split_outcomes<'de, D: Deserializer<'de>>(input: D) -> std::result::Result<Vec<Outcome>, D::Error> {
    let names = Option::<String>::deserialize(input)?;
    names.iter().flat_map(|names| names.split(',')).map(|name| parse_outcome(name).map_err(D::Error::custom)).collect()
}

impl From<query::EventRow> for Event {
    fn from(query::EventRow { endpoint, outcome, .. }: query::EventRow) -> Self {
        // After a host crash only the event's id is known, so the time of that record stands in.
        let enqueued_at = if outcome.enqueued_at == Timestamp::default() { outcome.at } else { outcome.enqueued_at };
        Self {
            failed_try: outcome.reason_kind == Some(ReasonKind::FailedTry),
            event_id: outcome.event_id,
            message_id: outcome.message_id,
            endpoint,
            session: outcome.session,
            event_type: outcome.event_type,
            correlation_id: outcome.correlation_id,
            outcome: outcome.outcome,
            reason: outcome.reason,
            reason_kind: outcome.reason_kind,
            error_summary: outcome.error.as_ref().map(Failure::summary),
            error: outcome.error,
            attempts: outcome.attempts,
            handler: outcome.handler,
            digest: outcome.digest.map(|digest| digest.to_string()),
            enqueued_at: enqueued_at.into(),
            updated_at: outcome.at.into(),
        }
    }
}
