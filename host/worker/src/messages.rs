//! Endpoints without sessions: messages side by side, none waits for another.

use std::sync::Arc;

use sprag_core::message::Delivery;
use tracing::{debug, error};

use crate::{
    delivery::{self, Live, Step},
    endpoint::Endpoint,
    intake::Pass,
};

/// Handles one message to its end.
pub(crate) async fn handle(endpoint: Arc<Endpoint>, delivery: Delivery, pass: Arc<Pass>) {
    let renewed = endpoint.renewals.delivery(&endpoint, &delivery);
    let (step, traced) = delivery::handle(&endpoint, None, &pass, &mut Live::default(), &delivery, false).await;
    match step {
        Step::Settled | Step::Postponed | Step::LockLost => {}
        Step::GiveBack { settlement, pause } => {
            // The lock is held for the back-off, since the entity would hand the message out again at once.
            endpoint.pause(pause).await;
            let settling = endpoint.config.transport.settle(&endpoint.config.source, delivery.lock, settlement);
            if let Err(error) = endpoint.gives_back(settling, traced).await {
                debug!(endpoint = %endpoint.config.name, %error, "a delivery could not be given back; it comes again when its lock lapses");
            }
        }
        Step::Drain => {
            error!(endpoint = %endpoint.config.name, "a message without a session asked for a drain; it comes again when its lock lapses")
        }
    }
    drop(renewed);
}
