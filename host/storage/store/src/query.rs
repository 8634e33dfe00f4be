//! Rows and filters of the listings.

use std::collections::BTreeSet;

use sprag_core::{
    action::Action,
    effect::OutcomeWrite,
    ids::{ActionId, Digest, EndpointName, EntityName, EventId, EventType, LeaseOwner, MessageId, SessionId},
    outcome::Outcome,
    time::Timestamp,
};

use crate::Error;

/// Which lines of the audit.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuditFilter {
    pub endpoint: Option<EndpointName>,
    /// Who did it, by name.
    pub by: Option<String>,
    /// What was done: `resubmit`, `skip-session`.
    pub verb: Option<String>,
    /// Start of what it was done to: an event id, a session, the key of a group, an entity, the name of a token.
    pub target: Option<String>,
    /// At this time or later.
    pub since: Option<Timestamp>,
    /// Before this time.
    pub until: Option<Timestamp>,
}

/// A part of a listing. `after` is the `next` of the part before.
#[derive(Debug, Clone)]
pub struct Page {
    pub after: Option<String>,
    /// 1 to 1,000; anything else is refused, as is a cursor that no listing gave.
    pub limit: u32,
}

impl Default for Page {
    fn default() -> Self {
        Self { after: None, limit: 100 }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct Listing<T> {
    pub items: Vec<T>,
    /// None: that was all.
    pub next: Option<String>,
}

impl Page {
    /// The validated limit.
    pub fn size(&self) -> Result<usize, Error> {
        match self.limit {
            1..=1_000 => Ok(self.limit as usize),
            other => Err(Error::Invalid(format!("the page size must be 1 to 1000, not {other}"))),
        }
    }

    pub fn cursor<T>(&self, parse: impl FnOnce(&str) -> Option<T>) -> Result<Option<T>, Error> {
        let invalid = |cursor| Error::Invalid(format!("{cursor:?} is not a valid pagination cursor"));
        self.after.as_deref().map(|cursor| parse(cursor).ok_or_else(|| invalid(cursor))).transpose()
    }

    /// The cursor of a listing that is ordered by row id.
    pub fn after_id(&self) -> Result<Option<i64>, Error> {
        self.cursor(|cursor| cursor.parse().ok())
    }

    /// Makes the page from the items after the cursor. Pass at least one more than the limit, if there are more.
    pub fn cut<T>(&self, mut items: Vec<T>, cursor: impl Fn(&T) -> String) -> Result<Listing<T>, Error> {
        let has_more = items.len() > self.size()?;
        items.truncate(self.size()?);
        Ok(Listing { next: items.last().filter(|_| has_more).map(cursor), items })
    }
}

/// Which events; an empty filter means all. Newest change first.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct EventFilter {
    pub endpoint: Option<EndpointName>,
    pub session: Option<SessionId>,
    pub event_type: Option<EventType>,
    pub outcomes: Vec<Outcome>,
    /// Changed at this time or later.
    pub since: Option<Timestamp>,
    /// Changed before this time.
    pub until: Option<Timestamp>,
    /// Start of the event id.
    pub id_prefix: Option<String>,
    /// Part of the error's text, in any case.
    pub error_text: Option<String>,
    /// The key of a [`FailureGroup`].
    pub group: Option<String>,
    /// Start of the digest of the component that ran last, in hex.
    pub digest: Option<String>,
}

/// How many events of one outcome a part of a listing passes over at most, where no index leads to those that are asked for.
pub const EVENTS_READ: u32 = 20_000;

impl EventFilter {
    /// What may have become of the events that are asked for: only failures have an error.
    pub fn possible_outcomes(&self) -> Vec<Outcome> {
        let is_of_failures = self.error_text.is_some() || self.group.is_some();
        let all = if is_of_failures { &FailureGroup::OUTCOMES[..] } else { &Outcome::ALL };
        let wanted = |outcome: &Outcome| self.outcomes.is_empty() || self.outcomes.contains(outcome);
        all.iter().copied().filter(wanted).collect()
    }

    /// Whether every event of the outcomes and the time that are asked for is one: then none is passed over.
    pub fn is_of_time_alone(&self) -> bool {
        let Self { endpoint, session, event_type, id_prefix, error_text, group, digest, .. } = self;
        endpoint.is_none()
            && session.is_none()
            && event_type.is_none()
            && [id_prefix, error_text, group, digest].into_iter().all(Option::is_none)
    }

    pub fn takes(&self, row: &EventRow) -> bool {
        self.matches(&row.endpoint, &row.outcome)
    }

