//! Notices a consumer that is subscribed but receives nothing although its queue has messages.

use tokio::time::timeout;

use crate::{
    Error, Status,
    connection::Connection,
    subscription::{Received, Subscription},
    topology,
};

/// Like [`Subscription::next_batch`], and reports to `status` while it waits in vain. The usual cause is another
/// consumer that is the queue's single active one. Consumers that keep the queue empty are no problem.
pub(crate) async fn next_batch(
    subscription: &mut Subscription<'_>,
    connection: &Connection,
    queue: &str,
    status: &Status,
) -> Result<Vec<Received>, Error> {
    let mut waiting_samples = 0_u32;
    loop {
        if let Ok(batch) = timeout(status.stall_after / 4, subscription.next_batch()).await {
            return batch;
        }
        let counts = topology::inspect_queue(connection, queue).await?;
        waiting_samples = if counts.messages == 0 { 0 } else { waiting_samples.saturating_add(1) };
        match waiting_samples {
            0 => status.set_healthy(),
            1..4 => {}
            4.. => status.set_problem(format!(
                "queue {queue:?} has messages, but RabbitMQ delivers none to this host; look for another consumer \
                 with `rabbitmqctl list_consumers`"
            )),
        }
    }
}
