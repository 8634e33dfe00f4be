//! Connects an endpoint's worker to its topics, for a rollback to another consumer that happens without a hand-over.

use std::{sync::Arc, time::Duration};

use futures_util::future::try_join_all;
use sprag_api::{Actions, Caller, Error as ApiError, EventAction};
use sprag_core::action::ActionKind;
use sprag_kafka::{Backlog, Error, Monitor};
use sprag_worker::config::EndpointConfig;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::{terminal, unfinished::unfinished_work};

/// The reason in the history of a record that is skipped.
const SUPERSEDED: &str = "another consumer of the Kafka group has processed this record";
/// Shorter than the time that the connectors have to stop.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a seek waits for its skips. The remaining ones follow in the background.
const SKIP_WAIT: Duration = Duration::from_secs(10);
const CONCURRENT_SKIPS: usize = 32;

type SharedActions = Arc<dyn Actions + Send + Sync>;

pub(super) struct KafkaEndpoint {
    pub(super) config: EndpointConfig,
    pub(super) monitors: Vec<Arc<Monitor>>,
}

impl KafkaEndpoint {
    pub(super) async fn attach(&self) -> Result<(), Error> {
        let EndpointConfig { name, source, transport, store, intake, .. } = &self.config;
        for monitor in &self.monitors {
            let backlog = Backlog { queue: source.clone(), transport: Arc::clone(transport), store: Arc::clone(store) };
            let name = name.clone();
            let topic = monitor.options().topic.clone();
            // The intake's filter owns the monitors.
            let intake = Arc::downgrade(intake);
            let hold = move |reason| {
                if let Some(intake) = intake.upgrade() {
                    intake.set_hold(&name, &topic, reason);
                }
            };
            monitor.attach(backlog, hold).await?;
        }
        let monitors = self.monitors.clone();
        intake.set_discard_filter(Box::new(move |message| {
            monitors.iter().any(|monitor| monitor.is_superseded(message)).then(|| SUPERSEDED.to_owned())
        }));
        Ok(())
    }

    /// Commits the final offsets after the worker has stopped, and warns unless another consumer can continue exactly.
    pub(super) async fn finish(&self) {
        if !self.monitors.iter().any(|monitor| monitor.is_taken_over()) {
            return;
        }
        let reason = match timeout(SHUTDOWN_TIMEOUT, self.commit_and_list_work()).await {
            Ok(Ok(kinds)) if kinds.is_empty() => return,
            Ok(Ok(kinds)) => format!("stopping with unfinished work ({})", kinds.join(", ")),
            Ok(Err(error)) => format!("cannot confirm the final offsets ({error})"),
            Err(_) => "cannot confirm the final offsets in time".to_owned(),
        };
        let endpoint = &self.config.name;
        warn!(
            %endpoint,
            "{reason}, so another consumer of the Kafka group may repeat records; for an exact rollback, first run \
             `sprag offsets hand-over {}` on a running host",
            terminal::quote(endpoint.as_str())
        );
    }

    async fn commit_and_list_work(&self) -> sprag_api::Result<Vec<String>> {
        let commits = Vec::from_iter(self.monitors.iter().map(|monitor| monitor.commit_at_shutdown()));
        try_join_all(commits).await?;
        Ok(unfinished_work(&self.config).await?.into_iter().map(|work| work.kind).collect())
    }
}

/// Unblocks the sessions whose failed records another consumer has processed. The worker discards the queued ones.
pub(crate) async fn skip_superseded(
    monitor: Arc<Monitor>,
    actions: SharedActions,
    caller: Caller,
) -> sprag_api::Result<()> {
    let task = tokio::spawn(async move {
        skip_all(&monitor, &actions, &caller).await.map_err(|error| {
            let text = format!(
                "the offsets are set, but the failed events that another consumer has processed are not all skipped: \
                 {error}; seek again with `--to stored`"
            );
            warn!(endpoint = %monitor.options().endpoint, "{text}");
            ApiError::Unavailable(text)
        })
    });
    let Ok(joined) = timeout(SKIP_WAIT, task).await else { return Ok(()) };
    joined.map_err(|error| ApiError::Unavailable(format!("the offsets are set, but skipping has failed: {error}")))?
}

async fn skip_all(monitor: &Monitor, actions: &SharedActions, caller: &Caller) -> sprag_api::Result<()> {
    for events in monitor.superseded_events().await?.chunks(CONCURRENT_SKIPS) {
        let mut skips = Vec::new();
        for event in events {
            let request = EventAction::new(ActionKind::Skip, event.as_str(), &monitor.options().endpoint);
            skips.push(skip(actions, EventAction { reason: Some(SUPERSEDED.to_owned()), ..request }, caller));
        }
        try_join_all(skips).await?;
    }
    Ok(())
}

async fn skip(actions: &SharedActions, request: EventAction, caller: &Caller) -> sprag_api::Result<()> {
    match actions.act(request, caller).await {
        // Its retry has been discarded meanwhile, or it has an open action.
        Err(ApiError::Conflict(reason)) => {
            info!("the seek does not skip an event: {reason}");
            Ok(())
        }
        result => result.map(drop),
    }
}
