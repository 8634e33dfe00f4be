//! Runs a message as a job of a service's worker. The job outlasts this delivery, because [`Hub`] keeps its holder and
//! its result in the store. So the delivery can stop waiting at any time, and the next one continues from there.

use std::{sync::Arc, time::Duration};

use sprag_core::{
    action::{Action, ActionKind},
    effect::{Commit, HistoryKind},
    ids::EventType,
    machine::{self, Answer, Arrival},
    message::MessageType,
    outcome::Outcome,
};
use sprag_engine::{CommitError, commit_error};
use sprag_runtime::{Cause, RunInput, RunOutput, Service, waiting};
use sprag_store::{Error, Question};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

use super::{context::DeliveryContext, runner::Runner};
use crate::{
    endpoint::{Endpoint, SKIP_WAIT},
    facts::Facts,
    fence::Fence,
    handlers::{self, Resolved},
    services::{self, Hub, Job, JobResult, Receipt},
    timers,
};

/// After how long a job's event becomes visible, and how often the delivery then checks for an operator's skip.
const POLL: Duration = Duration::from_secs(1);
const SKIP_IS_QUEUED: &str = "an operator's skip is queued";

/// How a delivery's wait for its job has ended.
pub(super) struct JobEnd {
    pub(super) output: RunOutput,
    /// Present if the job has ended.
    pub(super) receipt: Option<Receipt>,
    /// The message has to make way for an operator's skip.
    pub(super) precedes_skip: bool,
}

impl From<RunOutput> for JobEnd {
    fn from(output: RunOutput) -> Self {
        Self { output, receipt: None, precedes_skip: false }
    }
}

pub(super) struct ServiceRun<'a> {
    endpoint: &'a Endpoint,
    hub: &'a Arc<Hub>,
    service: &'a Service,
    fence: Fence<'a>,
    facts: &'a Facts,
}

impl<'a> ServiceRun<'a> {
    /// `None` for a component.
    pub(super) fn of<'c: 'a>(context: &DeliveryContext<'c, '_>, runner: Runner<'a>) -> Option<Self> {
        let Runner::Handler(handler) = runner else { return None };
        let endpoint = context.claim.endpoint;
        let hub = endpoint.config.service.as_ref()?;
        Some(Self { endpoint, hub, service: handler.service()?, fence: context.observer.fence, facts: context.facts })
    }

    /// `None` if the host stops first.
    pub(super) async fn run(self, input: RunInput) -> Result<Option<JobEnd>, CommitError> {
        let timer = match timers::check(self.fence, &input).await {
            Ok(timer) => timer,
            Err(output) => return Ok(Some((*output).into())),
        };
        // Only an event that is stored can be skipped.
        if self.facts.identified.answer.owner.is_some() && self.yield_to_skip().await.map_err(commit_error)? {
            return Ok(Some(skipped(Duration::ZERO)));
        }
        let ended = waiting::outside(self.wait_for_job(input)).await;
        waiting::resume().await;
        let Some(mut ended) = ended? else { return Ok(None) };
        if let Some(timer) = timer {
            timers::finish(timer, &mut ended.output);
        }
        Ok(Some(ended))
    }

    async fn wait_for_job(&self, input: RunInput) -> Result<Option<JobEnd>, CommitError> {
        let (began, note_in_flight) = (Instant::now(), Mutex::new(()));
        let job = self.job(&input);
        let running = async {
            // The holder's write also flushes a claim that the same database has not flushed yet.
            let outcome = self.hub.run(job, || async { self.fence.confirm().await.is_ok() }).await;
            // Otherwise the note could be written after the commit.
            drop(note_in_flight.lock().await);
            outcome
        };
        let outcome = tokio::select! {
            biased;
            outcome = running => outcome.map_err(commit_error)?,
            () = self.endpoint.stop.wait() => return Ok(None),
            () = self.fence.until_lost() => return Err(CommitError::LockLost),
            () = self.watch(&note_in_flight) => return Ok(Some(skipped(began.elapsed()))),
        };
        let took = began.elapsed();
        let (output, receipt) = match outcome {
            services::Outcome::Result(JobResult { body, cause, is_repeat }, receipt) => {
                (RunOutput { is_repeat, ..self.service.apply(input, body, cause.map(to_cause), took) }, Some(receipt))
            }
            services::Outcome::TimedOut(receipt) => (self.service.timed_out(took), Some(receipt)),
            services::Outcome::Crashed(receipt) => (Service::crashed(took), Some(receipt)),
            services::Outcome::Wait(reason) => (RunOutput::waiting(&reason, took), None),
        };
        Ok(Some(JobEnd { output, receipt, precedes_skip: false }))
    }

    fn job(&self, input: &RunInput) -> Job {
        let (config, arrival) = (&self.endpoint.config, self.facts.arrival());
        let types = handlers::aliases(&config.formats, arrival);
        let of_workers = self.hub.types().borrow().clone();
        let handled: Vec<EventType> = types.iter().filter(|name| of_workers.contains(*name)).cloned().collect();
        let digest = arrival.work_digest(&config.name, &config.formats);
        Job {
            endpoint: config.name.clone(),
            session: arrival.session.clone(),
            is_ordered: self.endpoint.rules.sessions,
            event_id: arrival.event_id.clone(),
            key: arrival.job_key(&config.name, input.attempt).to_string(),
            time: self.service.limits().time,
            event: Service::event(input, &handled, &arrival.work_key(&config.name), &digest),
            types,
        }
    }

