//! Removes the examples of erased events from shadow reports.
//!
//! Any host may still have a sample of such an event in memory. So the erased events are listed for a while, and
//! hosts leave them out of every report that they write.

use std::{collections::BTreeSet, time::Duration};

use sprag_api::{Result, releases::ShadowReport, shared::SharedState};
use sprag_core::ids::{Digest, EndpointName, EventId};

use super::RETENTION;

const REPORTS: &str = "shadow-report/";
const ERASED: &str = "shadow-erased/";
/// Far longer than a sample waits for its comparison.
const ERASED_RETENTION: Duration = Duration::from_secs(3_600);

/// Counts the examples of these events in all reports and, if `erases`, removes them.
pub(crate) async fn erase_examples(
    state: &SharedState,
    endpoint: &EndpointName,
    events: &[EventId],
    erases: bool,
) -> Result<u64> {
    let hashes = BTreeSet::from_iter(events.iter().map(|event| hash(endpoint, event)));
    if erases && let Some(first) = hashes.first() {
        state.set(&format!("{ERASED}{first}"), &hashes, ERASED_RETENTION).await?;
    }
    let mut count = 0;
    for (name, _) in state.list::<ShadowReport>(REPORTS, None).await? {
        let key = format!("{REPORTS}{name}");
        while let (Some(mut report), version) = state.get::<ShadowReport>(&key).await? {
            let found = remove(&mut report, &hashes);
            // Also written without a change: a host that has read the list too early must then read it again.
            if !erases || state.compare_and_set(&key, version, &report, Some(RETENTION)).await? {
                count += found;
                break;
            }
        }
    }
    Ok(count)
}

/// Call this after reading the version of the stored report that `report` will replace.
pub(super) async fn remove_erased(state: &SharedState, report: &mut ShadowReport) -> Result<()> {
    for (_, hashes) in state.list::<BTreeSet<String>>(ERASED, None).await? {
        remove(report, &hashes);
    }
    Ok(())
}

fn remove(report: &mut ShadowReport, hashes: &BTreeSet<String>) -> u64 {
    let mut count = 0;
    for group in report.types.iter_mut().flat_map(|counts| &mut counts.differences) {
        count += group.examples.extract_if(.., |it| hashes.contains(&hash(&it.endpoint, &it.event_id))).count();
    }
    count as u64
}

fn hash(endpoint: &EndpointName, event: &EventId) -> String {
    Digest::of(format!("{endpoint}\0{event}").as_bytes()).to_string()[..16].to_owned()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use sprag_api::releases::{ShadowDifference, ShadowExample, ShadowType};
    use sprag_store::memory::MemoryStore;

    use super::{super::flush, *};

    fn findings(event: &str) -> Mutex<ShadowReport> {
        let examples =
            vec![ShadowExample { event_id: event.into(), endpoint: "orders".into(), live: None, candidate: None }];
        let differences =
            vec![ShadowDifference { area: "state".into(), subject: String::new(), field: None, count: 1, examples }];
        let types =
            vec![ShadowType { event_type: "T".into(), compared: 1, different: 1, inconclusive: 0, differences }];
        let (name, digest, started_at) = ("orders".into(), String::new(), Default::default());
        Mutex::new(ShadowReport { name, version: 2, digest, started_at, dropped: 0, types })
    }

    #[tokio::test]
    async fn stored_and_late_examples_of_erased_events_are_removed() {
        let state = SharedState(Arc::new(MemoryStore::new()));
        flush(&findings("stored"), &state).await.unwrap();
        let (endpoint, events) = ("orders".into(), ["stored".into(), "late".into()]);
        for erases in [false, true] {
            assert_eq!(erase_examples(&state, &endpoint, &events, erases).await.unwrap(), 1);
        }
        flush(&findings("late"), &state).await.unwrap();
        flush(&findings("other"), &state).await.unwrap();

        let report = super::super::report(&state, &"orders".into()).await.unwrap().unwrap();
        let group = &report.types[0].differences[0];
        let examples = Vec::from_iter(group.examples.iter().map(|example| example.event_id.as_str()));
        assert_eq!((group.count, examples), (3, vec!["other"]));
    }
}
