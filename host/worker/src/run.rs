//! One run of a handler, from its admission to its unit of work.

use std::{sync::Arc, time::Duration};

use sprag_clock::random;
use sprag_core::{
    call::Reply,
    effect::StoreWrite,
    identity,
    machine::{self, Ended},
    run::{End, UnitOfWork},
    time::Timestamp,
};
use sprag_engine::CommitError;
use sprag_runtime::{RunInput, RunOutput, RunSql};
use tracing::{debug, error, warn};

use crate::{
    batch::{self, Batch},
    context::{ClaimContext, Step},
    endpoint::{Endpoint, Shown},
    facts::Facts,
    flight::{self, Noted},
    handlers::Handler,
    observer::DeliveryObserver,
    outgoing,
    signal::Counters,
    sql::Transaction,
    store_faults,
    suspects::RunPermit,
    timers,
};

/// The right to run a message. A crash counts against the message for as long as this lasts.
pub(crate) struct Admission<'a> {
    noted: Noted,
    _permit: RunPermit<'a>,
    _in_flight: Shown,
}

pub(crate) async fn admit<'a>(
    context: ClaimContext<'a>,
    facts: &Facts,
    observer: &DeliveryObserver<'_>,
) -> Result<Admission<'a>, Step> {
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
    if facts.crashes.is_last_try {
        let claims_event = machine::claims_event(arrival, &facts.identified.answer);
        let note = StoreWrite { claims_event, ..machine::isolation_note(arrival, endpoint.now()) };
        if let Err(error) = endpoint.config.store.write(name, note).await {
            let error = CommitError::Unavailable(error.to_string());
            return Err(Box::pin(observer.not_committed(arrival, facts.provenance, &error)).await);
        }
    }
    let run = flight::Run {
        endpoint: name,
        sequence: facts.provenance.key,
        event_id: &arrival.event_id,
        message_id: arrival.message_id.as_ref(),
    };
    let noted = endpoint.recorder.begin(run).map_err(|error| {
        error!(%error, "the flight recorder cannot be written: the message waits");
        Step::release(machine::backoff_delay(&endpoint.rules, arrival.delivery_count))
    })?;
    context.pass.begins_run();
    Ok(Admission { noted, _permit: permit, _in_flight: endpoint.in_flight.enter(endpoint, arrival) })
}

/// Ends the admission, if there was one. A decided message also loses its count of crashes.
pub(crate) fn discharge(endpoint: &Endpoint, admission: Option<Admission<'_>>, facts: &Facts, step: &Step) {
    let (recorder, is_decided) = (&endpoint.recorder, matches!(step, Step::Settled | Step::Postponed));
    if is_decided || matches!(step, Step::PutBack { counted: true, .. }) {
        endpoint.store_faults.forget(facts.provenance.key);
    }
    let written = match (admission, is_decided) {
        (Some(admission), true) => recorder.decided(admission.noted),
        (Some(admission), false) => recorder.undecided(admission.noted),
        (None, true) => recorder.forget(&endpoint.config.name, facts.provenance.key),
        (None, false) => Ok(()),
    };
    if let Err(error) = written {
        warn!(%error, "cannot write the flight recorder; a run may be counted as interrupted by a crash");
    }
}

/// A finished run. Dropping it rolls back SQL that no commit has ended.
pub(crate) struct Run {
    pub(crate) output: RunOutput,
    /// The reply to `$caller`, which is not among the outgoing messages.
    pub(crate) reply: Option<Reply>,
    started_at: Timestamp,
    transaction: Option<Arc<Transaction>>,
}

impl Drop for Run {
    fn drop(&mut self) {
        // A pooled instance keeps its own reference to the transaction.
        self.transaction.iter().for_each(|transaction| transaction.end());
    }
}

