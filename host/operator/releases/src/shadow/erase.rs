//! Removes erased sessions and state keys from shadow reports.
//!
//! A heading can hold a message's data too: a state key, a URL or the name of a JSON member. It stays only while an
//! example shows that another message has produced it.
//!
//! Any host may still have a sample in memory, so hosts apply recent erasures to every report that they write.

use std::{collections::BTreeSet, time::Duration};

use sprag_api::{
    Result,
    releases::{ShadowDifference, ShadowExample, ShadowReport},
    shared::SharedState,
};
use sprag_core::ids::{EndpointName, EventId};
use sprag_endpoints::recent_erasures::{RecentErasure, hash};

use super::{
    comparison::state_key,
    merge::OTHER,
    stored::{REPORTS, RETENTION},
};

const ERASED_EVENTS: &str = "shadow-erased/";
/// Far longer than a sample waits for its comparison.
const ERASED_RETENTION: Duration = Duration::from_secs(3_600);
const ERASED_SUBJECT: &str = "(erased)";

/// Counts the examples of the erased sessions and keys and, if `erases`, removes them. Announce `erased` first.
pub async fn erase_examples(state: &SharedState, erased: &RecentErasure, erases: bool) -> Result<u64> {
    change_reports(state, erases, |report| remove_selected(report, erased)).await
}

/// The same by event, for examples of hosts up to release 0.3.0, which name no session.
pub async fn erase_event_examples(
    state: &SharedState,
    endpoint: &EndpointName,
    events: &[EventId],
    erases: bool,
) -> Result<u64> {
    let hashes = BTreeSet::from_iter(events.iter().map(|event| event_hash(endpoint, event)));
    if erases && let Some(first) = hashes.first() {
        state.set(&format!("{ERASED_EVENTS}{first}"), &hashes, ERASED_RETENTION).await?;
    }
    change_reports(state, erases, |report| remove_events(report, &hashes)).await
}

/// Call this after reading the version of the stored report that `report` will replace.
pub(crate) async fn remove_erased(state: &SharedState, report: &mut ShadowReport) -> Result<()> {
    for erased in RecentErasure::list(state).await? {
        remove_selected(report, &erased);
    }
    for (_, hashes) in state.list::<BTreeSet<String>>(ERASED_EVENTS, None).await? {
        remove_events(report, &hashes);
    }
    Ok(())
}

/// Adds up the results of `change`. The changed reports are stored only if `erases`.
async fn change_reports(state: &SharedState, erases: bool, change: impl Fn(&mut ShadowReport) -> u64) -> Result<u64> {
    let mut count = 0;
    for (name, _) in state.list::<ShadowReport>(REPORTS, None).await? {
        let key = format!("{REPORTS}{name}");
        while let (Some(mut report), version) = state.get::<ShadowReport>(&key).await? {
            let found = change(&mut report);
            // Also written without a change: a host that has read the erasures too early must then read them again.
            if !erases || state.compare_and_set(&key, version, &report, Some(RETENTION)).await? {
                count += found;
                break;
            }
        }
    }
    Ok(count)
}

fn remove_selected(report: &mut ShadowReport, erased: &RecentErasure) -> u64 {
    remove(report, |heading_key, example| {
        let key = example.state_key.as_deref().or(heading_key);
        erased.has_session(example.session.as_ref()) || key.is_some_and(|key| erased.has_key(key))
    })
}

fn remove_events(report: &mut ShadowReport, hashes: &BTreeSet<String>) -> u64 {
    remove(report, |_, it| it.session.is_none() && hashes.contains(&event_hash(&it.endpoint, &it.event_id)))
}

/// `is_erased` gets the state key in the example's heading, if there is one.
fn remove(report: &mut ShadowReport, is_erased: impl Fn(Option<&str>, &ShadowExample) -> bool) -> u64 {
    let mut count = 0;
    for group in report.types.iter_mut().flat_map(|counts| &mut counts.differences) {
        let ShadowDifference { area, subject, field, examples, .. } = group;
        count += examples.extract_if(.., |example| is_erased(state_key(area, subject), example)).count();
        // The subjects of these areas are Sprag's own words.
        if examples.is_empty() && area != "result" && area != OTHER {
            ERASED_SUBJECT.clone_into(subject);
            *field = None;
        }
    }
    count as u64
}

fn event_hash(endpoint: &EndpointName, event: &EventId) -> String {
    hash(&format!("{endpoint}\0{event}"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use sprag_api::releases::ShadowType;
    use sprag_store::memory::MemoryStore;

    use super::*;
    use crate::shadow::{flush, stored::read_report};

    fn findings(event: &str) -> Mutex<ShadowReport> {
        let examples = vec![ShadowExample {
            event_id: event.into(),
            endpoint: "orders".into(),
            session: None,
            state_key: None,
            live: None,
            candidate: None,
        }];
        let differences =
            vec![ShadowDifference { area: "state".into(), subject: String::new(), field: None, count: 1, examples }];
        let types =
            vec![ShadowType { event_type: "T".into(), compared: 1, different: 1, inconclusive: 0, differences }];
        let started_at = Default::default();
        Mutex::new(ShadowReport {
            name: "orders".into(),
            version: 2,
            digest: String::new(),
            started_at,
            dropped: 0,
            types,
        })
    }

    #[tokio::test]
    async fn stored_and_late_examples_of_erased_events_are_removed() {
        let state = SharedState::new(Arc::new(MemoryStore::new()));
        flush(&findings("stored"), &state).await.unwrap();
        let endpoint = "orders".into();
        let events = ["stored".into(), "late".into()];
        for erases in [false, true] {
            assert_eq!(erase_event_examples(&state, &endpoint, &events, erases).await.unwrap(), 1);
        }
        flush(&findings("late"), &state).await.unwrap();
        flush(&findings("other"), &state).await.unwrap();

        let report = read_report(&state, &"orders".into()).await.unwrap().unwrap();
        let groups = &report.types[0].differences;
        let examples = Vec::from_iter(groups.iter().flat_map(|it| &it.examples).map(|it| it.event_id.as_str()));
        assert_eq!((groups.iter().map(|it| it.count).sum::<u64>(), examples), (3, vec!["other"]));

        let erased = RecentErasure::new(&["ada".into()].into(), &["cart/17/".into()], sprag_clock::now());
        let samples = [("ada", "mail/ada@example.org"), ("bob", "cart/17/items"), ("bob", "cart/18/items")];
        for is_late in [false, true] {
            for (session, key) in samples {
                flush(&findings_in(session, key), &state).await.unwrap();
            }
            if !is_late {
                erased.announce(&state).await.unwrap();
                assert_eq!(erase_examples(&state, &erased, true).await.unwrap(), 2);
            }
            let report = read_report(&state, &"orders".into()).await.unwrap().unwrap();
            let text = serde_json::to_string(&report).unwrap();
            assert!(!text.contains("ada") && !text.contains("cart/17") && text.contains("cart/18"), "{text}");
        }
    }

    fn findings_in(session: &str, key: &str) -> Mutex<ShadowReport> {
        let mut report = findings(key).into_inner();
        let group = &mut report.types[0].differences[0];
        group.subject = key.replace(char::is_numeric, "*");
        group.examples[0].session = Some(session.into());
        group.examples[0].state_key = Some(key.into());
        Mutex::new(report)
    }
}