    pub(crate) fn matches(&self, name: &EndpointName, event: &OutcomeWrite) -> bool {
        let has_text = |part: &String| {
            FailureGroup::cause_of(event).is_some_and(|(_, text)| text.to_lowercase().contains(&part.to_lowercase()))
        };
        self.endpoint.as_ref().is_none_or(|endpoint| endpoint == name)
            && self.session.as_ref().is_none_or(|session| event.session.as_ref() == Some(session))
            && self.event_type.as_ref().is_none_or(|event_type| *event_type == event.event_type)
            && (self.outcomes.is_empty() || self.outcomes.contains(&event.outcome))
            && self.since.is_none_or(|since| event.at >= since)
            && self.until.is_none_or(|until| event.at < until)
            && self.id_prefix.as_ref().is_none_or(|start| event.event_id.as_str().starts_with(start.as_str()))
            && self.takes_version(event.digest.as_ref())
            && self.error_text.as_ref().is_none_or(has_text)
            && self.group.as_ref().is_none_or(|key| FailureGroup::key_of_event(name, event).as_ref() == Some(key))
    }

    /// Whether the version is one that is asked for.
    pub fn takes_version(&self, digest: Option<&Digest>) -> bool {
        self.digest
            .as_ref()
            .is_none_or(|start| digest.is_some_and(|digest| digest.to_string().starts_with(&start.to_lowercase())))
    }
}

/// One event at one endpoint. `outcome.keep` is always none here: see `Store::kept_message`.
#[derive(Debug, Clone, PartialEq)]
pub struct EventRow {
    pub endpoint: EndpointName,
    pub outcome: OutcomeWrite,
    /// Duplicates seen of it.
    pub duplicates: u32,
    /// The message is still kept.
    pub has_message: bool,
    /// A resubmission of this event under another id, or the event that this one resubmits.
    pub open_action: Option<ActionId>,
    /// Rises in the order in which events got their first history entry. Timestamps are too coarse for that.
    pub ordinal: i64,
}

/// Events that failed in the same way (spec 9): kind and first line of the error, event type, endpoint. Those that ended as dead letters or unsupported count
/// too, since an operator can run them again. A filter narrows a group to one session or one version of the component.
#[derive(Debug, Clone, PartialEq)]
pub struct FailureGroup {
    /// The first 16 hex digits of SHA-256 over the four parts, each led by its length in bytes and a colon.
    pub key: String,
    pub endpoint: EndpointName,
    pub event_type: EventType,
    pub kind: String,
    /// As [`FailureGroup::first_line_of`] has it.
    pub first_line: String,
    pub count: u64,
    pub oldest: Timestamp,
    pub newest: Timestamp,
    /// The versions of the component that failed so.
    pub digests: BTreeSet<Digest>,
}

impl FailureGroup {
    /// What has become of the events of a group.
    pub const OUTCOMES: [Outcome; 3] = [Outcome::Failed, Outcome::DeadLettered, Outcome::Unsupported];

    /// The kind and text under which unsupported events are grouped. They have no stored error.
    pub const UNSUPPORTED: (&str, &str) = ("unsupported", "no handler for this event type");

    /// The kind and text by which an event is grouped, if it belongs to a group.
    pub fn cause_of(event: &OutcomeWrite) -> Option<(&str, &str)> {
        match &event.error {
            Some(error) => {
                Self::OUTCOMES.contains(&event.outcome).then_some((error.kind.as_str(), error.text.as_str()))
            }
            None => (event.outcome == Outcome::Unsupported).then_some(Self::UNSUPPORTED),
        }
    }

    /// Of [`FailureGroup::OUTCOMES`], those that a filter asks for.
    pub fn outcomes_of(filter: &EventFilter) -> Vec<Outcome> {
        let wanted = |outcome: &Outcome| filter.outcomes.is_empty() || filter.outcomes.contains(outcome);
        Self::OUTCOMES.into_iter().filter(wanted).collect()
    }

    /// The key of the group that an event belongs to. None: it has not failed, or nothing says how.
    pub fn key_of_event(endpoint: &EndpointName, event: &OutcomeWrite) -> Option<String> {
        let (kind, text) = Self::cause_of(event)?;
        Some(Self::key_of(endpoint.as_str(), event.event_type.as_str(), kind, text))
    }

    pub fn key_of(endpoint: &str, event_type: &str, kind: &str, text: &str) -> String {
        let first_line = Self::first_line_of(text);
        let parts: String =
            [endpoint, event_type, kind, &first_line].iter().map(|part| format!("{}:{part}", part.len())).collect();
        Digest::of(parts.as_bytes()).to_string()[..16].to_owned()
    }

