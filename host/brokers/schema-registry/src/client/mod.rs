//! Fetches, compiles and caches schemas.

mod api;
mod avro;
mod avro_names;
mod error;
mod json_schema;
mod proto_files;
mod protobuf;

use std::{collections::BTreeMap, fmt, sync::Arc};

use sprag_kafka::registry::{ClientError, STACK_BYTES, Schema, SchemaError, SchemaId, SchemaRegistry};
use sprag_macros::async_trait;
use tokio::sync::{Mutex, oneshot};

use self::{api::Api, avro::AvroSchema, error::RequestError, json_schema::JsonSchema, protobuf::ProtobufSchema};
use crate::options::RegistryOptions;

/// Beyond this, the schema with the lowest id is evicted, and is fetched again if a record needs it.
const CACHE_SIZE: usize = 1_024;

/// An id with its subject.
type CacheKey = (SchemaId, String);

pub(crate) struct Client {
    options: Arc<RegistryOptions>,
    /// An id never changes its meaning, so entries do not expire.
    cache: Mutex<BTreeMap<CacheKey, Arc<dyn Schema>>>,
}

impl Client {
    pub(crate) fn new(options: RegistryOptions) -> Self {
        Self { options: Arc::new(options), cache: Mutex::default() }
    }

    /// Uses a thread of its own, because a host that stops would wait for one of Tokio's.
    async fn request<T: Send + 'static>(
        &self,
        work: impl FnOnce(Api) -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        let options = Arc::clone(&self.options);
        let (sender, receiver) = oneshot::channel();
        let thread = std::thread::Builder::new().name("schema-registry".to_owned()).stack_size(STACK_BYTES);
        thread.spawn(move || drop(sender.send(Api::new(&options).map(work)))).map_err(RequestError::Thread)?;
        receiver.await.map_err(RequestError::Aborted)?
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("url", &self.options.url).finish_non_exhaustive()
    }
}

#[async_trait]
impl SchemaRegistry for Client {
    async fn schema(&self, id: SchemaId, subject: &str) -> Result<Arc<dyn Schema>, SchemaError> {
        let key = (id, subject.to_owned());
        if let Some(schema) = self.cache.lock().await.get(&key) {
            return Ok(Arc::clone(schema));
        }
        let subject = subject.to_owned();
        let schema = self.request(move |api| load(&api, id, &subject)).await??;
        let mut cache = self.cache.lock().await;
        if cache.len() == CACHE_SIZE {
            cache.pop_first();
        }
        cache.insert(key, Arc::clone(&schema));
        Ok(schema)
    }

    async fn probe(&self) -> Result<(), ClientError> {
        Ok(self.request(|api| api.probe()).await??)
    }

    fn url(&self) -> &str {
        &self.options.url
    }

    fn dead_letters_unknown(&self) -> bool {
        self.options.dead_letter_unknown
    }
}

#[derive(Debug, thiserror::Error)]
#[error("cannot compile the schema: {0}")]
struct CompileError(#[source] ClientError);

fn invalid(cause: impl Into<ClientError>) -> SchemaError {
    SchemaError::Unusable(CompileError(cause.into()).into())
}

fn load(api: &Api, id: SchemaId, subject: &str) -> Result<Arc<dyn Schema>, SchemaError> {
    let root = api.schema(id, subject)?;
    Ok(match root.schema_type.as_deref().unwrap_or("AVRO") {
        "AVRO" => Arc::new(AvroSchema::compile(&root.schema, &api.references(&root)?).map_err(invalid)?),
        "PROTOBUF" => Arc::new(ProtobufSchema::compile(&root.schema, api.references(&root)?).map_err(invalid)?),
        "JSON" => Arc::new(JsonSchema::compile(&root.schema).map_err(invalid)?),
        other => return Err(invalid(format!("its type {other:?} is not AVRO, PROTOBUF or JSON"))),
    })
}
