//! How much happened in each minute of the last hour: what a chart on the first page shows. Kept in memory; it begins again with the process.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;
use sprag_api::view::{Counted, EndpointMinutes, Minute, Overview};
use sprag_core::{ids::EndpointName, time::Timestamp};

use sprag_worker::signal::{Counters, CountersByEndpoint};

const MINUTE: i64 = 60_000;
const KEPT: usize = 60;

type ByEndpoint = BTreeMap<EndpointName, Counted>;
/// The start and the counts of each minute.
pub(crate) type Minutes = Vec<(Timestamp, ByEndpoint)>;

/// The counters of a process, and what they were at the beginning of each minute.
pub struct Rates {
    counters: Arc<CountersByEndpoint>,
    /// The beginning of a minute and the counters then; oldest first, and never empty.
    marks: Mutex<VecDeque<(Timestamp, ByEndpoint)>>,
}

impl Rates {
    pub fn new(counters: Arc<CountersByEndpoint>, now: Timestamp) -> Self {
        let first = (now, counted(&counters));
        Self { counters, marks: Mutex::new(VecDeque::from([first])) }
    }

    /// Marks the beginning of the minute that `now` is in, once. Call it a few times a minute.
    pub fn mark(&self, now: Timestamp) {
        let begins = Timestamp(now.0 - now.0.rem_euclid(MINUTE));
        let mut marks = self.marks.lock();
        if marks.back().is_some_and(|(last, _)| *last >= begins) {
            return;
        }
        marks.push_back((begins, counted(&self.counters)));
        while marks.len() > KEPT {
            marks.pop_front();
        }
    }

    pub(super) fn counters(&self, endpoint: &EndpointName) -> Arc<Counters> {
        self.counters.of(endpoint)
    }

    /// Of one endpoint alone, or of all.
    pub(super) fn overview(&self, only: Option<&EndpointName>, now: Timestamp) -> Overview {
        let (minutes, total) = self.minutes(now);
        summarize(minutes, total, only, now)
    }

    /// Adds the minutes of other hosts. The total covers the last hour, because hosts start at different times.
    pub(super) fn combined_overview(&self, remote: Minutes, only: Option<&EndpointName>, now: Timestamp) -> Overview {
        let last = now.0.div_euclid(MINUTE);
        let (mut merged, mut total) = (BTreeMap::<i64, ByEndpoint>::new(), ByEndpoint::new());
        for (at, counts) in self.minutes(now).0.into_iter().chain(remote) {
            // Another host's clock may be ahead.
            let minute = at.0.div_euclid(MINUTE).min(last);
            if last - minute < KEPT as i64 {
                accumulate(merged.entry(minute).or_default(), &counts);
                accumulate(&mut total, &counts);
            }
        }
        let first = merged.keys().next().copied().unwrap_or(last);
        let minutes = (first..=last).map(|n| (Timestamp(n * MINUTE), merged.remove(&n).unwrap_or_default()));
        summarize(minutes.collect(), total, only, now)
    }

    /// Omits idle endpoints and minutes.
    pub(super) fn busy_minutes(&self, now: Timestamp) -> Minutes {
        let (mut minutes, _) = self.minutes(now);
        minutes.retain_mut(|(_, by)| {
            by.retain(|_, counted| *counted != Counted::default());
            !by.is_empty()
        });
        minutes
    }

    /// Also returns the totals since the start.
    fn minutes(&self, now: Timestamp) -> (Minutes, ByEndpoint) {
        self.mark(now);
        let total = counted(&self.counters);
        let marks = self.marks.lock();
        let ends = marks.iter().skip(1).map(|(_, counted)| counted).chain([&total]);
        (marks.iter().zip(ends).map(|((at, from), to)| (*at, between(from, to))).collect(), total)
    }
}

fn summarize(
    mut minutes: Minutes,
    mut now_counted: ByEndpoint,
    only: Option<&EndpointName>,
    now: Timestamp,
) -> Overview {
    for by in minutes.iter_mut().map(|(_, by)| by).chain([&mut now_counted]) {
        by.retain(|endpoint, _| only.is_none_or(|only| endpoint == only));
    }
    let endpoints = now_counted.keys().map(|endpoint| {
        // An endpoint whose counters came later has nothing in the minutes before.
        let each =
            |count: fn(&Counted) -> u64| minutes.iter().map(|(_, by)| by.get(endpoint).map_or(0, count)).collect();
        EndpointMinutes {
            endpoint: endpoint.clone(),
            completed: each(|counted| counted.completed),
            failed: each(|counted| counted.failed),
            parked: each(|counted| counted.parked),
        }
    });
    Overview {
        since: minutes.first().map_or(now, |(at, _)| *at).into(),
        endpoints: endpoints.collect(),
        minutes: minutes.iter().map(|(at, by)| Minute { at: (*at).into(), counted: sum(by) }).collect(),
        total: sum(&now_counted),
    }
}

fn counted(counters: &CountersByEndpoint) -> ByEndpoint {
    let of = |counters: &Counters| {
        let load = |counter: &AtomicU64| counter.load(Ordering::SeqCst);
        Counted {
            received: load(&counters.received),
            completed: load(&counters.completed),
            failed: load(&counters.failed),
            parked: load(&counters.parked),
            duplicates: load(&counters.duplicates),
        }
    };
    counters.all().into_iter().map(|(endpoint, counters)| (endpoint, of(&counters))).collect()
}

