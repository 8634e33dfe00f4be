//! Adds up findings, within limits that keep the stored report small.

use std::{cmp::Reverse, mem};

use sprag_api::releases::{ShadowDifference, ShadowReport, ShadowType};

const MAX_TYPES: usize = 50;
const MAX_GROUPS: usize = 200;
/// Keeps one event type from using up [`MAX_GROUPS`].
const MAX_GROUPS_PER_TYPE: usize = 40;
const MAX_EXAMPLES: usize = 3;
/// Stands for the event types beyond the limit.
const OTHER_TYPES: &str = "(other types)";
/// The area of the groups beyond the limits.
pub(crate) const OTHER: &str = "other";

/// Empties a report, and returns its findings if it had any.
pub(crate) fn take(report: &mut ShadowReport) -> Option<ShadowReport> {
    let dropped = mem::take(&mut report.dropped);
    let types = mem::take(&mut report.types);
    (dropped > 0 || !types.is_empty()).then(|| ShadowReport { dropped, types, ..report.clone() })
}

/// The report to store next. `None` if the stored one is of a newer trial.
pub(crate) fn updated(stored: Option<ShadowReport>, findings: &ShadowReport) -> Option<ShadowReport> {
    let trial = |report: &ShadowReport| (report.started_at, report.version);
    let mut report = match stored {
        Some(stored) if trial(&stored) > trial(findings) => return None,
        Some(mut stored) if trial(&stored) == trial(findings) => {
            add(&mut stored, findings.clone());
            stored
        }
        _ => findings.clone(),
    };
    report.types.sort_by(|a, b| a.event_type.cmp(&b.event_type));
    for counts in &mut report.types {
        counts.differences.sort_by_key(|group| Reverse(group.count));
    }
    Some(report)
}

pub(crate) fn add(report: &mut ShadowReport, findings: ShadowReport) {
    report.dropped += findings.dropped;
    for counts in findings.types {
        add_type(&mut report.types, counts);
    }
}

pub(crate) fn add_type(types: &mut Vec<ShadowType>, mut new: ShadowType) {
    let mut room = MAX_GROUPS.saturating_sub(types.iter().map(|counts| counts.differences.len()).sum());
    if types.len() >= MAX_TYPES && types.iter().all(|counts| counts.event_type != new.event_type) {
        new.event_type = OTHER_TYPES.into();
    }
    let index = types.iter().position(|counts| counts.event_type == new.event_type).unwrap_or_else(|| {
        let event_type = new.event_type.clone();
        types.push(ShadowType { event_type, compared: 0, different: 0, inconclusive: 0, differences: Vec::new() });
        types.len() - 1
    });
    let counts = &mut types[index];
    counts.compared += new.compared;
    counts.different += new.different;
    counts.inconclusive += new.inconclusive;

    let mut overflow = 0;
    for group in new.differences {
        let is_same = |old: &&mut ShadowDifference| {
            (&old.area, &old.subject, &old.field) == (&group.area, &group.subject, &group.field)
        };
        let has_room = room > 0 && counts.differences.len() < MAX_GROUPS_PER_TYPE;
        if group.area == OTHER {
            overflow += group.count;
        } else if let Some(old) = counts.differences.iter_mut().find(is_same) {
            old.count += group.count;
            for example in group.examples {
                // The attempts of a failing event would otherwise take all places.
                if old.examples.len() < MAX_EXAMPLES && old.examples.iter().all(|it| it.event_id != example.event_id) {
                    old.examples.push(example);
                }
            }
        } else if has_room || group.area == "result" {
            // Changed results matter most and have few subjects, so they are always listed.
            room = room.saturating_sub(1);
            counts.differences.push(group);
        } else {
            overflow += group.count;
        }
    }
    // A message may be in several of the groups. This is exact for one message, and an upper bound for more.
    let count = overflow.min(new.compared).min(new.different + new.inconclusive);
    if let Some(other) = counts.differences.iter_mut().find(|group| group.area == OTHER) {
        other.count += count;
    } else if count > 0 {
        let subject = "differences that the report has no room to list".to_owned();
        counts.differences.push(ShadowDifference { area: OTHER.into(), subject, field: None, count, examples: vec![] });
    }
}

#[cfg(test)]
mod tests {
    use sprag_api::releases::ShadowExample;

    use super::*;

    fn message(event_type: &str, id: &str, area: &str, fields: impl IntoIterator<Item = usize>) -> ShadowType {
        let example = ShadowExample {
            event_id: id.into(),
            endpoint: "orders".into(),
            session: None,
            state_key: None,
            live: None,
            candidate: None,
        };
        let differences = fields.into_iter().map(|field| ShadowDifference {
            area: area.into(),
            subject: String::new(),
            field: Some(field.to_string()),
            count: 1,
            examples: vec![example.clone()],
        });
        let differences = differences.collect();
        ShadowType { event_type: event_type.into(), compared: 1, different: 1, inconclusive: 0, differences }
    }

    fn report(messages: impl IntoIterator<Item = ShadowType>) -> ShadowReport {
        let mut types = Vec::new();
        for message in messages {
            add_type(&mut types, message);
        }
        let started_at = Default::default();
        ShadowReport { name: "orders".into(), version: 2, digest: String::new(), started_at, dropped: 0, types }
    }

    #[test]
    fn groups_of_two_hosts_are_added_and_sorted_by_frequency() {
        let first = report([message("Order", "a", "state", [0, 1]), message("Order", "a", "state", [1])]);
        let second = report(["b", "c", "d"].map(|id| message("Order", id, "state", [1])));
        let merged = updated(Some(first), &second).unwrap();
        let [ShadowType { compared: 5, different: 5, differences, .. }] = &merged.types[..] else {
            panic!("{merged:?}")
        };
        let counts: Vec<_> = differences.iter().map(|group| (group.field.as_deref().unwrap(), group.count)).collect();
        assert_eq!(counts, [("1", 5), ("0", 1)]);
        let examples: Vec<_> = differences[0].examples.iter().map(|example| example.event_id.as_str()).collect();
        assert_eq!(examples, ["a", "b", "c"]);
    }

    #[test]
    fn groups_beyond_the_limit_are_counted_once_per_message() {
        let messages = [("state", 0..100), ("state", 0..1), ("state", 100..200), ("result", 0..1)];
        let report = report(messages.map(|(area, fields)| message("Order", "a", area, fields)));
        let (listed, rest) = report.types[0].differences.split_at(MAX_GROUPS_PER_TYPE);
        assert_eq!(listed[0].count, 2);
        let rest: Vec<_> = rest.iter().map(|group| (group.area.as_str(), group.count)).collect();
        assert_eq!(rest, [(OTHER, 2), ("result", 1)]);
    }

    #[test]
    fn types_beyond_the_limit_are_counted_together() {
        let report = report((0..MAX_TYPES + 7).map(|number| message(&number.to_string(), "a", "state", 0..10)));
        let last = report.types.last().unwrap();
        assert_eq!((report.types.len(), last.event_type.as_str(), last.compared), (MAX_TYPES + 1, OTHER_TYPES, 7));
        let groups = report.types.iter().flat_map(|counts| &counts.differences);
        assert_eq!(groups.filter(|group| group.area != OTHER).count(), MAX_GROUPS);
    }
}