    /// The first line with `#` in place of each number and id: they differ from one failure to the next, and would make a group of each.
    pub fn first_line_of(text: &str) -> String {
        let mut rest = text.lines().next().unwrap_or_default();
        let mut line = String::with_capacity(rest.len());
        while let Some(first) = rest.chars().next() {
            let taken = match id_at_start(rest) {
                Some(length) => {
                    line.push('#');
                    length
                }
                None => {
                    let word = word_at_start(rest).len().max(first.len_utf8());
                    let mut in_number = false;
                    for c in rest[..word].chars() {
                        match (c.is_ascii_digit(), in_number) {
                            (true, true) => {}
                            (true, false) => line.push('#'),
                            (false, _) => line.push(c),
                        }
                        in_number = c.is_ascii_digit();
                    }
                    word
                }
            };
            rest = &rest[taken..];
        }
        line
    }
}

/// Digits of a word in hex that make it an id, beside `0x`: words of any language are shorter, or have no digit among them.
const LONG_HEX: usize = 8;

/// The length of the UUID, the address or the long number in hex that a text starts with.
fn id_at_start(text: &str) -> Option<usize> {
    const UUID: [usize; 5] = [8, 4, 4, 4, 12];
    let is_hex = |part: &str| part.bytes().all(|byte| byte.is_ascii_hexdigit());
    let length = UUID.iter().sum::<usize>() + UUID.len() - 1;
    if let Some(start) = text.get(..length)
        && start.split('-').map(str::len).eq(UUID)
        && start.split('-').all(is_hex)
        && word_at_start(&text[length..]).is_empty()
    {
        return Some(length);
    }
    let word = word_at_start(text);
    let is_long = word.len() >= LONG_HEX && word.bytes().any(|byte| byte.is_ascii_digit()) && is_hex(word);
    let is_address = word.strip_prefix("0x").is_some_and(|digits| !digits.is_empty() && is_hex(digits));
    (is_long || is_address).then_some(word.len())
}

fn word_at_start(text: &str) -> &str {
    let end = text.find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(text.len());
    &text[..end]
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct InboxFilter {
    pub endpoint: Option<EndpointName>,
    pub message_id: Option<MessageId>,
    /// Recorded, or leased, at this time or later.
    pub since: Option<Timestamp>,
    /// Before this time.
    pub until: Option<Timestamp>,
}

/// A record of the inbox, or a lease. Newest first; one that ends while it is listed may be shown as both.
#[derive(Debug, Clone, PartialEq)]
pub struct InboxRow {
    pub endpoint: EndpointName,
    pub message_id: MessageId,
    /// When the record was written, or the lease taken.
    pub recorded_at: Timestamp,
    /// None: a record.
    pub lease: Option<LeaseRow>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct LeaseRow {
    /// Who took it, whether or not it still runs.
    pub owner: LeaseOwner,
    /// None: the event was handed off, and the lease stays until that is settled (P26).
    pub expires_at: Option<Timestamp>,
}

/// What an operator did, when and why.
#[derive(Debug, Clone, PartialEq)]
pub struct AuditEntry {
    pub at: Timestamp,
    pub by: String,
    /// The verb: `resubmit`, `skip-session`, `scheduled-cancel`.
    pub verb: String,
    pub endpoint: Option<EndpointName>,
    /// An event id, a session id, a group key, an entity.
    pub target: String,
    pub reason: Option<String>,
    /// How many events it touched.
    pub count: u64,
}

#[derive(Debug, Clone, PartialEq)]
pub struct AuditRow {
    pub id: i64,
    pub entry: AuditEntry,
    /// The actions it accepted and what became of them.
    pub actions: Vec<Action>,
}

/// How many rows of a long outbox are counted: the oldest, and of poison ones those that were tried most often where an index finds them.
pub const OUTBOX_COUNTED: u32 = 10_000;

/// How many messages of an endpoint are in the outbox.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OutboxSize {
    /// They leave by themselves.
    pub waiting: u64,
    /// They wait for an operator.
    pub poison: u64,
}

#[derive(Debug, Clone, PartialEq)]
pub struct OutboxListRow {
    pub id: i64,
    pub endpoint: EndpointName,
    pub entity: EntityName,
    pub message_id: Option<MessageId>,
    pub session: Option<SessionId>,
    pub created_at: Timestamp,
    pub tries: u32,
    pub error: Option<String>,
    pub poison: bool,
    pub event_id: Option<EventId>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_differs_from_failure_to_failure_is_left_out_of_the_line() {
        for (text, line) in [
            ("", ""),
            ("boom\nat 7", "boom"),
            ("order 4711 is not there", "order # is not there"),
            ("took 1250ms of 5s", "took #ms of #s"),
            ("order-17: é 9", "order-#: é #"),
            ("no user 550e8400-e29b-41d4-a716-446655440000.", "no user #."),
            ("no user deadbeef-cafe-cafe-cafe-feedfeedfeed", "no user #"),
            ("digest 3f2a9c01d4e5b677 and 12345678", "digest # and #"),
            ("fault at 0x7ffe and 0xA", "fault at # and #"),
            ("the feedback was defaced", "the feedback was defaced"),
            ("v2beta a1", "v#beta a#"),
            ("0x", "#x"),
            ("1-2-3-4-5", "#-#-#-#-#"),
        ] {
            assert_eq!(FailureGroup::first_line_of(text), line, "{text:?}");
        }
    }
}
