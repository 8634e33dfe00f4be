//! `sprag offsets`: the progress of sources on Kafka, and hand-overs of sources on Kafka and RabbitMQ.

use std::sync::Arc;

use sprag_api::{
    Actions, Caller, Error, Result,
    offsets::{HandOver, HandOverResult, OffsetChange, Offsets, Seek, SeekResult, SourceOffsets, UnfinishedWork},
    view::Listing,
};
use sprag_core::ids::EndpointName;
use sprag_endpoints::{AuditWriter, EndpointDirectory};
use sprag_kafka::Monitor;
use sprag_macros::async_trait;

use crate::{kafka::rollback::skip_superseded, rabbitmq::hand_over::QueueHandOver, unfinished::unfinished_work};

pub(crate) struct OffsetService {
    pub(crate) monitors: Vec<Arc<Monitor>>,
    pub(crate) queues: Vec<Arc<QueueHandOver>>,
    pub(crate) directory: EndpointDirectory,
    pub(crate) audit: AuditWriter,
    pub(crate) actions: Arc<dyn Actions + Send + Sync>,
}

impl OffsetService {
    fn queue_of(&self, endpoint: &EndpointName) -> Option<&Arc<QueueHandOver>> {
        self.queues.iter().find(|queue| queue.endpoint == *endpoint)
    }

    /// A queue has one position, its first unacknowledged message, so a seek can only end a hand-over.
    async fn resume_queue(&self, source: &QueueHandOver, request: Seek, caller: &Caller) -> Result<SeekResult> {
        let Seek { to, topic, partitions, unfinished, dry_run, reason } = request;
        let endpoint = &source.endpoint;
        if to != "committed" || topic.is_some() || partitions.is_some() || unfinished.is_some() {
            return Err(Error::Invalid(format!(
                "endpoint {endpoint:?} reads from RabbitMQ, which has no offsets; to resume after a hand-over, use \
                 `--to committed` without `--topic`, `--partitions` or `--unfinished`"
            )));
        }
        let mut audit_error = None;
        if !dry_run {
            source.resume_reading().await?;
            audit_error = self
                .audit
                .record_done(Some(endpoint), caller, "seek", source.queue.clone(), reason, 1)
                .await
                .audit_error;
        }
        Ok(SeekResult { topic: source.queue.clone(), partitions: Vec::new(), audit_error })
    }

    async fn hand_over_queue(
        &self,
        source: &QueueHandOver,
        request: HandOver,
        caller: &Caller,
    ) -> Result<HandOverResult> {
        let QueueHandOver { endpoint, queue, .. } = source;
        let mut audit_error = None;
        if source.stop_reading().await? {
            let done =
                self.audit.record_done(Some(endpoint), caller, "hand-over", queue.clone(), request.reason, 1).await;
            audit_error = done.audit_error;
        }
        let mut unfinished = Vec::new();
        // First, so that no message is stored after the count.
        if !source.wait_until_stopped().await? {
            let text = "a host may still be reading (wait; a frozen host's lease expires after `lock_duration`)";
            unfinished.push(UnfinishedWork { kind: "reading".to_owned(), text: text.to_owned() });
        }
        unfinished.extend(unfinished_work(self.directory.endpoint(endpoint)?).await?);
        Ok(HandOverResult { group: None, queue: Some(queue.clone()), unfinished, audit_error })
    }

    /// One for each of the endpoint's topics. Never empty.
    fn monitors_of(&self, endpoint: &EndpointName) -> Result<Vec<&Arc<Monitor>>> {
        let monitors = Vec::from_iter(self.monitors.iter().filter(|monitor| monitor.options().endpoint == *endpoint));
        if monitors.is_empty() {
            return Err(Error::NotFound(format!("no endpoint {endpoint:?} reads from Kafka or RabbitMQ")));
        }
        Ok(monitors)
    }

    fn monitor_of(&self, endpoint: &EndpointName, topic: Option<&str>) -> Result<&Arc<Monitor>> {
        let mut monitors = self.monitors_of(endpoint)?;
        let topics = monitors[0].options().topics.join(", ");
        monitors.retain(|monitor| topic.is_none_or(|topic| topic == monitor.options().topic));
        match monitors[..] {
            [monitor] => Ok(monitor),
            _ => Err(Error::Invalid(format!("`--topic` must name a topic of endpoint {endpoint:?}: {topics}"))),
        }
    }
}

#[async_trait]
impl Offsets for OffsetService {
    fn offsets(&self, endpoint: Option<&EndpointName>) -> Listing<SourceOffsets> {
        let reports = self.monitors.iter().map(|monitor| monitor.report());
        Listing::whole(reports.filter(|report| endpoint.is_none_or(|name| *name == report.endpoint)).collect())
    }

    async fn seek(&self, endpoint: &EndpointName, request: Seek, caller: &Caller) -> Result<SeekResult> {
        if let Some(source) = self.queue_of(endpoint) {
            return self.resume_queue(source, request, caller).await;
        }
        let monitor = self.monitor_of(endpoint, request.topic.as_deref())?;
        let partitions = monitor.seek(&request).await?;
        let topic = monitor.options().topic.clone();
        if request.dry_run {
            return Ok(SeekResult { topic, partitions, audit_error: None });
        }
        // With the old offsets, a mistaken seek can be undone.
        let target = format!("{topic} {}", Vec::from_iter(partitions.iter().map(describe)).join(", "));
        let count = partitions.len() as u64;
        let done = self.audit.record_done(Some(endpoint), caller, "seek", target, request.reason, count).await;
        skip_superseded(Arc::clone(monitor), Arc::clone(&self.actions), caller.clone()).await?;
        Ok(SeekResult { topic, partitions, audit_error: done.audit_error })
    }

    async fn hand_over(&self, endpoint: &EndpointName, request: HandOver, caller: &Caller) -> Result<HandOverResult> {
        if let Some(source) = self.queue_of(endpoint) {
            return self.hand_over_queue(source, request, caller).await;
        }
        let monitors = self.monitors_of(endpoint)?;
        let mut audit_error = None;
        for monitor in &monitors {
            if monitor.stop_reading().await? {
                let topic = monitor.options().topic.clone();
                let reason = request.reason.clone();
                let done = self.audit.record_done(Some(endpoint), caller, "hand-over", topic, reason, 1).await;
                audit_error = audit_error.or(done.audit_error);
            }
        }
        // First, so that the offsets are final if nothing is unfinished.
        let unfinished = unfinished_work(self.directory.endpoint(endpoint)?).await?;
        for monitor in &monitors {
            monitor.commit_final_offsets().await?;
        }
        Ok(HandOverResult { group: Some(monitors[0].options().group.clone()), queue: None, unfinished, audit_error })
    }
}

fn describe(OffsetChange { partition, from, to }: &OffsetChange) -> String {
    match from {
        Some(from) => format!("partition {partition} from {from} to {to}"),
        None => format!("partition {partition} to {to}"),
    }
}
