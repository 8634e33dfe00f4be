//! Lets a send or a call name an endpoint with a connector, in place of its queue `ENDPOINT.inbound`.

use std::{collections::BTreeMap, sync::Arc};

use sprag_api::Error;
use sprag_core::ids::EntityName;
use sprag_endpoints::EndpointDirectory;
use sprag_server::{access::Access, problem::Problem};
use sprag_transport::Transport;

#[derive(Clone)]
pub(super) struct Aliases {
    pub directory: EndpointDirectory,
    pub names: BTreeMap<EntityName, Result<EntityName, String>>,
}

impl Aliases {
    pub(super) async fn resolve_send(&self, access: &Access, name: EntityName) -> Result<EntityName, Problem> {
        self.resolve(access, name, self.directory.transports()).await
    }

    /// Only the engine takes calls, so a remote broker's entity of this name does not matter.
    pub(super) async fn resolve_call(&self, access: &Access, name: EntityName) -> Result<EntityName, Problem> {
        self.resolve(access, name, self.directory.transports().get(..1).unwrap_or_default()).await
    }

    /// An entity of one of the `transports` keeps its name. The caller must authorize the result.
    async fn resolve(
        &self,
        access: &Access,
        name: EntityName,
        transports: &[Arc<dyn Transport>],
    ) -> Result<EntityName, Problem> {
        let Some(queue) = self.names.get(&name) else { return Ok(name) };
        let is_allowed = |entity: &EntityName| access.authorize_entity(&self.directory, entity).is_ok();
        // A token for neither name must not learn that the endpoint exists.
        let is_visible = is_allowed(&name) || queue.as_ref().is_ok_and(is_allowed);
        if !is_visible || self.directory.reader_of(&name).is_some() {
            return Ok(name);
        }
        for transport in transports {
            match transport.settings(&name).await {
                Err(sprag_transport::Error::NoSuchEntity(_)) => {}
                // The request itself reports an outage.
                Ok(_) | Err(_) => return Ok(name),
            }
        }
        Ok(queue.clone().map_err(Error::NotFound)?)
    }
}