fn sum(by: &ByEndpoint) -> Counted {
    by.values().fold(Counted::default(), |sum, counted| combine(sum, *counted, u64::saturating_add))
}

fn accumulate(totals: &mut ByEndpoint, counts: &ByEndpoint) {
    for (endpoint, counted) in counts {
        let total = totals.entry(endpoint.clone()).or_default();
        *total = combine(*total, *counted, u64::saturating_add);
    }
}

fn combine(left: Counted, right: Counted, operation: fn(u64, u64) -> u64) -> Counted {
    Counted {
        received: operation(left.received, right.received),
        completed: operation(left.completed, right.completed),
        failed: operation(left.failed, right.failed),
        parked: operation(left.parked, right.parked),
        duplicates: operation(left.duplicates, right.duplicates),
    }
}

/// What was counted from one mark to the next, at every endpoint that the later one knows.
fn between(from: &ByEndpoint, to: &ByEndpoint) -> ByEndpoint {
    let before = |endpoint: &EndpointName| from.get(endpoint).copied().unwrap_or_default();
    to.iter().map(|(name, to)| (name.clone(), combine(*to, before(name), u64::saturating_sub))).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use super::*;

    #[test]
    fn each_minute_has_what_happened_in_it() {
        let counters = Arc::new(CountersByEndpoint::default());
        let rates = Rates::new(Arc::clone(&counters), Timestamp(10_000));
        let add = |count: u64| counters.of(&"a".into()).completed.fetch_add(count, Ordering::Relaxed);
        add(3);
        rates.mark(Timestamp(61_000));
        rates.mark(Timestamp(62_000));
        add(4);
        rates.mark(Timestamp(125_000));
        add(1);
        let overview = rates.overview(None, Timestamp(130_000));
        let seen: Vec<_> = overview.minutes.iter().map(|minute| (minute.at.0.0, minute.counted.completed)).collect();
        assert_eq!(seen, [(10_000, 3), (60_000, 4), (120_000, 1)]);
        assert_eq!(overview.total.completed, 8);
    }

    #[test]
    fn each_endpoint_has_its_part() {
        let counters = Arc::new(CountersByEndpoint::default());
        let rates = Rates::new(Arc::clone(&counters), Timestamp(0));
        counters.of(&"a".into()).completed.fetch_add(2, Ordering::Relaxed);
        rates.mark(Timestamp(MINUTE));
        counters.of(&"a".into()).failed.fetch_add(1, Ordering::Relaxed);
        counters.of(&"b".into()).parked.fetch_add(5, Ordering::Relaxed);
        let overview = rates.overview(None, Timestamp(MINUTE + 1));
        let [a, b] = &overview.endpoints[..] else { panic!("two endpoints: {:?}", overview.endpoints) };
        assert_eq!((&a.completed[..], &a.failed[..], &a.parked[..]), (&[2, 0][..], &[0, 1][..], &[0, 0][..]));
        assert_eq!((b.endpoint.as_str(), &b.parked[..]), ("b", &[0, 5][..]));
        assert_eq!(overview.minutes[1].counted, Counted { failed: 1, parked: 5, ..Counted::default() });
    }

    #[test]
    fn an_endpoint_is_counted_alone() {
        let counters = Arc::new(CountersByEndpoint::default());
        let rates = Rates::new(Arc::clone(&counters), Timestamp(0));
        for (endpoint, count) in [("a", 3), ("b", 4)] {
            counters.of(&endpoint.into()).completed.fetch_add(count, Ordering::Relaxed);
        }
        for (only, completed, endpoints) in [(None, 7, 2), (Some("a"), 3, 1), (Some("c"), 0, 0)] {
            let overview = rates.overview(only.map(EndpointName::from).as_ref(), Timestamp(1));
            assert_eq!((overview.total.completed, overview.minutes[0].counted.completed), (completed, completed));
            assert_eq!(overview.endpoints.len(), endpoints, "{only:?}");
        }
    }

    #[test]
    fn other_hosts_are_added_by_minute_within_the_last_hour() {
        let (counters, now) = (Arc::new(CountersByEndpoint::default()), Timestamp(100 * MINUTE + 5));
        let rates = Rates::new(Arc::clone(&counters), now);
        counters.of(&"a".into()).completed.fetch_add(1, Ordering::Relaxed);
        let remote = [(40, 1_000), (98, 2), (98, 4), (101, 8)].map(|(minute, completed)| {
            (Timestamp(minute * MINUTE + 7), [("a".into(), Counted { completed, ..Counted::default() })].into())
        });
        let overview = rates.combined_overview(remote.into(), None, now);
        assert_eq!((overview.since.0, overview.total.completed), (Timestamp(98 * MINUTE), 15));
        assert_eq!(overview.endpoints[0].completed, [6, 0, 9]);
    }

    #[test]
    fn an_hour_is_kept() {
        let rates = Rates::new(Arc::default(), Timestamp(0));
        for minute in 1..=200 {
            rates.mark(Timestamp(minute * MINUTE));
        }
        let overview = rates.overview(None, Timestamp(200 * MINUTE));
        assert_eq!(overview.minutes.len(), KEPT);
        assert_eq!(overview.since.0, Timestamp(141 * MINUTE));
    }
}
