//! Pausing and resuming an endpoint, and how its intake is shown.

use std::time::Duration;

use sprag_api::{Caller, Result, view};
use sprag_core::{circuit::State, ids::EndpointName, outcome::clip};

use super::{Host, listings, needs_reason};
use sprag_worker::{
    config::EndpointConfig,
    intake::{Paused, Shown},
};

pub(super) async fn pause(
    host: &Host,
    name: &EndpointName,
    reason: &str,
    caller: &Caller,
) -> Result<view::EndpointTurned> {
    let reason = needs_reason("pausing an endpoint", Some(reason))?;
    let endpoint = host.endpoint(name)?;
    let paused = Paused { by: caller.name.clone(), reason: clip(reason), at: host.now_at(endpoint) };
    endpoint.intake.pause(&*endpoint.store, name, paused).await?;
    turned(host, endpoint, caller, "endpoint-pause", Some(clip(reason))).await
}

pub(super) async fn resume(
    host: &Host,
    name: &EndpointName,
    reason: Option<&str>,
    caller: &Caller,
) -> Result<view::EndpointTurned> {
    let endpoint = host.endpoint(name)?;
    let why = format!("resumed by {}", caller.name);
    endpoint.intake.resume(&*endpoint.store, name, &why).await?;
    turned(host, endpoint, caller, "endpoint-resume", reason.map(clip)).await
}

async fn turned(
    host: &Host,
    endpoint: &EndpointConfig,
    caller: &Caller,
    verb: &str,
    reason: Option<String>,
) -> Result<view::EndpointTurned> {
    let name = &endpoint.name;
    if let Some(cluster) = &host.cluster {
        cluster.announce_intake_change(name);
    }
    let view::Done { audit_error, .. } = host.audited(Some(name), caller, verb, name.to_string(), reason, 1).await;
    Ok(view::EndpointTurned { endpoint: listings::endpoint(host, endpoint).await, audit_error })
}

/// The word for an endpoint's state, and why it is not running.
pub(super) fn state(host: &Host, endpoint: &EndpointConfig) -> (&'static str, Vec<String>) {
    let is_ready = host.config.handlers.is_ready(&endpoint.name);
    let unready = if is_ready { vec![] } else { host.config.listing.reasons(&endpoint.name) };
    match closed(endpoint) {
        None => (if is_ready { "running" } else { "paused" }, unready),
        Some((state, reason)) => (state, std::iter::once(reason).chain(unready).collect()),
    }
}

/// The word for the state of an intake that lets nothing in, and why it does not.
pub(super) fn closed(endpoint: &EndpointConfig) -> Option<(&'static str, String)> {
    Some(match endpoint.intake.shown() {
        Shown::Open => return None,
        Shown::Paused(Paused { by, reason, at }) => ("paused", format!("paused by {by} at {at}: {reason}")),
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
