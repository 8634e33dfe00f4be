//! Finds the endpoint that reads a queue or subscription, on this host or on another host of its engine.

use std::{collections::BTreeSet, sync::Arc};

use sprag_api::shared::SharedState;
use sprag_config::Config;
use sprag_core::ids::{EndpointName, EntityName, SessionId};
use sprag_kafka::{KeyFormat, Monitor, numeric_key};
use sprag_macros::async_trait;
use sprag_operations::sources::{self, Sources};
use sprag_transport::Error;
use sprag_worker::readers::{KafkaKey, Reader, Readers};

pub(crate) struct HostReaders {
    own: Sources,
    /// `None` with the embedded engine.
    shared: Option<SharedState>,
    monitors: Vec<Arc<Monitor>>,
    /// The Kafka topics that handlers can publish to.
    topics: BTreeSet<EntityName>,
}

impl HostReaders {
    pub(crate) fn new(config: &Config, shared: Option<SharedState>, monitors: Vec<Arc<Monitor>>) -> Self {
        let on_engine = config.endpoints.iter().filter(|endpoint| endpoint.remote.is_none());
        let own = on_engine.map(|endpoint| (endpoint.name.clone(), endpoint.source.clone())).collect();
        let topics = config.kafka.values().flat_map(|cluster| &cluster.topics).cloned().collect();
        Self { own, shared, monitors, topics }
    }
}

#[async_trait]
impl Readers for HostReaders {
    async fn find(&self, entity: &EntityName, session: &SessionId) -> Result<Reader, Error> {
        let Some(endpoint) = sources::reader_of(&self.own, entity) else {
            let Some(shared) = &self.shared else { return Ok(Reader::Missing) };
            let may_be_read = sources::may_be_read(shared, entity).await.map_err(unavailable)?;
            return Ok(if may_be_read { Reader::Local } else { Reader::Missing });
        };
        for monitor in self.monitors.iter().filter(|monitor| monitor.options().endpoint == *endpoint) {
            if monitor.cell_format() != KeyFormat::Raw {
                return Ok(Reader::AnyCell { endpoint: endpoint.clone() });
            }
        }
        if let Some(monitor) = self.monitors.iter().find(|monitor| monitor.options().endpoint == *endpoint)
            && let Some(partition) = monitor.foreign_partition(session).await.map_err(unavailable)?
        {
            let topic = monitor.options().topic.clone();
            return Ok(Reader::OtherCell { endpoint: endpoint.clone(), topic, partition });
        }
        Ok(Reader::Local)
    }

    fn kafka_key(
        &self,
        entity: &EntityName,
        session: &SessionId,
        owner: Option<&EndpointName>,
    ) -> Result<Option<KafkaKey>, String> {
        let is_topic = self.topics.contains(entity);
        for reader in self.monitors.iter().filter(|it| is_topic && it.options().topic == entity.as_str()) {
            reader.check_number(session)?;
            // Only the cell that reads a row has its key.
            if owner.is_none() && reader.cell_format() == KeyFormat::Decoded {
                return Err(reader.explain_unknown_key());
            }
        }
        let source = self.monitors.iter().find(|it| owner == Some(&it.options().endpoint) && it.may_decode_sessions());
        Ok(source
            .map(|it| numeric_key(session.as_str(), it.session_format()).map_or(KafkaKey::Stored, KafkaKey::Number)))
    }
}

fn unavailable(error: impl std::error::Error) -> Error {
    Error::Unavailable(format!("cannot check the destination of a call: {error}"))
}
