//! Keeps a sender from reaching other brokers through its reply-to address.

use std::sync::Arc;

use sprag_core::{call, format::PublishFormat, ids::EntityName, limits::Violation, message::Message};
use sprag_runtime::{Destinations, ResolvedDestination};

use crate::config::EndpointConfig;

impl EndpointConfig {
    /// The destinations of a run. A forbidden reply-to address is also refused to `publish`, because handlers can reply
    /// that way.
    pub fn destinations_for(&self, request: &Message) -> Arc<dyn Destinations> {
        let all = Arc::clone(&self.destinations);
        let Some(scope) = &self.reply_scope else { return all };
        let Some(address) = request.reply_to.as_ref().filter(|_| !call::expects_reply(request)) else { return all };
        Arc::new(RequestDestinations { all, scope: Arc::clone(scope), address: Arc::clone(address) })
    }
}

struct RequestDestinations {
    all: Arc<dyn Destinations>,
    scope: Arc<dyn Destinations>,
    address: Arc<str>,
}

impl Destinations for RequestDestinations {
    fn check(&self, name: &EntityName) -> Result<(), String> {
        if [&*self.address, call::entity_path(&self.address)].contains(&name.as_str()) {
            self.scope.check(name)?;
        }
        self.all.check(name)
    }

    fn listed(&self) -> &[EntityName] {
        self.all.listed()
    }

    fn check_call(&self, name: &EntityName) -> Result<(), String> {
        self.all.check_call(name)
    }

    fn reply_queue(&self, queue: &str) -> Result<EntityName, String> {
        self.all.reply_queue(queue)
    }

    fn resolve(&self, name: &EntityName) -> Result<ResolvedDestination, String> {
        self.all.resolve(name)
    }

    fn publish_format(&self) -> PublishFormat {
        self.all.publish_format()
    }

    fn check_message(&self, name: &EntityName, message: &Message) -> Result<(), Violation> {
        self.all.check_message(name, message)
    }
}
