//! Finds the endpoint that will answer a call.

use std::time::Duration;

use sprag_api::{Error, Result};
use sprag_core::{
    ids::{EndpointName, EntityName},
    message::Message,
};
use sprag_endpoints::EndpointDirectory;
use sprag_transport::Destination;
use sprag_worker::EndpointConfig;

/// Whether the caller may read the answers of an endpoint. Forwarding can take a call to one that it may not.
pub type EndpointFilter<'a> = dyn Fn(&EndpointName) -> bool + Sync + 'a;

pub(super) struct CallTarget<'a> {
    pub(super) endpoint: &'a EndpointConfig,
    /// How long the message may wait in the endpoint's source.
    pub(super) ttl: Option<Duration>,
}

/// The endpoint whose answer counts. Refuses a message that would never reach it.
pub(super) async fn select<'a>(
    directory: &'a EndpointDirectory,
    entity: &EntityName,
    endpoint: Option<&EndpointName>,
    is_allowed: &EndpointFilter<'_>,
    message: Option<&Message>,
) -> Result<CallTarget<'a>> {
    let named = endpoint.map(|name| directory.endpoint(name)).transpose()?;
    let support = directory.transport_of(entity).await?.call_support().ok_or_else(|| {
        Error::Invalid(format!(
            "{entity} is on a remote broker, and calls need the embedded or the PostgreSQL engine; set \
             `mode = \"connector\"` on the source, or send a message with a reply-to queue"
        ))
    })?;
    let candidates = named.map_or(directory.endpoints(), std::slice::from_ref);
    let readers = |destinations: &[Destination]| -> Vec<&'a EndpointConfig> {
        let queued = || destinations.iter().filter(|destination| destination.rejection.is_none());
        let reads = |endpoint: &&EndpointConfig| {
            endpoint.transport.call_support().is_some()
                && is_allowed(&endpoint.name)
                && queued().any(|it| is_source(it, endpoint))
        };
        candidates.iter().filter(reads).collect()
    };
    let names = |endpoints: &[&EndpointConfig]| {
        endpoints.iter().map(|endpoint| endpoint.name.as_str()).collect::<Vec<_>>().join(", ")
    };
    let destinations = support.destinations(entity, message).await?;
    let reached = readers(&destinations);
    match reached[..] {
        [endpoint] => {
            let ttl = destinations.iter().find(|it| is_source(it, endpoint)).and_then(|it| it.ttl);
            return Ok(CallTarget { endpoint, ttl });
        }
        [] => {}
        _ => {
            let text =
                format!("several endpoints receive from {entity}; set `endpoint` to one of: {}", names(&reached));
            return Err(Error::Invalid(text));
        }
    }
    let reachable = readers(&support.destinations(entity, None).await?);
    let rejection = destinations.iter().find_map(|it| Some((&it.entity, it.rejection.as_ref()?)));
    Err(Error::Invalid(match (named, rejection) {
        (Some(endpoint), _) if reachable.is_empty() => {
            format!("endpoint {} reads {}, which receives nothing from {entity}", endpoint.name, endpoint.source)
        }
        (None, _) if reachable.is_empty() => {
            format!(
                "no endpoint of this host receives from {entity}, or the token may use none, so a call would get no \
                 answer"
            )
        }
        (_, Some((entity, cause))) => format!("the message would be dead-lettered in {entity}: {cause}"),
        (_, None) => format!("the subscription filters do not route this message to {}", names(&reachable)),
    }))
}

fn is_source(destination: &Destination, endpoint: &EndpointConfig) -> bool {
    destination.entity.as_str().eq_ignore_ascii_case(endpoint.source.as_str())
}
