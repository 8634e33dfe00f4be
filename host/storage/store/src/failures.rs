//! Groups events that failed in the same way.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use sprag_core::{
    effect::OutcomeWrite,
    error_summary,
    ids::{Digest, EndpointName, EventType},
    outcome::{Failure, Outcome},
    time::Timestamp,
};

/// Events with the same endpoint, event type, error kind and error signature. Dead letters and unsupported events
/// count too, because an operator can run them again.
#[derive(Debug, Clone, PartialEq)]
pub struct FailureGroup {
    /// The first 16 hex digits of SHA-256 over the four parts, each preceded by its length in bytes and a colon.
    pub key: String,
    pub endpoint: EndpointName,
    pub event_type: EventType,
    pub kind: String,
    /// See [`FailureGroup::first_line_of`].
    pub first_line: String,
    pub count: u64,
    pub oldest: Timestamp,
    pub newest: Timestamp,
    /// The versions of the component that failed.
    pub digests: BTreeSet<Digest>,
}

/// A page of failure groups, which are ordered by descending count and then by key.
#[derive(Debug, Clone)]
pub struct GroupPage {
    /// The count and key of the previous page's last group.
    pub after: Option<(u64, String)>,
    pub limit: u32,
}

impl GroupPage {
    pub const ALL: Self = Self { after: None, limit: u32::MAX };

    /// The count and key after which the page starts, as SQL parameters.
    pub fn start(&self) -> (i64, &str) {
        match &self.after {
            Some((count, key)) => (i64::try_from(*count).unwrap_or(i64::MAX), key),
            None => (i64::MAX, ""),
        }
    }

    /// Selects the page from groups in any order.
    pub fn cut(&self, mut groups: Vec<FailureGroup>) -> Vec<FailureGroup> {
        if let Some((count, key)) = &self.after {
            groups.retain(|group| group.count < *count || (group.count == *count && group.key > *key));
        }
        groups.sort_by(|left, right| right.count.cmp(&left.count).then_with(|| left.key.cmp(&right.key)));
        groups.truncate(self.limit as usize);
        groups
    }
}

/// Merges groups that have the same key.
#[derive(Debug, Default)]
pub struct FailureGroups(BTreeMap<String, FailureGroup>);

impl FailureGroups {
    pub fn add(&mut self, new: FailureGroup) {
        let Some(group) = self.0.get_mut(&new.key) else { return drop(self.0.insert(new.key.clone(), new)) };
        group.count += new.count;
        group.oldest = group.oldest.min(new.oldest);
        group.newest = group.newest.max(new.newest);
        group.digests.extend(new.digests);
    }

    /// Ignores an event that belongs to no group.
    pub fn add_event(&mut self, endpoint: &EndpointName, event: &OutcomeWrite) {
        if let Some(cause) = FailureGroup::cause_of(event) {
            self.add(FailureGroup::new(endpoint.clone(), event.event_type.clone(), cause, event.digest, event.at));
        }
    }

    /// Newest failure first, then largest group first.
    pub fn into_sorted(self) -> Vec<FailureGroup> {
        let mut groups: Vec<_> = self.0.into_values().collect();
        groups.sort_by_key(|group| Reverse((group.newest, group.count)));
        groups
    }
}

impl FailureGroup {
    /// The outcomes of events that belong to a group.
    pub const OUTCOMES: [Outcome; 3] = [Outcome::Failed, Outcome::DeadLettered, Outcome::Unsupported];

    /// The kind and text under which unsupported events are grouped. They have no stored error.
    pub const UNSUPPORTED: (&str, &str) = ("unsupported", "no handler for this event type");

    /// A group of one event.
    pub fn new(
        endpoint: EndpointName,
        event_type: EventType,
        (kind, text): (&str, &str),
        digest: Option<Digest>,
        at: Timestamp,
    ) -> Self {
        let key = Self::key_of(endpoint.as_str(), event_type.as_str(), kind, text);
        let (kind, first_line, digests) = (kind.to_owned(), Self::first_line_of(text), digest.into_iter().collect());
        Self { key, endpoint, event_type, kind, first_line, count: 1, oldest: at, newest: at, digests }
    }

    /// The kind and text by which an event is grouped, if it belongs to a group.
    pub fn cause_of(event: &OutcomeWrite) -> Option<(&str, &str)> {
        Self::cause(event.outcome, event.error.as_ref())
    }

    /// Like [`Self::cause_of`], from the event's outcome and error.
    pub fn cause(outcome: Outcome, error: Option<&Failure>) -> Option<(&str, &str)> {
        match error {
            Some(error) => Self::OUTCOMES.contains(&outcome).then_some((&error.kind, &error.text)),
            None => (outcome == Outcome::Unsupported).then_some(Self::UNSUPPORTED),
        }
    }

    /// The key of the event's group, if it belongs to one.
    pub fn key_of_event(endpoint: &EndpointName, event: &OutcomeWrite) -> Option<String> {
        let (kind, text) = Self::cause_of(event)?;
        Some(Self::key_of(endpoint.as_str(), event.event_type.as_str(), kind, text))
    }

    /// Stores keep these keys. A change to them, or to an error's signature, needs a migration that adds all failed
    /// events to `sprag_failure_change`.
    pub fn key_of(endpoint: &str, event_type: &str, kind: &str, text: &str) -> String {
        let first_line = Self::first_line_of(text);
        let parts: String =
            [endpoint, event_type, kind, &first_line].iter().map(|part| format!("{}:{part}", part.len())).collect();
        Digest::of(parts.as_bytes()).to_string()[..16].to_owned()
    }

    /// The error's [signature](error_summary::signature), which is usually its first line, with `#` in place of each
    /// number and id. Those differ between failures that belong together.
    pub fn first_line_of(text: &str) -> String {
        let signature = error_summary::signature(text);
        let mut rest = signature.as_str();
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

/// The length from which a hex word without `0x` counts as an id. Ordinary words are shorter or have no digit.
const LONG_HEX: usize = 8;

/// The length of the UUID, address or long hex number that the text starts with.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_differs_from_failure_to_failure_is_left_out_of_the_line() {
        for (text, line) in [
            ("", ""),
            ("boom\nat 7", "boom"),
            ("panicked at src/lib.rs:9:5:\nno order 17", "panicked at src/lib.rs:#:#: no order #"),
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
