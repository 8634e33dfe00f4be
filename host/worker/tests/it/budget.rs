//! An endpoint's byte budget for large messages.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use sprag_core::{
    message::{Body, Message},
    run::{End, UnitOfWork},
};

use crate::{
    events::event,
    world::{Bench, Setup, World},
};

/// How many handlers were running when each of 24 messages started.
async fn concurrency(sessions: bool, size: usize) -> Vec<usize> {
    let (running, seen) = (Arc::new(AtomicUsize::new(0)), Arc::new(Mutex::new(Vec::new())));
    let record = Arc::clone(&seen);
    let handle = move |_, _| {
        let running = Arc::clone(&running);
        record.lock().push(running.fetch_add(1, SeqCst) + 1);
        async move {
            tokio::time::sleep(Duration::from_secs(1)).await;
            running.fetch_sub(1, SeqCst);
            (End::Done, UnitOfWork::default())
        }
    };
    let world = World::build(Bench::Memory, Setup { sessions, concurrency: 64, ..Setup::default() }, handle).await;
    let body = Body::Data(Bytes::from(vec![0; size]));
    let message = |n: usize| Message { body: body.clone(), ..event(&format!("s{n}"), &format!("e{n}")) };
    world.send((0..24).map(message).collect()).await;
    world.go().await;
    world.until_completed(24).await;
    world.end().await;
    std::mem::take(&mut *seen.lock())
}

#[tokio::test(start_paused = true)]
async fn a_backlog_of_large_messages_keeps_to_the_budget() {
    for sessions in [true, false] {
        let large = concurrency(sessions, 8 << 20).await;
        // The first eight are claimed before any size is known.
        assert_eq!(large[8..].iter().max(), Some(&4), "{large:?}");
        assert_eq!(concurrency(sessions, 100).await.iter().max(), Some(&24));
    }
}