impl Run {
    /// `None`: the run could not finish ahead of the batch's commit, and had no effect.
    pub(crate) async fn execute(
        endpoint: &Endpoint,
        (handler, attempt): (&Arc<dyn Handler>, u32),
        facts: &Facts,
        batch: Option<&Batch<'_>>,
        observer: &mut DeliveryObserver<'_>,
    ) -> Option<Self> {
        let (config, arrival, started_at) = (&endpoint.config, facts.arrival(), endpoint.now());
        if let Some(failure) = store_faults::verdict(endpoint, facts.provenance.key).await {
            let output = timers::not_run(End::Failed { failure, retry_after: None });
            return Some(Self { output, reply: None, started_at, transaction: None });
        }
        endpoint.rollout.wait_until_announced().await;
        let speculative = batch.is_some_and(|batch| !batch.is_empty());
        if speculative && !handler.can_run_ahead() {
            return None;
        }
        let begin = |database| Arc::new(Transaction::new(Arc::clone(&config.store), config.name.clone(), database));
        let transaction = config.sql.clone().map(begin);
        Counters::add(&endpoint.counters.runs);
        let running = timers::run(
            &**handler,
            RunInput {
                endpoint: config.name.clone(),
                decoded: Arc::clone(&arrival.decoded),
                message: Arc::clone(&arrival.message),
                message_id: identity::usable(arrival.wire_id.as_ref()).ok().cloned(),
                event_id: arrival.producer_id.clone(),
                event_type: arrival.event_type.clone(),
                session: arrival.session.clone(),
                enqueued_at: arrival.enqueued_at,
                attempt,
                source: arrival.source_text().to_owned(),
                source_entity: config.source.clone(),
                destinations: Arc::clone(&config.destinations),
                state: batch.map_or_else(|| Arc::clone(&endpoint.state), |batch| Arc::clone(&batch.state) as _),
                sql: transaction.clone().map(|transaction| transaction as Arc<dyn RunSql>),
                max_body: config.max_body,
                trace: observer.trace().or_else(|| arrival.decoded.trace.clone()),
                speculative,
                clock_skew: config.transport.clock_skew(),
                environment: None,
                is_query: false,
                record_success: machine::keeps_completed(&endpoint.rules, arrival),
            },
        );
        let mut output = match speculative {
            true => tokio::time::timeout(batch::MAX_WAIT, running).await.ok().filter(|output| !output.external)?,
            false => running.await,
        };
        observer.ran(handler, attempt, output.took);
        if output.log_dropped > 0 {
            let log_dropped = output.log_dropped;
            warn!(handler = %handler.name(), event = %arrival.event_id, log_dropped, "log lines over the handler's limit were dropped");
        }
        let reply = Reply::take(&mut output.unit);
        let mut run = Self { output, reply, started_at, transaction };
        if !matches!(run.output.end, End::Done | End::Handoff { .. }) {
            // At once, because on the embedded engine the transaction holds the writer.
            run.transaction.iter().for_each(|transaction| transaction.end());
        } else if let Err(failure) = outgoing::prepare(endpoint, arrival, &mut run.output.unit.outgoing) {
            run = run.overruled(End::Failed { failure, retry_after: None });
        }
        run.output.unit.transaction = run.transaction.as_ref().and_then(|transaction| transaction.id());
        Some(run)
    }

    /// The same run with another result and without its effects.
    pub(crate) fn overruled(mut self, end: End) -> Self {
        self.transaction.take().iter().for_each(|transaction| transaction.end());
        self.output.unit = UnitOfWork { recording: self.output.unit.recording.take(), ..UnitOfWork::default() };
        (self.output.end, self.reply) = (end, None);
        self
    }

    /// The result of a run whose commit was refused.
    pub(crate) fn refused(self, mut text: String) -> Self {
        if let Some(transaction) = &self.transaction {
            text = transaction.explain(text);
        }
        self.overruled(End::failed(sprag_core::outcome::kind::COMPONENT_ERROR, text))
    }

    pub(crate) fn had_sql_conflict(&self) -> bool {
        self.transaction.as_ref().is_some_and(|transaction| transaction.had_conflict())
    }

    /// A failure of the store during the run is treated like a failed commit, so that an outage uses up no deliveries.
    pub(crate) fn store_error(&self) -> Option<CommitError> {
        match &self.output.end {
            End::Transient { text, .. } if self.output.store_failed => Some(CommitError::Unavailable(text.clone())),
            _ => self.had_sql_conflict().then_some(CommitError::StateConflict),
        }
    }

    /// Moves the unit of work into the machine's input.
    pub(crate) fn ended<'h>(&mut self, handler: &'h dyn Handler, attempt: u32) -> Ended<'h> {
        let RunOutput { end, unit, took, .. } = &mut self.output;
        let rest = UnitOfWork { recording: unit.recording.clone(), ..UnitOfWork::default() };
        Ended {
            end: end.clone(),
            unit: std::mem::replace(unit, rest),
            attempt,
            handler: handler.name(),
            digest: handler.digest(),
            started_at: self.started_at,
            took: *took,
            random: if matches!(end, End::Failed { .. }) { random() } else { 0.5 },
        }
    }
}
