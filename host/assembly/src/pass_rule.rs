//! Derives from an endpoint's source which unprocessable messages its sessions pass.

use sprag_config::{Config, Endpoint, Topology};
use sprag_core::machine::PassRule;

use crate::reserved_ids::reaches;

/// A topic, a webhook's provider and a connector's broker also deliver the types of other subscribers.
pub fn pass_rule(config: &Config, endpoint: &Endpoint) -> PassRule {
    if endpoint.remote.as_ref().is_some_and(|remote| remote.topology == Topology::Nimbus) {
        return PassRule::Everything;
    }
    let is_fed_remotely = |endpoint: &&Endpoint| {
        endpoint.has_connector() || endpoint.remote.as_ref().is_some_and(|remote| remote.subscription.is_some())
    };
    let mut shared_sources = (config.endpoints.iter().filter(is_fed_remotely).map(|endpoint| &endpoint.source))
        .chain(config.topics.iter().map(|topic| &topic.name))
        .chain(config.ingresses.iter().map(|ingress| &ingress.entity));
    let mut webhook_destinations = config.ingresses.iter().filter_map(|it| config.destination(&it.entity).ok());
    let reads_webhooks_remotely =
        webhook_destinations.any(|it| config.remote_readers(&it).iter().any(|reader| reader.name == endpoint.name));
    if reads_webhooks_remotely || shared_sources.any(|start| reaches(config, start, &endpoint.source)) {
        PassRule::UnknownTypes
    } else {
        PassRule::Nothing
    }
}
