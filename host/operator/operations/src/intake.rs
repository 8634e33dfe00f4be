//! Lists, pauses and resumes endpoints.

use std::{sync::Arc, time::Duration};

use sprag_api::{
    Caller, Endpoints, Pause, Reason, Result,
    mask::{HIDDEN, Masks},
    view,
};
use sprag_core::{circuit::State, ids::EndpointName, outcome::clip};
use sprag_endpoints::{AuditWriter, EndpointDirectory, MessageMasking};
use sprag_macros::async_trait;
use sprag_releases::HandlerCatalog;
use sprag_worker::{
    config::{EndpointConfig, InboxConfig},
    handlers::Handlers,
    intake::{Paused, Shown},
    limits::{LimitKind, Limits, Report},
};

use crate::{cluster::Cluster, health_checks::HealthChecks, reason::needs_reason, service_workers};

pub(crate) struct EndpointService {
    pub(crate) directory: EndpointDirectory,
    pub(crate) audit: AuditWriter,
    pub(crate) masking: MessageMasking,
    pub(crate) handlers: Arc<dyn Handlers>,
    pub(crate) catalog: Option<Arc<HandlerCatalog>>,
    pub(crate) cluster: Option<Arc<Cluster>>,
    /// These include the connectors' checks.
    pub(crate) other_checks: HealthChecks,
}

#[async_trait]
impl Endpoints for EndpointService {
    async fn endpoints(&self) -> Result<view::Listing<view::Endpoint>> {
        let mut items = Vec::with_capacity(self.directory.endpoints().len());
        for endpoint in self.directory.endpoints() {
            items.push(self.describe(endpoint).await);
        }
        Ok(view::Listing::whole(items))
    }

    async fn pause_endpoint(
        &self,
        name: &EndpointName,
        request: Pause,
        caller: &Caller,
    ) -> Result<view::EndpointTurned> {
        let reason = needs_reason("pausing an endpoint", Some(&request.reason))?;
        let endpoint = self.directory.endpoint(name)?;
        let paused = Paused { by: caller.name.clone(), reason: clip(reason), at: self.directory.now_at(endpoint) };
        endpoint.intake.pause(&*endpoint.store, name, paused).await?;
        self.finish_change(endpoint, caller, "endpoint-pause", Some(clip(reason))).await
    }

    async fn resume_endpoint(
        &self,
        name: &EndpointName,
        request: Reason,
        caller: &Caller,
    ) -> Result<view::EndpointTurned> {
        let endpoint = self.directory.endpoint(name)?;
        let why = format!("resumed by {}", caller.name);
        endpoint.intake.resume(&*endpoint.store, name, &why).await?;
        self.finish_change(endpoint, caller, "endpoint-resume", request.reason.as_deref().map(clip)).await
    }
}

impl EndpointService {
    /// Describes an endpoint, even if its source is unreachable.
    async fn describe(&self, endpoint: &EndpointConfig) -> view::Endpoint {
        let described = endpoint.transport.depth(&endpoint.source).await;
        let service = match &endpoint.service {
            Some(hub) => Some(service_workers::describe(hub).await),
            None => None,
        };
        let (mut state, mut reasons) = self.state(endpoint, service.as_ref());
        let source_problems = self.source_problems(&endpoint.name);
        if state == "running" && (described.is_err() || !source_problems.is_empty()) {
            state = "degraded";
        }
        reasons.extend(source_problems);
        let slots = endpoint.service.as_ref().map_or(usize::MAX, |hub| hub.room().borrow().slots);
        let depth = described.map_err(|error| reasons.push(format!("cannot count its messages: {error}"))).ok();
        let depth = depth.as_ref();
        reasons.extend(depth.and_then(|depth| depth.caveat.clone()));
        let info = depth.map(|depth| &depth.info);
        let requires_session = match info {
            Some(info) => Some(info.requires_session),
            None => endpoint.engine.settings().await.ok().map(|settings| settings.requires_session),
        };
        let mut limits = None;
        if let Some(limiter) = &endpoint.limiter {
            let report = limiter.report().await.unwrap_or_else(|error| {
                reasons.push(format!("cannot read what other hosts hold back: {error}"));
                limiter.local_report()
            });
            limits = Some(describe_limits(limiter.limits(), report, self.masking.masks()));
        }
        view::Endpoint {
            endpoint: endpoint.name.clone(),
            source: endpoint.source.clone(),
            state: state.to_owned(),
            paused_at: if let Shown::Paused(paused) = endpoint.intake.shown() { Some(paused.at.into()) } else { None },
            reasons,
            requires_session,
            concurrency: u32::try_from(endpoint.concurrency.min(slots)).unwrap_or(u32::MAX),
            handlers: self.catalog.as_ref().map(|catalog| catalog.handlers_of(&endpoint.name)).unwrap_or_default(),
            service,
            inbox: endpoint.inbox.as_ref().map(|inbox| mode(endpoint, inbox).to_owned()),
            active: info.map(|info| info.active),
            scheduled: info.map(|info| info.scheduled),
            parked: info.map(|info| info.parked),
            dead_letters: info.map(|info| info.dead_letters),
            oldest_parked_at: depth.and_then(|depth| depth.oldest_parked_at).map(Into::into),
            limits,
        }
    }

