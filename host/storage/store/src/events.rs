//! Tracked events: their outcomes, history and kept messages.

use std::ops::RangeInclusive;

use bytes::Bytes;
use sprag_core::{
    effect::{HistoryLine, OutcomeWrite},
    ids::{ActionId, Digest, EndpointName, EventId, EventType, SessionId},
    message::Message,
    outcome::Outcome,
    time::Timestamp,
};
use sprag_macros::async_trait;

use crate::{
    error::Error,
    failures::{FailureGroup, GroupPage},
    paging::{Condition, Listing, Page},
};

/// The most events of one outcome that a page scans, when no index serves its filter.
pub const EVENTS_READ: u32 = 20_000;

/// One event at one endpoint.
#[derive(Debug, Clone, PartialEq)]
pub struct EventRow {
    pub endpoint: EndpointName,
    /// Without `keep`: see [`Events::kept_message`].
    pub outcome: OutcomeWrite,
    pub duplicates: u32,
    /// The message is still kept.
    pub has_message: bool,
    pub open_action: Option<ActionId>,
    /// Rises in the order in which events got their first history entry. Timestamps are too coarse for that.
    pub ordinal: i64,
}

/// The default filter matches every event.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct EventFilter {
    pub endpoint: Option<EndpointName>,
    pub session: Option<SessionId>,
    pub event_type: Option<EventType>,
    /// In its stored form. Every store has an index for it.
    pub correlation_id: Option<String>,
    pub outcomes: Vec<Outcome>,
    /// Changed at this time or later.
    pub since: Option<Timestamp>,
    /// Changed before this time.
    pub until: Option<Timestamp>,
    /// A prefix of the event id.
    pub id_prefix: Option<String>,
    /// A part of the error's text, ignoring case.
    pub error_text: Option<String>,
    /// The key of a [`FailureGroup`].
    pub group: Option<String>,
    /// A prefix of the digest of the component that ran last, in hex.
    pub digest: Option<String>,
}

impl EventFilter {
    /// The outcomes that a matching event can have. Only failures have an error or a group.
    pub fn possible_outcomes(&self) -> Vec<Outcome> {
        if self.error_text.is_some() || self.group.is_some() {
            return self.failure_outcomes();
        }
        Outcome::ALL.into_iter().filter(|outcome| self.has_outcome(*outcome)).collect()
    }

    /// The outcomes that a matching event in a failure group can have.
    pub fn failure_outcomes(&self) -> Vec<Outcome> {
        FailureGroup::OUTCOMES.into_iter().filter(|outcome| self.has_outcome(*outcome)).collect()
    }

    /// The SQL expression for the number of matching events in a row of `sprag_failure_group`. `None`: those counts
    /// cannot answer this filter.
    pub fn group_size_sql(&self) -> Option<String> {
        let rest = Self { endpoint: None, event_type: None, group: None, outcomes: Vec::new(), ..self.clone() };
        let columns = Vec::from_iter(self.failure_outcomes().iter().map(|outcome| outcome.name().replace('-', "_")));
        (rest == Self::default() && !columns.is_empty()).then(|| columns.join(" + "))
    }

    /// Whether a listing should walk the events of the filter's group. Sessions and correlation ids have more
    /// selective indexes, and a search for text stays within [`EVENTS_READ`].
    pub fn uses_group_index(&self) -> bool {
        self.group.is_some()
            && self.session.is_none()
            && self.correlation_id.is_none()
            && self.id_prefix.is_none()
            && self.error_text.is_none()
    }

    fn has_outcome(&self, outcome: Outcome) -> bool {
        self.outcomes.is_empty() || self.outcomes.contains(&outcome)
    }