    /// Shows operators a job that takes long, and returns once one of them has skipped it.
    async fn watch(&self, note_in_flight: &Mutex<()>) {
        let (arrival, answer) = (self.facts.arrival(), &self.facts.identified.answer);
        let mut is_visible = answer.owner.is_some();
        loop {
            sleep(POLL).await;
            let checked: Result<bool, Error> = if is_visible {
                async { Ok(self.yield_to_skip().await? || self.was_skipped().await?) }.await
            } else {
                let _in_flight = note_in_flight.lock().await;
                let note = machine::running_note(arrival, machine::claims_event(arrival, answer), self.endpoint.now());
                let written = self.fence.track(note).await;
                // After a conflict, another message has stored the event.
                is_visible = matches!(written, Ok(()) | Err(Error::EventChanged | Error::StateConflict));
                written.map(|()| false)
            };
            match checked {
                Ok(true) => return,
                Ok(false) | Err(Error::Fenced | Error::EventChanged | Error::StateConflict) => {}
                // The job continues, and its commit waits for the store.
                Err(error) => self.endpoint.gate.log(&self.endpoint.config.name, &error),
            }
        }
    }

    /// Without sessions, another host can apply a skip while this delivery waits.
    async fn was_skipped(&self) -> Result<bool, Error> {
        let Endpoint { config, rules, .. } = self.endpoint;
        let is_skipped = |answer: &Answer| answer.outcome.as_ref().is_some_and(|it| it.outcome == Outcome::Skipped);
        if rules.sessions || is_skipped(&self.facts.identified.answer) {
            return Ok(false);
        }
        let question = Question {
            endpoint: &config.name,
            message_id: None,
            source_id: None,
            event_id: &self.facts.arrival().event_id,
            inbox: false,
            outcome: true,
        };
        Ok(is_skipped(&config.store.check(question).await?))
    }

    /// Whether a skip of this message is queued behind it. Cancels its job in that case, because without sessions the
    /// skip may be behind a backlog that needs the job's slot.
    async fn yield_to_skip(&self) -> Result<bool, Error> {
        let (Endpoint { config, rules, .. }, arrival) = (self.endpoint, self.facts.arrival());
        let session = arrival.session.as_ref().filter(|_| rules.sessions);
        let open = match session {
            Some(session) => config.store.open_actions(&config.name, session).await?,
            // An event has at most one open action, which is this resubmission.
            None if arrival.kind == MessageType::Resubmission => return Ok(false),
            None => config.store.action_snapshot().await?.open,
        };
        let skips_event = |action: &Action| {
            action.kind == ActionKind::Skip
                && action.endpoint == config.name
                && action.event_id.as_ref() == Some(&arrival.event_id)
        };
        if open.iter().any(skips_event) {
            self.hub.cancel(&config.name, session, &arrival.event_id).await?;
            return Ok(true);
        }
        let skips_session = |action: &Action| {
            action.kind == ActionKind::SkipSession && self.endpoint.now().since(action.at) < SKIP_WAIT
        };
        Ok(session.is_some() && open.iter().any(skips_session))
    }
}

fn skipped(took: Duration) -> JobEnd {
    JobEnd { output: RunOutput::waiting(SKIP_IS_QUEUED, took), receipt: None, precedes_skip: true }
}

fn to_cause(cause: services::Cause) -> Cause {
    match cause {
        services::Cause::Timeout => Cause::Timeout,
        services::Cause::AfterCommit => Cause::AfterCommit,
        services::Cause::Refused => Cause::Refused,
    }
}

/// A service claims every type in the registry. This leaves it those that one of its workers handles, and the messages
/// whose job a worker has been given before their type went away.
pub(super) async fn check_type(endpoint: &Endpoint, arrival: &Arrival, handler: Resolved) -> Result<Resolved, Error> {
    let Endpoint { config, rules, .. } = endpoint;
    let may_run = matches!(arrival.kind, MessageType::Event | MessageType::Retry | MessageType::Resubmission);
    match (&config.service, &handler) {
        (Some(hub), Resolved::Handler(_)) if may_run => {
            let types = handlers::aliases(&config.formats, arrival);
            let session = arrival.session.as_ref().filter(|_| rules.sessions);
            let is_claimed = Box::pin(hub.handles(&types)).await?
                || Box::pin(hub.has_job(&config.name, session, &arrival.event_id)).await?;
            Ok(if is_claimed { handler } else { Resolved::Nobody })
        }
        _ => Ok(handler),
    }
}

/// Cancels the job of an event that an operator is about to skip. A crash after the commit would lose the cancellation.
pub(super) async fn cancel_if_skipped(endpoint: &Endpoint, arrival: &Arrival, commit: &Commit) -> Result<(), Error> {
    let line = commit.write().and_then(|write| write.history.as_ref());
    let skip = line.filter(|line| line.kind == HistoryKind::Action && line.outcome == Some(Outcome::Skipped));
    let Some((hub, skip)) = endpoint.config.service.as_ref().zip(skip) else { return Ok(()) };
    let session = arrival.session.as_ref().filter(|_| endpoint.rules.sessions);
    Box::pin(hub.cancel(&endpoint.config.name, session, &skip.event_id)).await
}
