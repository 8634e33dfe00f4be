//! Settings that are valid, but can lose data, repeat messages or expose them.

use std::time::Duration;

use sprag_core::retry::RetryPolicy;

use crate::{
    config::Config,
    sections::ingress,
    settings::{endpoint::Endpoint, source::Topology, webhook::WebhookTo},
    units::show_duration,
};

impl Config {
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.source_warnings.clone();
        for endpoint in &self.endpoints {
            warnings.extend(volatile_store(endpoint));
            warnings.extend(self.short_retention(endpoint));
            warnings.extend(self.service_without_inbox(endpoint));
            warnings.extend(remote_backlog(endpoint, self.keep.history));
        }
        warnings.extend(self.servicebus.iter().filter_map(|(name, namespace)| namespace.warning(name)));
        warnings.extend(ingress::warnings(self));
        for hook in &self.webhooks {
            if let WebhookTo::Web { address, .. } = &hook.to
                && address.is_open()
            {
                warnings.push(format!(
                    "webhook {:?}: requests to {address} are signed but not encrypted; use https",
                    hook.name
                ));
            }
        }
        warnings
    }

    /// On NimBus's topology, an inbox would drop distinct events that have the same payload.
    fn service_without_inbox(&self, endpoint: &Endpoint) -> Option<String> {
        let service = self.services().find(|name| endpoint.handlers.is_empty() || endpoint.handlers.contains(name))?;
        let is_nimbus = endpoint.remote.as_ref().is_some_and(|remote| remote.topology == Topology::Nimbus);
        (endpoint.inbox.is_none() && !is_nimbus).then(|| {
            format!(
                "endpoint {:?} has no inbox, so a duplicate reaches the service {service}, and publishes its messages \
                 and sets its timers again even with `once`; set `inbox = true`",
                endpoint.name
            )
        })
    }

    fn short_retention(&self, endpoint: &Endpoint) -> Option<String> {
        let retention = endpoint.inbox.as_ref()?.retention;
        let source = self.source_settings(endpoint)?;
        let retries = endpoint.retry.as_ref().map_or(Duration::ZERO, retry_horizon);
        let redeliveries = source.lock_duration.saturating_mul(source.max_delivery_count);
        let longest = retries.max(redeliveries);
        if retention >= longest {
            return None;
        }
        Some(format!(
            "endpoint {:?}: inbox records expire after {} but a message can be redelivered after {longest} \
             (retries {}, lock × deliveries {}); set inbox.retention to at least {longest}",
            endpoint.name,
            show_duration(retention),
            show_duration(retries),
            show_duration(redeliveries),
            longest = show_duration(longest),
        ))
    }
}

fn volatile_store(endpoint: &Endpoint) -> Option<String> {
    let data = endpoint.volatile()?;
    let refused = if endpoint.allow_volatile { "" } else { "; `run` refuses that without `allow_volatile = true`" };
    Some(format!(
        "endpoint {:?} keeps {data} in memory, so the data is lost when the host stops{refused}",
        endpoint.name
    ))
}

/// The inbox's purge waits for a backlog in the host's engine, but not for one on Service Bus. There, the event's
/// history detects a duplicate for as long as it outlasts the inbox record.
fn remote_backlog(endpoint: &Endpoint, history: Duration) -> Option<String> {
    let retention = endpoint.inbox.as_ref()?.retention.max(history);
    if endpoint.service_bus_entity().is_none() || endpoint.has_inbox_key("retention") {
        return None;
    }
    Some(format!(
        "endpoint {:?}: a duplicate that waits on Service Bus for more than {} runs again; set inbox.retention to the \
         longest backlog or outage that you expect",
        endpoint.name,
        show_duration(retention)
    ))
}

/// The longest time from the first failure to the last retry.
fn retry_horizon(policy: &RetryPolicy) -> Duration {
    std::iter::once(&policy.schedule)
        .chain(policy.rules.iter().filter_map(|rule| rule.schedule.as_ref()))
        .map(|schedule| {
            schedule.max.unwrap_or(schedule.base).max(schedule.base).saturating_mul(schedule.attempts.saturating_sub(1))
        })
        .max()
        .unwrap_or_default()
}
