//! The thread that sends to one entity.

use std::{sync::Arc, time::Duration};

use ::azservicebus::{ServiceBusMessage, ServiceBusSenderOptions};
use sprag_core::ids::EntityName;
use tokio::{sync::mpsc, time::timeout};

use super::client::{self, ClientFactory, Mailbox, Reply, call};
use crate::{address, fault::Fault};

/// An unused sender is closed after this time.
const IDLE: Duration = Duration::from_secs(300);

/// The broker stores all of the messages or none. After an error other than its refusal, it is unknown which.
pub(super) type Job = (Vec<ServiceBusMessage>, Reply<()>);

pub(super) fn start(factory: &Arc<ClientFactory>, entity: &EntityName) -> Mailbox<Job> {
    let ((mailbox, mut queue), factory, path) = (Mailbox::new(), Arc::clone(factory), address::path(entity));
    client::spawn("azservicebus-send", move || async move {
        let Err(fault) = serve(&factory, &path, &mut queue).await else { return };
        queue.close();
        while let Some((_, reply)) = queue.recv().await {
            drop(reply.send(Err(fault.clone())));
        }
    });
    mailbox
}

async fn serve(factory: &ClientFactory, path: &str, queue: &mut mpsc::Receiver<Job>) -> Result<(), Fault> {
    let mut client = factory.connect().await?;
    let mut sender = call(factory.timeout, client.create_sender(path, ServiceBusSenderOptions::default())).await?;
    while let Ok(Some((messages, reply))) = timeout(IDLE, queue.recv()).await {
        client::reply(reply, call(factory.timeout * 2, sender.send_messages(messages)).await)?;
    }
    Ok(())
}
