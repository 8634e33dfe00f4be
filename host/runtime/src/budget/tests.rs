use std::cell::Cell;

use sprag_clock::Stopwatch;
use sprag_core::run::End;

use super::*;

const MIB: usize = 1 << 20;
const REPEATABLE: RunKind<'static> = RunKind::Repeatable { seed: None };

thread_local! {
    static NOW: Cell<Instant> = Cell::new(sprag_clock::real::instant());
    static USED: Cell<u64> = const { Cell::new(0) };
}

/// 1 GiB, of which 768 MiB are free for all runs, and 128 MiB are the margin.
fn budget() -> &'static Budget {
    let measure = || Some(Memory { total: 1 << 30, available: (1 << 30) - USED.get(), private: 0 });
    Box::leak(Box::new(Budget::new(measure, || NOW.get())))
}

fn advance(milliseconds: u64) {
    NOW.set(NOW.get() + Duration::from_millis(milliseconds));
}

fn runs<const N: usize>(budget: &'static Budget) -> [RunMemory; N] {
    std::array::from_fn(|_| RunMemory::in_budget(budget, Stopwatch::start()))
}

#[track_caller]
fn granted(run: &RunMemory, mebibytes: usize) -> Charge {
    run.request(mebibytes * MIB).ok().expect("it is granted")
}

#[track_caller]
fn queued(run: &RunMemory, mebibytes: usize) -> run::QueuedRequest<'_> {
    run.request(mebibytes * MIB).err().expect("it has to wait")
}

#[tokio::test]
async fn one_run_of_each_endpoint_can_use_the_margin() {
    let budget = budget();
    let [first, second, third, other] = runs(budget);
    let _active = [&first, &second, &third].map(|run| run.begin(&"a".into(), REPEATABLE));
    let _other = other.begin(&"b".into(), REPEATABLE);
    let large = granted(&first, 768);
    let _margin = granted(&second, 30);
    let mut waiting = queued(&third, 30);
    let _others_margin = granted(&other, 30);
    let _more = granted(&second, 30);
    assert_eq!(budget.room(&"a".into()), 0);
    drop(large);
    assert!(waiting.check().is_some());
}

#[tokio::test]
async fn a_small_run_passes_the_margin_on_while_it_is_compacted() {
    let budget = budget();
    let [large, first, second] = runs(budget);
    let _active = [&large, &first, &second].map(|run| run.begin(&"a".into(), REPEATABLE));
    let _charges = [granted(&large, 768), granted(&first, 2)];
    let mut waiting = queued(&second, 2);
    let _loan = first.lend(MIB);
    assert!(waiting.check().is_some());
}

#[tokio::test]
async fn a_deadlock_evicts_the_youngest_run_whose_repeat_then_pays_in_advance() {
    let budget = budget();
    let [oldest, middle, youngest, repeat] = runs(budget);
    let _active = [&oldest, &middle].map(|run| run.begin(&"a".into(), REPEATABLE));
    let message = RunKind::Repeatable { seed: Some("m") };
    let active = youngest.begin(&"a".into(), message);
    [&oldest, &middle, &youngest].into_iter().for_each(RunMemory::note_effects);
    let charges = [&oldest, &middle].map(|run| granted(run, 300));
    let charge = granted(&youngest, 150);
    let mut requests = [&oldest, &middle, &youngest].map(|run| queued(run, 200));
    for _ in 0..2 {
        assert!(requests[0].check().is_none());
        advance(100);
    }
    assert_eq!([&oldest, &middle, &youngest].map(RunMemory::is_evicted), [false, false, true]);
    drop((active, charge));
    assert!(requests[0].check().is_some() && youngest.excuse(&End::Done));
    drop((requests, charges));

    let _repeat = repeat.begin(&"a".into(), message);
    repeat.prepay().await;
    let _rest = granted(&oldest, 396);
    granted(&repeat, 500);
}

#[tokio::test]
async fn waiting_runs_without_effects_make_room_for_an_older_one_to_finish() {
    let budget = budget();
    let [first, older, with_request, young] = runs(budget);
    let mut active = Vec::from([&first, &older, &young, &with_request].map(|run| run.begin(&"a".into(), REPEATABLE)));
    with_request.note_effects();
    let mut charges = Vec::from([&older, &young, &with_request].map(|run| granted(run, 200)));
    let _first = [granted(&first, 168), granted(&first, 100)];
    let mut requests = [&older, &young, &with_request].map(|run| queued(run, 1));
    advance(100);
    assert!(requests[0].check().is_none());
    assert_eq!([&older, &young, &with_request].map(RunMemory::is_evicted), [false, true, false]);
    drop((active.remove(2), charges.remove(1)));
    assert!(requests[0].check().is_some());
    granted(&older, 63);
}

#[tokio::test]
async fn a_run_with_locks_never_waits() {
    let budget = budget();
    let [other, writer] = runs(budget);
    let _active = [&other, &writer].map(|run| run.begin(&"a".into(), REPEATABLE));
    let _all = granted(&other, 800);
    writer.note_locks();
    let _margin = granted(&writer, 90);
    assert!(!writer.is_evicted());
    queued(&writer, 10);
    assert!(writer.is_evicted());
}

#[tokio::test]
async fn one_run_at_a_time_continues_although_other_processes_have_the_memory() {
    USED.set(1_000 << 20);
    let budget = budget();
    let [first, second, small] = runs(budget);
    let _active = [&first, &second].map(|run| run.begin(&"a".into(), REPEATABLE));
    let _small = small.begin(&"b".into(), REPEATABLE);
    let _charges = [granted(&small, 1), granted(&first, 1), granted(&first, 100)];
    queued(&second, 1);
}

#[tokio::test]
async fn a_long_wait_excuses_a_failure_and_ends_in_an_eviction_except_for_a_function() {
    let budget = budget();
    let [holder, step, function] = runs(budget);
    let _active = [&holder, &step].map(|run| run.begin(&"a".into(), REPEATABLE));
    let _function = function.begin(&"a".into(), RunKind::Uninterrupted);
    let _all = granted(&holder, 890);
    let mut requests = [&step, &function].map(|run| queued(run, 10));
    let failure = End::transient("timed out");
    for (wait, is_excused, is_evicted) in [(900, false, false), (100, true, false), (29_000, true, true)] {
        advance(wait);
        assert!(requests.iter_mut().all(|request| request.check().is_none()));
        assert_eq!((step.excuse(&failure), step.excuse(&End::Done)), (is_excused, is_evicted));
        assert!(!function.excuse(&failure));
    }
}

#[tokio::test]
async fn the_room_follows_the_size_of_runs_and_the_memory_without_a_charge() {
    USED.set(168 << 20);
    let budget = budget();
    let [run] = runs(budget);
    let active = run.begin(&"a".into(), REPEATABLE);
    let charge = granted(&run, 30);
    // The charge is untouched at first, which must not hide the host's own memory.
    for used in [168, 198] {
        USED.set(used << 20);
        advance(200);
        assert_eq!((budget.room(&"a".into()), budget.room(&"b".into())), (19, 1_140));
    }
    drop((active, charge));
    assert_eq!(budget.room(&"a".into()), 20);
}
