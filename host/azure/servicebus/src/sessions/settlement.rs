//! Unsettled deliveries, and how they are settled.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::{Mutex, MutexGuard};
use sprag_core::message::{Delivery, LockToken, Origin};
use sprag_transport::Settlement;

use crate::{
    config::{EntitySettings, Settle},
    fault::{Fault, condition},
    links::{
        management::Management,
        receive::{Arrival, ReceiveLink},
    },
};

/// A token that is unique in the process. The broker's own tokens have 16 bytes and do not fit.
pub(crate) fn new_lock_token() -> LockToken {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    LockToken(NEXT.fetch_add(1, Relaxed))
}

/// The unsettled deliveries of one receiver, each with the link that it arrived on.
#[derive(Default)]
pub(super) struct Unsettled(Mutex<HashMap<LockToken, (Arrival, Arc<ReceiveLink>)>>);

impl Unsettled {
    /// Moves the message into a delivery, and keeps what is needed to settle it.
    pub(super) fn deliver(
        &self,
        mut arrival: Arrival,
        link: &Arc<ReceiveLink>,
        origin: Origin,
        settings: &EntitySettings,
    ) -> Delivery {
        let delivery = arrival.received.take_delivery(new_lock_token(), origin, settings.max_delivery_count);
        self.all().insert(delivery.lock, (arrival, Arc::clone(link)));
        delivery
    }

    pub(super) fn get(&self, lock: LockToken) -> Option<(Arrival, Arc<ReceiveLink>)> {
        self.all().get(&lock).cloned()
    }

    pub(super) fn all(&self) -> MutexGuard<'_, HashMap<LockToken, (Arrival, Arc<ReceiveLink>)>> {
        self.0.lock()
    }
}

/// Settles a delivery and waits for the broker's confirmation.
pub(crate) async fn settle(link: &ReceiveLink, arrival: Arrival, settlement: Settlement) -> Result<(), Fault> {
    let result = on_link_or_by_request(link, arrival, settlement).await;
    link.client.changes.fetch_add(1, Relaxed);
    result
}

async fn on_link_or_by_request(link: &ReceiveLink, arrival: Arrival, settlement: Settlement) -> Result<(), Fault> {
    let is_release = settlement == Settlement::Release;
    if is_release || link.client.config.settle == Settle::Link {
        match link.settle(arrival.info, settlement.clone()).await {
            // The rejection ends the delivery on the link, but its lock is still valid.
            Err(fault) if fault.is(condition::SERVER_BUSY) => {
                let delay = link.client.throttle.record(0);
                if is_release {
                    return Err(fault);
                }
                tokio::time::sleep(delay).await;
            }
            // A session's lock ends with its link. A message's lock does not.
            Err(fault)
                if !is_release
                    && link.session.is_none()
                    && (link.end().is_some() || matches!(fault, Fault::Gone(_))) => {}
            result => return result,
        }
    }
    Management::of_link(link).settle(arrival.lock, settlement).await
}
