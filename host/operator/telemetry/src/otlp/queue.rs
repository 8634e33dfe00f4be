//! Spans that wait to be sent. The SDK's batches and its thread; what it does not say, how many it had no room for, is counted here.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use opentelemetry_proto::{
    tonic::collector::trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse},
    transform::{common::tonic::ResourceAttributesWithSchema, trace::tonic::group_spans_by_resource_and_scope},
};
use opentelemetry_sdk::{
    Resource,
    error::{OTelSdkError, OTelSdkResult},
    trace::{BatchConfigBuilder, BatchSpanProcessor, SpanData, SpanExporter, SpanProcessor as _},
};
use prost::Message as _;

use super::{client::Client, settings::Target};
use crate::exports::Exports;

/// Spans that may wait. Some 10 MB at most.
const MOST: usize = 8_192;
/// Before a batch that was not taken is sent again; then it is dropped.
const PAUSES: [Duration; 3] = [Duration::from_millis(250), Duration::from_secs(1), Duration::from_secs(4)];

pub(super) struct Queue {
    processor: BatchSpanProcessor,
    waiting: Arc<AtomicUsize>,
    exports: Arc<Exports>,
}

impl Queue {
    pub(super) fn start(client: Arc<Client>, target: Target, resource: &Resource, exports: Arc<Exports>) -> Self {
        let waiting = Arc::new(AtomicUsize::new(0));
        let sender = Sender {
            client,
            target,
            resource: resource.into(),
            waiting: Arc::clone(&waiting),
            exports: Arc::clone(&exports),
        };
        // The standard OTEL_BSP_ variables say how often and how many at a time.
        let config = BatchConfigBuilder::default().with_max_queue_size(MOST).build();
        Self { processor: BatchSpanProcessor::new(sender, config), waiting, exports }
    }

    pub(super) fn put(&self, span: SpanData) {
        // Never more than its channel takes, so it drops none by itself.
        if self.waiting.fetch_add(1, Relaxed) >= MOST {
            self.waiting.fetch_sub(1, Relaxed);
            self.exports.spans_dropped.fetch_add(1, Relaxed);
            return;
        }
        self.processor.on_end(span);
    }

    /// Sends what waits. False when that was not over in time.
    pub(super) fn end(&self, within: Duration) -> bool {
        self.processor.shutdown_with_timeout(within).is_ok()
    }
}

/// What the queue's thread does with a batch.
struct Sender {
    client: Arc<Client>,
    target: Target,
    resource: ResourceAttributesWithSchema,
    waiting: Arc<AtomicUsize>,
    exports: Arc<Exports>,
}

impl fmt::Debug for Sender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sender").field("exports", &self.exports).finish_non_exhaustive()
    }
}

impl Sender {
    fn send(&self, batch: Vec<SpanData>) -> Result<(), String> {
        let count = batch.len() as u64;
        let resource_spans = group_spans_by_resource_and_scope(batch, &self.resource);
        let body = ExportTraceServiceRequest { resource_spans }.encode_to_vec();
        let answer = self.client.post_surely(&self.target, &body, &PAUSES);
        let refused = match answer {
            // What is no answer of OTLP says nothing against it.
            Ok(answer) => ExportTraceServiceResponse::decode(&*answer).ok().and_then(|it| it.partial_success),
            Err(failed) => {
                self.exports.spans_dropped.fetch_add(count, Relaxed);
                self.exports.failed("spans", &self.target, &failed.text);
                return Err(failed.text);
            }
        };
        let refused = refused.filter(|it| it.rejected_spans > 0);
        let rejected = refused.as_ref().map_or(0, |it| u64::try_from(it.rejected_spans).unwrap_or(0).min(count));
        self.exports.spans_sent.fetch_add(count - rejected, Relaxed);
        self.exports.spans_dropped.fetch_add(rejected, Relaxed);
        match refused {
            Some(refused) => {
                let text = format!("it refused {rejected} of {count}: {}", refused.error_message);
                self.exports.failed("spans", &self.target, &text);
            }
            None => self.exports.worked(&self.target),
        }
        Ok(())
    }
}

impl SpanExporter for Sender {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let count = batch.len();
        let sent = self.send(batch);
        self.waiting.fetch_sub(count, Relaxed);
        sent.map_err(OTelSdkError::InternalFailure)
    }
}
