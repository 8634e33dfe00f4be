//! Compares the counts of failure groups and blocked sessions with a recount of all events.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use sprag_core::{
    effect::{OutcomeGuard, OutcomeWrite},
    ids::{Digest, EndpointName},
    outcome::{Failure, Outcome},
};
use sprag_store::{
    EventPurge, Retention, Store,
    query::{EventFilter, EventRow, FailureGroup, FailureGroups, GroupPage, Page},
};

use super::{
    Subject,
    sample::{at, only, outcome},
    walk,
};

/// A seeded source of changes and queries. It uses few ids, sessions and times, so that they collide.
#[derive(Debug)]
pub struct Workload {
    seed: u64,
    draws: u64,
}

impl Workload {
    pub fn new(seed: u64) -> Self {
        Self { seed, draws: 0 }
    }

    pub fn below(&mut self, bound: u8) -> u8 {
        self.draws += 1;
        Digest::of(format!("{} {}", self.seed, self.draws).as_bytes()).0[0] % bound
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[usize::from(self.below(u8::MAX)) % choices.len()].clone()
    }

    fn event(&mut self) -> OutcomeWrite {
        let id = format!("e-{}", self.below(16));
        let any = self.pick(&Outcome::ALL);
        let failure = self.pick(&FailureGroup::OUTCOMES);
        let number = self.below(200);
        let errors = [
            None,
            Some(Failure::new("trap", format!("order {number} is unknown"))),
            Some(Failure::new("trap", format!("order {} is unknown\nat checkout", Digest::of(&[number])))),
            Some(Failure::new("timeout", format!("no response from é\0 in {number} ms"))),
        ];
        OutcomeWrite {
            session: self.pick(&[None, Some("a"), Some("b"), Some("c"), Some("d"), Some("e")]).map(Into::into),
            event_type: self.pick(&["", "placed", "placed", "paid"]).into(),
            guard: self.pick(&[OutcomeGuard::Newer, OutcomeGuard::IfAbsent, OutcomeGuard::Resubmitted]),
            error: self.pick(&errors),
            digest: self.pick(&[None, Some(b"1"), Some(b"2"), Some(b"3")]).map(|bytes| Digest::of(bytes)),
            at: at(self.below(8).into()),
            ..outcome(&id, self.pick(&[any, any, failure, Outcome::Failed]))
        }
    }

    /// Makes several writes, purges and erasures.
    pub async fn change(&mut self, store: &dyn Store) {
        for _ in 0..12 {
            let endpoint = EndpointName::from(self.pick(&["shop", "shop", "bank"]));
            let event = self.event();
            match self.below(14) {
                0 => store.erase_events(&endpoint, &[event.event_id]).await.expect("the event is erased"),
                1 => {
                    let outcome = self.pick(&FailureGroup::OUTCOMES);
                    let purge = EventPurge { endpoint, outcome, before: event.at, history: true };
                    store.purge_events(&purge, 3).await.expect("events are purged");
                }
                2 => {
                    let period = Duration::from_secs(2);
                    let keep = Retention { now: event.at, bodies: period, outcomes: period, audit: period };
                    store.purge_tracking(&keep, 10).await.expect("old events are purged");
                }
                _ => drop(store.write(&endpoint, only(event)).await.expect("the event is written")),
            }
        }
    }

    /// Compares the store's answers with the listing of all events, which does not use the counts.
    pub async fn verify(&mut self, store: &dyn Store) {
        let events = list(store, &EventFilter::default(), 1_000).await;
        let mut blocked = store.blocked_sessions().await.expect("sessions are counted");
        blocked.sort();
        assert_eq!(blocked, recount_blocked(&events), "{self:?}");

        let all = self.verify_groups(store, &events, &EventFilter::default()).await;
        let mut filter = EventFilter {
            endpoint: self.pick(&[None, None, Some("shop")]).map(Into::into),
            event_type: self.pick(&[None, None, Some("placed")]).map(Into::into),
            outcomes: Outcome::ALL.into_iter().filter(|_| self.below(3) > 0).collect(),
            ..EventFilter::default()
        };
        self.verify_groups(store, &events, &filter).await;
        for group in all.into_iter().take(2) {
            filter.group = Some(group.key);
            self.verify_groups(store, &events, &filter).await;
            let expected = Vec::from_iter(events.iter().filter(|row| filter.takes(row)).cloned());
            let page_size = u32::try_from(expected.len() / 4 + 1).expect("the group is small");
            assert_eq!(list(store, &filter, page_size).await, expected, "{self:?} {filter:?}");
            filter.since = self.pick(&[None, Some(at(2))]);
            filter.until = self.pick(&[None, Some(at(6))]);
        }
    }