    /// Everything that SQL can decide, except the outcomes.
    pub fn conditions(&self) -> impl Iterator<Item = Condition<'_>> {
        let conditions = [
            self.endpoint.as_ref().map(|endpoint| Condition::Equals("endpoint", endpoint.as_str())),
            self.session.as_ref().map(|session| Condition::Equals("session", session.as_str())),
            self.event_type.as_ref().map(|event_type| Condition::Equals("event_type", event_type.as_str())),
            self.correlation_id.as_deref().map(|id| Condition::Equals("correlation_id", id)),
            self.since.map(Condition::Since),
            self.until.map(Condition::Before),
            self.id_prefix.as_deref().map(|prefix| Condition::StartsWith("event_id", prefix)),
        ];
        conditions.into_iter().flatten()
    }

    /// The times that a page with this cursor time may have to scan, up to [`EVENTS_READ`] events per outcome. `None`:
    /// the filter has a correlation id, or only outcomes and times, so an index serves it.
    pub fn scan_range(&self, cursor: Option<i64>) -> Option<RangeInclusive<i64>> {
        let is_indexed = self.correlation_id.is_some()
            || *self
                == Self { outcomes: self.outcomes.clone(), since: self.since, until: self.until, ..Self::default() };
        let newest = self.until.map_or(i64::MAX, |until| until.0.saturating_sub(1)).min(cursor.unwrap_or(i64::MAX));
        (!is_indexed).then(|| self.since.map_or(i64::MIN, |since| since.0)..=newest)
    }

    pub fn takes(&self, row: &EventRow) -> bool {
        self.matches(&row.endpoint, &row.outcome)
    }

    pub(crate) fn matches(&self, name: &EndpointName, event: &OutcomeWrite) -> bool {
        self.endpoint.as_ref().is_none_or(|endpoint| endpoint == name)
            && self.session.as_ref().is_none_or(|session| event.session.as_ref() == Some(session))
            && self.event_type.as_ref().is_none_or(|event_type| *event_type == event.event_type)
            && (self.correlation_id.is_none() || self.correlation_id == event.correlation_id)
            && self.has_outcome(event.outcome)
            && self.since.is_none_or(|since| event.at >= since)
            && self.until.is_none_or(|until| event.at < until)
            && self.id_prefix.as_ref().is_none_or(|prefix| event.event_id.as_str().starts_with(prefix.as_str()))
            && self.matches_details(event.digest, FailureGroup::cause_of(event).map(|(_, text)| text))
            && self.group.as_ref().is_none_or(|key| FailureGroup::key_of_event(name, event).as_ref() == Some(key))
    }

    /// Checks the component's digest and the error's text, which SQL does not decide.
    pub fn matches_details(&self, digest: Option<Digest>, error: Option<&str>) -> bool {
        let has_digest = |prefix: &String| digest.is_some_and(|it| it.to_string().starts_with(&prefix.to_lowercase()));
        let has_text = |part: &String| error.is_some_and(|text| text.to_lowercase().contains(&part.to_lowercase()));
        self.digest.as_ref().is_none_or(has_digest) && self.error_text.as_ref().is_none_or(has_text)
    }
}

#[async_trait]
pub trait Events: Send + Sync + 'static {
    /// Newest change first. A page that scanned [`EVENTS_READ`] events may be short or empty and still have a `next`.
    async fn events(&self, filter: &EventFilter, page: &Page) -> Result<Listing<EventRow>, Error>;

    /// The events of all endpoints that have this event id, message id or source id.
    async fn find_events(&self, id: &str) -> Result<Vec<EventRow>, Error>;

    async fn history(&self, endpoint: &EndpointName, event_id: &EventId) -> Result<Vec<HistoryLine>, Error>;

    /// The message that ran last, as kept for a resubmission.
    async fn kept_message(&self, endpoint: &EndpointName, event_id: &EventId) -> Result<Option<Message>, Error>;

    /// The kept message as it was before an operator first edited it. It is deleted with the kept message.
    async fn original_message(&self, endpoint: &EndpointName, event_id: &EventId) -> Result<Option<Message>, Error>;

    /// The last recording that was stored with the kept message. It is deleted with that message.
    async fn recording(&self, endpoint: &EndpointName, event_id: &EventId) -> Result<Option<Bytes>, Error>;

    async fn failure_groups(&self, filter: &EventFilter) -> Result<Vec<FailureGroup>, Error>;

    /// One page of [`Self::failure_groups`]. A store that keeps counts reads only that page.
    async fn largest_groups(&self, filter: &EventFilter, page: &GroupPage) -> Result<Vec<FailureGroup>, Error> {
        Ok(page.cut(self.failure_groups(filter).await?))
    }

    /// How many sessions of each endpoint have a failed or handed-off event. Endpoints without any are left out.
    async fn blocked_sessions(&self) -> Result<Vec<(EndpointName, u64)>, Error>;

    /// False only if no event of the session has an outcome other than `completed`. Every claim asks this before it
    /// lists such events, so a store whose listings are costly overrides it.
    async fn may_have_uncompleted(&self, _session: &SessionId) -> Result<bool, Error> {
        Ok(true)
    }
}