    /// Why the endpoint's connector cannot read Kafka, RabbitMQ or Service Bus.
    fn source_problems(&self, endpoint: &EndpointName) -> Vec<String> {
        let names = [format!("connector {endpoint}"), format!("offsets {endpoint}")];
        let failing = (self.other_checks)().into_iter().filter(|check| !check.ok && names.contains(&check.name));
        failing.filter_map(|check| check.reason).collect()
    }

    async fn finish_change(
        &self,
        endpoint: &EndpointConfig,
        caller: &Caller,
        verb: &str,
        reason: Option<String>,
    ) -> Result<view::EndpointTurned> {
        let name = &endpoint.name;
        if let Some(cluster) = &self.cluster {
            cluster.announce_intake_change(name);
        }
        let audit_error =
            self.audit.record_done(Some(name), caller, verb, name.to_string(), reason, 1).await.audit_error;
        Ok(view::EndpointTurned { endpoint: self.describe(endpoint).await, audit_error })
    }

    /// The name of an endpoint's state, and the reasons why it is not running.
    fn state(&self, endpoint: &EndpointConfig, service: Option<&view::Service>) -> (&'static str, Vec<String>) {
        let is_ready = self.handlers.is_ready(&endpoint.name);
        let unready = match &self.catalog {
            Some(catalog) if !is_ready => catalog.reasons_to_wait(&endpoint.name),
            _ => Vec::from_iter(service.and_then(|service| service.problem.clone())),
        };
        let is_ready = is_ready && !service.is_some_and(service_workers::is_unserved);
        match closed(endpoint) {
            None => (if is_ready { "running" } else { "waiting" }, unready),
            Some((state, reason)) => (state, std::iter::once(reason).chain(unready).collect()),
        }
    }
}

fn describe_limits(Limits { rate, per_key }: &Limits, report: Report, masks: &Masks) -> view::Limits {
    let key = per_key.as_ref().map(|it| it.from.to_string());
    let is_masked = key.as_ref().is_some_and(|selector| masks.may_hide(selector));
    let held = report.held.into_iter().map(|row| view::Held {
        key: row.key.map(|key| if is_masked { HIDDEN.to_owned() } else { key }),
        limit: match row.limit {
            LimitKind::Rate => view::LimitKind::Rate,
            LimitKind::KeyRate => view::LimitKind::KeyRate,
            LimitKind::KeyConcurrency => view::LimitKind::KeyConcurrency,
        },
        waiting: row.waiting,
        since: row.since.into(),
    });
    view::Limits {
        rate: rate.map(|rate| rate.to_string()),
        key,
        key_rate: per_key.as_ref().and_then(|it| it.rate).map(|rate| rate.to_string()),
        key_concurrency: per_key.as_ref().and_then(|it| it.concurrency),
        waiting: report.waiting,
        held: held.collect(),
    }
}

/// The mode of an endpoint's inbox, as the configuration names it.
fn mode(endpoint: &EndpointConfig, inbox: &InboxConfig) -> &'static str {
    match (inbox.lease, &endpoint.sql) {
        (Some(_), _) => "lease",
        (None, Some(_)) => "transaction",
        (None, None) => "record",
    }
}

/// The name of a closed intake's state, and the reason. `None` if the intake is open.
pub(super) fn closed(endpoint: &EndpointConfig) -> Option<(&'static str, String)> {
    Some(match endpoint.intake.shown() {
        // The workers can be connected to other hosts.
        Shown::Open | Shown::NoWorkers => return None,
        Shown::Paused(Paused { by, reason, at }) => ("paused", format!("paused by {by} at {at}: {reason}")),
        Shown::Disabled(reason) => ("paused", format!("{reason}; enable it there to resume")),
        Shown::Held(reason) => ("paused", reason),
        Shown::Unknown => ("stopped", "its pause state has not been read from the store".to_owned()),
        Shown::Circuit { state, reason, wait } => ("circuit-open", circuit(state, &reason, wait)),
    })
}

fn circuit(state: State, reason: &str, wait: Duration) -> String {
    let next = match (state, wait.is_zero()) {
        (State::Open, false) => format!("; next probe in {} s", wait.as_secs().max(1)),
        _ => String::new(),
    };
    format!("the circuit is {}: {reason}{next}", state.name())
}
