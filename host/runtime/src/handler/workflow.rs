//! Runs a workflow's function of edition 2026 in an instance that stays suspended between calls.

use std::{
    pin::{Pin, pin},
    sync::Arc,
};

use bytes::Bytes;
use sprag_core::{
    ids::EndpointName,
    time::Timestamp,
    workflow::{self, OperationId, Resolution, kind},
};
use sprag_macros::async_trait;
use tokio::sync::{mpsc, oneshot};

use super::{
    Handler,
    workflow_instance::{ENDED, Place, WorkflowInstance, host_error},
    workflow_tasks::TaskFunction,
};
use crate::{
    budget::RunKind,
    edition::Edition,
    ends::Came,
    input::RunInput,
    run_clock::RunClock,
    snapshot::faults::PageFaults,
    workflow::{
        Moment, Response, Signal, StepResult, WorkflowFunction,
        polls::Polls,
        section::{Channels, Directive, Protocol, Report, Yielded},
    },
};

impl Handler {
    /// A new instance for one of the handler's workflows. It is fresh or restored, whatever the handler's isolation is.
    pub fn workflow_function(&self) -> Box<dyn WorkflowFunction> {
        let handler = self.this.upgrade().expect("a loaded handler is in an `Arc`");
        if self.shared.edition != Edition::E2026 {
            return Box::new(TaskFunction::new(handler));
        }
        Box::new(ComponentFunction {
            handler,
            guest: None,
            place: Place::Running,
            keepable_size: None,
            has_run_step: false,
            has_drawn_bulk: false,
            has_drawn_hash_seed: false,
            polls: self.rust_hash_keys.map(|_| Polls::default()),
            was_try_local: false,
            reports_attention: false,
            recording: None,
        })
    }
}

struct ComponentFunction {
    handler: Arc<Handler>,
    /// `None` before the start, and once `handle` has ended.
    guest: Option<Guest>,
    place: Place,
    keepable_size: Option<usize>,
    has_run_step: bool,
    has_drawn_bulk: bool,
    has_drawn_hash_seed: bool,
    /// Only in Rust.
    polls: Option<Polls>,
    was_try_local: bool,
    reports_attention: bool,
    recording: Option<Bytes>,
}

/// A call to `handle`, which advances only while `call` is polled.
struct Guest {
    call: Pin<Box<dyn Future<Output = Returned> + Send>>,
    directives: mpsc::UnboundedSender<(Directive, Arc<RunClock>)>,
    reports: mpsc::UnboundedReceiver<Report>,
    /// Of the first section, which no directive begins.
    first_clock: Arc<RunClock>,
    endpoint: EndpointName,
    /// Ends the call, and keeps its store for the diagnosis.
    time_out: oneshot::Sender<()>,
}

struct Returned {
    came: Came,
    instance: WorkflowInstance,
}

impl ComponentFunction {
    /// Runs the guest until it yields or ends. The error is `None` if it had ended before.
    async fn advance(&mut self, directive: Option<Directive>) -> Result<Yielded, Option<Box<Returned>>> {
        self.place = Place::Running;
        let mut guest = self.guest.take().ok_or(None)?;
        let limit = self.handler.config().limits.time;
        let clock = match &directive {
            Some(Directive::RunStep { input, .. }) => {
                RunClock::start_step(limit, input.step.as_ref().and_then(|step| step.timeout))
            }
            Some(_) => RunClock::start(limit),
            None => Arc::clone(&guest.first_clock),
        };
        let step = if let Some(Directive::RunStep { input, .. }) = &directive { Some(Arc::clone(input)) } else { None };
        let kind =
            step.as_ref().map_or(RunKind::Uninterrupted, |it| RunKind::Repeatable { seed: it.id_seed.as_deref() });
        if let Some(directive) = directive {
            guest.directives.send((directive, Arc::clone(&clock))).map_err(|_| None)?;
        }
        let section = async {
            tokio::select! {
                biased;
                returned = &mut guest.call => Err(Some(Box::new(returned))),
                Some(report) = guest.reports.recv() => Ok(report),
            }
        };
        let report = clock.drive_in_budget(&guest.endpoint, kind, pin!(section)).await.transpose()?;
        let Some(report) = report else {
            drop(guest.time_out);
            let mut returned = guest.call.await;
            // An eviction can precede the guest's next poll, which would have set the clock.
            returned.instance.store.data_mut().clock = clock;
            return Err(Some(Box::new(returned)));
        };
        self.keepable_size = report.keepable_size;
        self.has_drawn_bulk = report.has_drawn_bulk;
        self.has_drawn_hash_seed = report.has_drawn_hash_seed;
        self.reports_attention = report.reports_attention;
        self.guest = Some(guest);
        Ok(report.yielded)
    }

