//! Deliveries in hand, and how they are settled.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use sprag_core::{
    ids::{EntityName, SequenceNumber},
    message::{Delivery, LockToken, Origin},
};
use sprag_transport::Settlement;
use tokio::time::Instant;

use crate::{
    config::{EntitySettings, Settle},
    fault::{Fault, condition},
    link::{Arrival, Link},
    management::Management,
};

/// Numbers for locks: the broker's are 16 bytes long. Never given twice in a process.
#[derive(Default)]
pub(crate) struct Locks(AtomicU64);

impl Locks {
    pub(crate) fn next(&self) -> LockToken {
        LockToken(self.0.fetch_add(1, Relaxed) + 1)
    }
}

/// A delivery that is not settled.
#[derive(Clone)]
pub(crate) struct Hand {
    pub(crate) arrival: Arrival,
    pub(crate) link: Arc<Link>,
    pub(crate) origin: Origin,
}

/// What is in hand, by our numbers.
#[derive(Default)]
pub(crate) struct Hands(Mutex<HashMap<LockToken, Hand>>);

impl Hands {
    /// Keeps what is needed to settle the message, and moves its content into the delivery.
    pub(crate) fn deliver(&self, lock: LockToken, mut hand: Hand, settings: &EntitySettings) -> Delivery {
        let received = &mut hand.arrival.received;
        let delivery = Delivery {
            sequence: received.sequence,
            origin: hand.origin,
            lock,
            // The header counts earlier ones.
            delivery_count: received.delivery_count.saturating_add(1),
            max_delivery_count: settings.max_delivery_count,
            enqueued_at: received.enqueued_at,
            // A parked copy carries its own number, which counts only with a valid signature.
            parked_as: None,
            id_assigned: received.id_assigned,
            message: Arc::new(std::mem::take(&mut received.message)),
        };
        self.0.lock().insert(lock, hand);
        delivery
    }

    /// The sequence number after the source's newest unsettled message, or zero.
    pub(crate) fn next_sequence(&self) -> SequenceNumber {
        let all = self.0.lock();
        let main = all.values().filter(|hand| hand.origin == Origin::Main);
        main.map(|hand| hand.arrival.received.next_sequence()).max().unwrap_or(SequenceNumber(0))
    }

    pub(crate) fn get(&self, lock: LockToken) -> Option<Hand> {
        self.0.lock().get(&lock).cloned()
    }

    pub(crate) fn take(&self, lock: LockToken) -> Option<Hand> {
        self.0.lock().remove(&lock)
    }

    pub(crate) fn take_all(&self) -> Vec<Arrival> {
        self.0.lock().drain().map(|(_, hand)| hand.arrival).collect()
    }

    pub(crate) fn holds(&self, origin: Origin) -> bool {
        self.0.lock().values().any(|hand| hand.origin == origin)
    }

    pub(crate) fn forget(&self, origin: Origin) {
        self.0.lock().retain(|_, hand| hand.origin != origin);
    }

    /// Forgets what has been in hand since before a moment: its locks have lapsed.
    pub(crate) fn forget_before(&self, moment: Instant) {
        self.0.lock().retain(|_, hand| hand.arrival.at >= moment);
    }

    /// A renewal was asked for at this moment.
    pub(crate) fn renewed(&self, lock: LockToken, at: Instant) {
        if let Some(hand) = self.0.lock().get_mut(&lock) {
            hand.arrival.at = at;
        }
    }
}

/// Settles a delivery of `entity` and waits for the broker's confirmation.
pub(crate) async fn settle(entity: &EntityName, hand: &Hand, settlement: Settlement) -> Result<(), Fault> {
    let result = dispose(entity, hand, settlement).await;
    hand.link.connection.client().changes.fetch_add(1, Relaxed);
    result
}

async fn dispose(entity: &EntityName, Hand { arrival, link, .. }: &Hand, settlement: Settlement) -> Result<(), Fault> {
    let client = link.connection.client();
    let is_release = settlement == Settlement::Release;
    if is_release || client.config.settle == Settle::Link {
        match link.settle(arrival.info.clone(), settlement.clone()).await {
            // The rejection ends the delivery on the link, but its lock is still valid.
            Err(fault) if fault.is(condition::SERVER_BUSY) => {
                let delay = client.throttle.record(0);
                if is_release {
                    return Err(fault);
                }
                tokio::time::sleep(delay).await;
            }
            // A session's lock ends with its link. A message's lock does not.
            Err(fault)
                if !is_release
                    && link.session().is_none()
                    && (link.end().is_some() || matches!(fault, Fault::Gone(_))) => {}
            result => return result,
        }
    }
    let management = match link.session() {
        Some(_) => Management::of_link(link, entity),
        None => Management::of_delivery(link, entity),
    };
    management.settle(link.session(), [arrival.lock], &settlement).await
}
