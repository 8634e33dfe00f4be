//! Many messages and many sessions. The numbers in the names apply with `SPRAG_SOAK`.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use sprag_core::run::{End, UnitOfWork};
use tokio::{sync::Barrier, task::yield_now};

use crate::{
    bench::on_bench,
    world::{Bench, Setup, World, event, fails, retries, soak_size},
};

macro_rules! at_scale {
    ($($name:ident)*) => {
        on_bench! { embedded Embedded in core: $($name)* }
        on_bench! { postgres_engine PostgresEngine in core: $($name)* }
        on_bench! { memory Memory in stress: $($name)* }
        on_bench! { service_bus ServiceBus in stress: $($name)* }
    };
}

at_scale! {
    two_thousand_messages_four_at_a_time
    a_thousand_sessions_that_were_blocked_cost_nothing_afterwards
}
on_bench! { threaded threaded_embedded Embedded: two_thousand_messages_four_at_a_time }
on_bench! { threaded threaded_service_bus ServiceBus in stress: two_thousand_messages_four_at_a_time }

/// A26: the limit on what runs at once is kept and never closes for good.
async fn two_thousand_messages_four_at_a_time(bench: Bench) {
    let (running, most) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let (now, peak) = (Arc::clone(&running), Arc::clone(&most));
    let setup = Setup { concurrency: 4, ..Setup::default() };
    let (started, first_four) = (AtomicUsize::new(0), Arc::new(Barrier::new(4)));
    let world = World::start_with(bench, setup, move |_, _| {
        let (now, peak) = (Arc::clone(&now), Arc::clone(&peak));
        let together = (started.fetch_add(1, Ordering::SeqCst) < 4).then(|| Arc::clone(&first_four));
        async move {
            peak.fetch_max(now.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            if let Some(together) = together {
                together.wait().await;
            }
            yield_now().await;
            now.fetch_sub(1, Ordering::SeqCst);
            (End::Done, UnitOfWork::default())
        }
    })
    .await;
    let (sessions, rounds) = soak_size((20, 4), (100, 20));
    for number in 0..rounds {
        let messages = (0..sessions).map(|session| event(&format!("s{session}"), &format!("E{session}-{number}")));
        world.send(messages.collect()).await;
    }
    world.until_completed(sessions * rounds).await;
    assert_eq!(most.load(Ordering::SeqCst), 4, "runs at once");
    world.until_idle().await;
    assert_eq!(world.script.began().len(), sessions * rounds);
    world.end().await;
}

/// A44: a session that was blocked once leaves no state behind.
async fn a_thousand_sessions_that_were_blocked_cost_nothing_afterwards(bench: Bench) {
    // The transport in memory looks through all of its messages at each step, and unoptimised database calls are slow.
    let sessions = soak_size(40, if matches!(bench, Bench::Memory | Bench::PostgresEngine) { 200 } else { 1_000 });
    let setup = Setup { concurrency: 32, retry: retries(3), ..Setup::default() };
    let world = World::start(bench, setup, |input, number| {
        if number == 1 && input.event_id.as_str().ends_with("-0") { fails("once") } else { End::Done }
    })
    .await;
    let messages =
        |number: usize| (0..sessions).map(move |s| event(&format!("s{s}"), &format!("E{s}-{number}"))).collect();
    world.send(messages(0)).await;
    world.send(messages(1)).await;
    world.until_completed(2 * sessions).await;
    world.until_idle().await;
    assert!(world.count(|counters| &counters.failed) >= sessions as u64);
    let kept: Vec<_> = world.sessions().await.into_iter().filter(|session| session.state.is_some()).collect();
    assert!(kept.is_empty(), "{} sessions keep a state, such as {:?}", kept.len(), kept[0]);
    world.end().await;
}
