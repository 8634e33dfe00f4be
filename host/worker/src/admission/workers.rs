//! Lets a service's endpoint claim only as much as this host's workers can run.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use sprag_core::action::{Action, ActionKind};

use crate::endpoint::Endpoint;

/// How often an endpoint whose workers are full checks for an operator's skip.
const SKIP_POLL: Duration = Duration::from_secs(1);

/// Passes each change of the workers on to the endpoint's intake and slots.
pub(crate) async fn follow(endpoint: Arc<Endpoint>) {
    let config = &endpoint.config;
    let Some(mut changes) = config.service.as_ref().map(|hub| hub.room()) else { return };
    loop {
        let room = *changes.borrow_and_update();
        config.intake.set_lacks_workers(&config.name, room.workers == 0);
        set_slots(&endpoint, room.slots);
        tokio::select! {
            biased;
            changed = changes.changed() => changed.expect("the endpoint keeps the hub, which has the sender"),
            () = admit_skips(&endpoint), if room.workers > 0 && room.slots == 0 => {}
        }
    }
}

/// Hung jobs can fill all workers, and the skip that ends one needs a claim.
async fn admit_skips(endpoint: &Endpoint) {
    let config = &endpoint.config;
    let is_skip = |action: &Action| {
        action.endpoint == config.name && matches!(action.kind, ActionKind::Skip | ActionKind::SkipSession)
    };
    loop {
        match config.store.action_snapshot().await {
            Ok(snapshot) => set_slots(endpoint, snapshot.open.iter().any(is_skip).into()),
            Err(error) => endpoint.gate.log(&config.name, &error),
        }
        tokio::time::sleep(SKIP_POLL).await;
    }
}

fn set_slots(endpoint: &Endpoint, slots: usize) {
    if endpoint.capacity.load.worker_slots.swap(slots, Relaxed) != slots {
        endpoint.worker_change.notify_one();
    }
}
