//! NimBus's subscription `DeferredProcessor`, which gets the requests to drain a session.

use std::{sync::Arc, time::Duration};

use sprag_core::{
    ids::EntityName,
    message::{Delivery, LockToken},
};
use sprag_macros::async_trait;
use sprag_transport::{DeferredProcessor, Error, Settlement};

use crate::{
    route::Route,
    sessions::{namespace::Namespace, plain::PlainReceiver},
};

struct Subscription {
    namespace: Arc<Namespace>,
    requests: Arc<PlainReceiver>,
}

pub(super) fn of(namespace: &Arc<Namespace>, source: &EntityName) -> Option<Box<dyn DeferredProcessor>> {
    let Route::Nimbus(endpoint) = namespace.route(source) else { return None };
    let settings = namespace.settings(&format!("{endpoint}/DeferredProcessor").into());
    Some(Box::new(Subscription {
        namespace: Arc::clone(namespace),
        requests: Arc::new(PlainReceiver::new(Arc::clone(namespace), settings)),
    }))
}

#[async_trait]
impl DeferredProcessor for Subscription {
    async fn receive(&self, wait: Duration) -> Result<Option<Delivery>, Error> {
        self.namespace.client.throttle.admit().await;
        Ok(self.requests.receive(1, wait).await?.pop())
    }

    async fn complete(&self, lock: LockToken) -> Result<(), Error> {
        self.requests.settle(lock, Settlement::Complete).await
    }

    async fn dead_letter(&self, lock: LockToken, reason: &str) -> Result<(), Error> {
        let settlement = Settlement::DeadLetter { reason: reason.to_owned(), description: String::new() };
        self.requests.settle(lock, settlement).await
    }
}
