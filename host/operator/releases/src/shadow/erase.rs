//! Removes erased sessions and state keys from shadow reports.
//!
//! A heading can hold a message's data too: a state key, a URL or the name of a JSON member. It stays only while an
//! example shows that another message has produced it.
//!
//! Any host may still have a sample in memory, so hosts apply recent erasures to every report that they write.

use sprag_api::{
    Result,
    releases::{ShadowDifference, ShadowExample, ShadowReport},
    shared::SharedState,
};
use sprag_endpoints::recent_erasures::RecentErasure;

use super::{
    comparison::state_key,
    merge::OTHER,
    stored::{REPORTS, RETENTION},
};

const ERASED_SUBJECT: &str = "(erased)";

/// Counts the examples of the erased sessions and keys and, if `erases`, removes them. Announce `erased` first.
pub async fn erase_examples(state: &SharedState, erased: &RecentErasure, erases: bool) -> Result<u64> {
    let mut count = 0;
    for (name, _) in state.list::<ShadowReport>(REPORTS, None).await? {
        let key = format!("{REPORTS}{name}");
        while let (Some(mut report), version) = state.get::<ShadowReport>(&key).await? {
            let found = remove(&mut report, erased);
            // Also written without a change: a host that has read the erasures too early must then read them again.
            if !erases || state.compare_and_set(&key, version, &report, Some(RETENTION)).await? {
                count += found;
                break;
            }
        }
    }
    Ok(count)
}

/// Call this after reading the version of the stored report that `report` will replace.
pub(crate) async fn remove_erased(state: &SharedState, report: &mut ShadowReport) -> Result<()> {
    for erased in RecentErasure::list(state).await? {
        remove(report, &erased);
    }
    Ok(())
}

fn remove(report: &mut ShadowReport, erased: &RecentErasure) -> u64 {
    let is_erased = |heading_key: Option<&str>, example: &ShadowExample| {
        let key = example.state_key.as_deref().or(heading_key);
        erased.has_session(example.session.as_ref()) || key.is_some_and(|key| erased.has_key(key))
    };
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use sprag_api::releases::ShadowType;
    use sprag_core::ids::{EndpointName, EventId};
    use sprag_store::memory::MemoryStore;

    use super::*;
    use crate::shadow::{flush, stored::read_report, upgrade::convert_examples};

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
    async fn stored_and_late_examples_of_erased_sessions_and_keys_are_removed() {
        let state = SharedState::new(Arc::new(MemoryStore::new()));
        let erased = RecentErasure::new(&["ada".into()].into(), &["cart/17/".into()], sprag_clock::now());
        let samples = [("ada", "mail/ada@example.org"), ("bob", "cart/17/items"), ("bob", "cart/18/items")];
        for is_late in [false, true] {
            for (session, key) in samples {
                flush(&findings_in(session, key), &state).await.unwrap();
            }
            if !is_late {
                assert_eq!(erase_examples(&state, &erased, false).await.unwrap(), 2);
                erased.announce(&state).await.unwrap();
                assert_eq!(erase_examples(&state, &erased, true).await.unwrap(), 2);
            }
            let report = read_report(&state, &"orders".into()).await.unwrap().unwrap();
            let text = serde_json::to_string(&report).unwrap();
            assert!(!text.contains("ada") && !text.contains("cart/17") && text.contains("cart/18"), "{text}");
        }
    }

    #[tokio::test]
    async fn a_converted_example_of_release_0_3_0_is_erased_with_its_session() {
        let state = SharedState::new(Arc::new(MemoryStore::new()));
        for event in ["stored", "other"] {
            flush(&findings(event), &state).await.unwrap();
        }
        let session_of =
            async |_: &EndpointName, event: &EventId| Ok((event.as_str() == "stored").then(|| "ada".into()));
        convert_examples(&state, session_of).await.unwrap();
        let erased = RecentErasure::new(&["ada".into()].into(), &[], sprag_clock::now());
        assert_eq!(erase_examples(&state, &erased, true).await.unwrap(), 1);

        let report = read_report(&state, &"orders".into()).await.unwrap().unwrap();
        let groups = &report.types[0].differences;
        let examples = Vec::from_iter(groups.iter().flat_map(|it| &it.examples).map(|it| it.event_id.as_str()));
        assert_eq!((groups.iter().map(|it| it.count).sum::<u64>(), examples), (2, vec!["other"]));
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
