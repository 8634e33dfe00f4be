//! The traits of `sprag_kafka::client`. librdkafka's requests block, so they run on threads of their own.

mod advice;
mod context;
mod credentials;
mod ffi;
mod handle;
mod oauth;
mod permissions;
mod pkcs12;
mod producer;
mod stream;
mod throttle;
mod tls_file;
mod topic;

use std::sync::Arc;

use sprag_kafka::client::{Cluster, Producer, TopicClient};

use self::{producer::KafkaProducer, topic::KafkaTopic};
use crate::options::ClusterOptions;

pub(crate) struct KafkaCluster(Arc<ClusterOptions>);

impl KafkaCluster {
    pub(crate) fn new(options: ClusterOptions) -> Self {
        // Keeps OpenSSL from freeing its state at exit, while librdkafka's threads may still use it.
        openssl_sys::init();
        Self(Arc::new(options))
    }
}

impl Cluster for KafkaCluster {
    fn topic(&self, topic: &str, group: &str) -> Arc<dyn TopicClient> {
        Arc::new(KafkaTopic::new(Arc::clone(&self.0), topic, group))
    }

    fn producer(&self) -> Arc<dyn Producer> {
        Arc::new(KafkaProducer::new(Arc::clone(&self.0)))
    }
}
