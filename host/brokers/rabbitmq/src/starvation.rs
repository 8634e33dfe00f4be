//! Notices a consumer that is subscribed but receives nothing although its queue has messages.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use sprag_connector::ConnectorStatus;
use tokio::time::sleep;
use tracing::debug;

use crate::{SourceOptions, connection::Connection, topology};

/// Samples in a row, within `stall_after`, that find waiting messages and no delivery.
const SAMPLES: u32 = 4;

/// Reports to `status` while nothing sets `has_received`. The usual cause is another consumer that is the queue's
/// single active one. Consumers that keep the queue empty are no problem.
///
/// The caller must keep taking deliveries meanwhile, because the replies arrive behind them.
pub(crate) async fn watch(
    connection: Arc<Connection>,
    options: Arc<SourceOptions>,
    status: ConnectorStatus,
    has_received: Arc<AtomicBool>,
) -> Infallible {
    let queue = &options.queue;
    let mut samples = 0_u32;
    loop {
        sleep(options.stall_after / SAMPLES).await;
        let is_waiting = !has_received.swap(false, Relaxed) && has_messages(&connection, queue).await;
        if is_waiting {
            samples = samples.saturating_add(1);
        } else if std::mem::take(&mut samples) >= SAMPLES {
            status.set_healthy();
        }
        if samples >= SAMPLES {
            status.set_problem(format!(
                "queue {queue:?} has messages, but RabbitMQ delivers none to this host; look for another consumer with \
                 `rabbitmqctl list_consumers`"
            ));
        }
    }
}

/// The consumer reports a lost connection or a deleted queue.
async fn has_messages(connection: &Connection, queue: &str) -> bool {
    let counts = topology::inspect_queue(connection, queue).await;
    counts.inspect_err(|error| debug!(queue, %error, "cannot count the queue")).is_ok_and(|it| it.messages > 0)
}