    async fn run_function(&mut self, directive: Option<Directive>) -> Response {
        match self.advance(directive).await {
            Ok(Yielded::Commands(commands)) => {
                // Release 0.4.0's SDK has no opening polls.
                if let Some(polls) = self.polls.as_mut().filter(|_| self.reports_attention) {
                    polls.note_commands(&commands);
                }
                Ok(commands)
            }
            Ok(Yielded::Step(_)) | Err(None) => Err(host_error(kind::INVALID, ENDED)),
            Err(Some(returned)) => {
                let complaint = "`handle` returned without reporting the end of the workflow";
                Err(self.handler.fail_function(returned.instance, returned.came, complaint).await)
            }
        }
    }
}

#[async_trait]
impl WorkflowFunction for ComponentFunction {
    async fn start(&mut self, moment: Moment, seed: [u8; 32]) -> Response {
        let handler = Arc::clone(&self.handler);
        let clock = RunClock::start(handler.config().limits.time);
        let first_clock = Arc::clone(&clock);
        let endpoint = moment.input.endpoint.clone();
        let (report_sender, reports) = mpsc::unbounded_channel();
        let (directives, directive_receiver) = mpsc::unbounded_channel();
        let (time_out, timed_out) = oneshot::channel();
        let protocol = Protocol::Suspended(Channels { reports: report_sender, directives: directive_receiver });
        let mut instance = handler.prepare_function(&moment, seed, clock, protocol)?;
        let call = Box::pin(async move {
            let came = tokio::select! {
                biased;
                _ = timed_out => Came::TimedOut,
                called = handler.call_function(&mut instance, &moment.input) => called,
            };
            Returned { came, instance }
        });
        self.guest = Some(Guest { call, directives, reports, first_clock, endpoint, time_out });
        self.run_function(None).await
    }

    async fn resume(&mut self, moment: Moment, id: OperationId, resolution: Resolution<Signal>) -> Response {
        if let Some(polls) = &mut self.polls {
            polls.note_outcome(id);
        }
        self.run_function(Some(Directive::Resume { moment, id, resolution })).await
    }

    async fn run_step(&mut self, input: RunInput, now: Timestamp, id: OperationId, key: String) -> StepResult {
        self.has_run_step = true;
        self.was_try_local = false;
        let error = |text: &str| StepResult::Error { text: text.to_owned(), retry_after: None };
        let finished = match self.advance(Some(Directive::RunStep { input: Arc::new(input), now, id, key })).await {
            Ok(Yielded::Step(finished)) => *finished,
            Ok(Yielded::Commands(_)) | Err(None) => return error(ENDED),
            Err(Some(returned)) => {
                let Returned { came, mut instance } = *returned;
                match came {
                    Came::Answered(Ok(_)) => return error("`handle` returned during a step"),
                    came => instance.store.data_mut().finish_step(came, None),
                }
            }
        };
        self.recording = finished.recording;
        self.was_try_local = finished.is_local;
        if let Some(polls) = &mut self.polls {
            polls.note_try(id);
            polls.differ_from_replay |= !matches!(finished.result, StepResult::Returned { .. } | StepResult::Failed(_));
        }
        finished.result
    }

    fn was_try_local(&self) -> bool {
        self.was_try_local
    }

    fn reports_attention(&self) -> bool {
        self.reports_attention
    }

    fn may_have_hash_maps(&self) -> Option<bool> {
        self.handler.rust_hash_keys.map(|keys| keys.may_have_maps(self.has_drawn_hash_seed))
    }

    fn settings(&self) -> workflow::Settings {
        self.handler.shared.settings
    }

    fn load_id(&self) -> usize {
        Arc::as_ptr(&self.handler).addr()
    }

    fn take_recording(&mut self) -> Option<Bytes> {
        self.recording.take()
    }

    fn can_continue(&self) -> bool {
        let has_extra_poll = self.polls.as_ref().is_some_and(|polls| polls.differ_from_replay);
        self.guest.is_some() && !has_extra_poll && !(self.has_run_step && self.has_drawn_bulk)
    }

    fn try_reserve(&mut self, endpoint: &EndpointName) -> bool {
        self.place.try_reserve(endpoint)
    }

    fn park(&mut self) -> bool {
        self.place.park(self.keepable_size)
    }

    async fn close(mut self: Box<Self>) {
        if self.guest.is_some()
            && let Err(Some(returned)) = self.advance(Some(Directive::Stop)).await
            && matches!(returned.came, Came::Answered(_))
        {
            self.handler.restore_function(returned.instance, PageFaults::Possible).await;
        }
    }
}
