//! Admits a run, and notes it in the flight recorder so that a crash counts against its message.

use std::time::Duration;

use sprag_core::machine;
use tokio::time::Instant;
use tracing::{debug, error, warn};

use crate::{
    context::{ClaimContext, Step},
    endpoint::Endpoint,
    facts::Facts,
    flight::Noted,
    registry::Registered,
    running::Left,
    suspects::RunPermit,
};

/// The right to run a message. A crash counts against the message for as long as this lasts.
pub(super) struct Admission<'a> {
    /// `None` for a service's job, which runs in another process.
    noted: Option<Noted>,
    _permit: RunPermit,
    _running: Registered<'a, (Left, Instant)>,
}

pub(super) async fn admit<'a>(context: ClaimContext<'a>, facts: &Facts) -> Result<Admission<'a>, Step> {
    let (endpoint, arrival) = (context.endpoint, facts.arrival());
    let name = &endpoint.config.name;
    let id = arrival.message_id.as_ref().map_or("", |id| id.as_str());
    debug!(endpoint = %name, event = %arrival.event_id, id, asked_at = facts.queried_at.0, "no result is stored; running the handler");
    let permit = tokio::select! {
        biased;
        () = endpoint.stop.wait(), if facts.crashes.count > 0 => return Err(Step::release(Duration::ZERO)),
        permit = endpoint.isolation.admit(facts.crashes) => permit,
        () = endpoint.stop.wait() => return Err(Step::release(Duration::ZERO)),
    };
    let key = (name.clone(), facts.provenance.key);
    let begin = || endpoint.recorder.begin(key, &arrival.event_id, arrival.message_id.as_ref());
    let noted = endpoint.config.service.is_none().then(begin).transpose().map_err(|error| {
        error!(%error, "the flight recorder cannot be written: the message waits");
        Step::release(machine::backoff_delay(&endpoint.rules, arrival.delivery_count))
    })?;
    context.pass.begins_run();
    Ok(Admission { noted, _permit: permit, _running: endpoint.running.add(name, endpoint.subject(arrival), arrival) })
}

/// Ends the admission, if there was one. A decided message also loses its count of crashes.
pub(super) fn discharge(endpoint: &Endpoint, mut admission: Option<Admission<'_>>, facts: &Facts, step: &Step) {
    let (recorder, is_decided) = (&endpoint.recorder, matches!(step, Step::Settled | Step::Postponed));
    if is_decided || matches!(step, Step::PutBack { counted: true, .. }) {
        endpoint.store_faults.forget(facts.provenance.key);
    }
    let written = match (admission.as_mut().and_then(|admission| admission.noted.take()), is_decided) {
        (Some(noted), true) => recorder.decided(noted),
        (Some(noted), false) => recorder.undecided(noted),
        (None, true) => recorder.forget(&endpoint.config.name, facts.provenance.key),
        (None, false) => Ok(()),
    };
    if let Err(error) = written {
        warn!(%error, "cannot write the flight recorder; a run may be counted as interrupted by a crash");
    }
}