    /// Returns the groups, largest first.
    async fn verify_groups(
        &mut self,
        store: &dyn Store,
        events: &[EventRow],
        filter: &EventFilter,
    ) -> Vec<FailureGroup> {
        let mut expected = recount_groups(events, filter);
        assert_eq!(store.failure_groups(filter).await.expect("groups are listed"), expected, "{self:?} {filter:?}");

        expected.sort_by_key(|group| (u64::MAX - group.count, group.key.clone()));
        let (before, rest) = expected.split_at(expected.len().min(self.below(4).into()));
        let page = GroupPage { after: before.last().map(|group| (group.count, group.key.clone())), limit: 2 };
        let largest = store.largest_groups(filter, &page).await.expect("groups are listed");
        assert_eq!(largest, rest[..rest.len().min(2)], "{self:?} {filter:?} {page:?}");
        expected
    }
}

async fn list(store: &dyn Store, filter: &EventFilter, page_size: u32) -> Vec<EventRow> {
    walk(page_size, |page| async move { store.events(filter, &page).await }).await
}

/// Compares only the unfiltered counts, and describes a difference instead of panicking.
pub async fn check_totals(store: &dyn Store) -> Result<(), String> {
    let all = EventFilter::default();
    let events = list(store, &all, 1_000).await;
    let mut blocked = store.blocked_sessions().await.expect("sessions are counted");
    blocked.sort();
    let stored = (blocked, store.failure_groups(&all).await.expect("groups are listed"));
    let recounted = (recount_blocked(&events), recount_groups(&events, &all));
    if stored == recounted { Ok(()) } else { Err(format!("the counts are {stored:?} instead of {recounted:?}")) }
}

fn recount_groups(events: &[EventRow], filter: &EventFilter) -> Vec<FailureGroup> {
    let mut groups = FailureGroups::default();
    for row in events.iter().filter(|row| filter.takes(row)) {
        groups.add_event(&row.endpoint, &row.outcome);
    }
    groups.into_sorted()
}

fn recount_blocked(events: &[EventRow]) -> Vec<(EndpointName, u64)> {
    let mut blocked = BTreeMap::<_, BTreeSet<_>>::new();
    for row in events {
        if let (Outcome::Failed | Outcome::Handoff, Some(session)) = (row.outcome.outcome, &row.outcome.session) {
            blocked.entry(row.endpoint.clone()).or_default().insert(session);
        }
    }
    blocked.into_iter().map(|(endpoint, sessions)| (endpoint, sessions.len() as u64)).collect()
}

pub async fn counts_equal_a_recount(store: &Subject) {
    let mut workload = Workload::new(0);
    for _ in 0..3 {
        workload.change(&**store).await;
    }
    workload.verify(&**store).await;
}

/// The queries whose cost must not grow with the number of failures. Each failure has a session of its own at the
/// endpoint `shop`. The older half of them form one group, and the others a group each.
pub async fn read_overview(store: &dyn Store, failures: u64) {
    assert_eq!(store.blocked_sessions().await.expect("sessions are counted"), [("shop".into(), failures)]);
    for outcomes in [Vec::new(), vec![Outcome::Failed, Outcome::Unsupported]] {
        let mut filter = EventFilter { outcomes, ..EventFilter::default() };
        let groups = store.largest_groups(&filter, &GroupPage { after: None, limit: 3 }).await.expect("the groups");
        assert_eq!(Vec::from_iter(groups.iter().map(|group| group.count)), [failures / 2, 1, 1]);
        filter.group = Some(groups[0].key.clone());
        let events = store.events(&filter, &Page { after: None, limit: 5 }).await.expect("the group's events");
        assert_eq!(events.items.len(), 5);
    }
}
