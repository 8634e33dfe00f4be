//! The simulated workflows and their plain callee. Each try's effects and result carry its label.

use std::{
    future::pending,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::future::join;
use sprag_core::{
    outcome::Failure,
    run::{End, UnitOfWork},
    workflow::{Ending, Resolution, keys},
};
use sprag_macros::async_trait;
use sprag_runtime::{RunInput, workflow::StepResult};
use tokio::time::sleep;

use super::{
    Workflows,
    plan::{AUDIT, BILL, CHECKS, Order, PACK, PAY, RELEASE, RESERVE, SHIP, TryResult},
    record::{Try, View},
};
use crate::{
    fake_workflow::{
        Context, INVOICE, Program, Raised, SHIPMENT, Seen, StepTry, body_of, document, effects, race, returned, text_of,
    },
    simulation::{
        faults::{FaultKind, Process},
        storage::{READABLE, Storage},
    },
    world::ENDPOINT,
};

pub(super) const SHIPPED: &str = "shipped";
pub(super) const COMPENSATED: &str = "compensated";
/// The kind of the planned failures.
pub(super) const FAILURE_KIND: &str = "planned";

/// The handlers of one process.
pub(super) struct Orders {
    pub(super) scenario: Arc<Workflows>,
    pub(super) process: Arc<Process>,
    pub(super) storage: Storage,
}

/// A failure of the first or the last step is left to the operator.
async fn place(context: &Context, order: &Order) -> Result<Ending, Raised> {
    let (reserved, slept) = join(context.step(RESERVE), context.sleep(order.delay)).await;
    reserved?;
    if slept.is_ok() && matches!(prepare(context, order).await, Ok(true)) {
        context.shielded_step(SHIP).await?;
        return Ok(returned(SHIPPED));
    }
    context.shielded_step(RELEASE).await?;
    Ok(returned(COMPENSATED))
}

/// Returns false if no decision came in time.
async fn prepare(context: &Context, order: &Order) -> Result<bool, Raised> {
    let decision = if order.uses_race != (context.version == 3) {
        race(context.receive(None), context.sleep(order.timeout)).await?
    } else {
        context.receive(Some(order.timeout)).await?
    };
    if decision.is_none() {
        return Ok(false);
    }
    // An order has one signal, so this can only receive it a second time.
    context.receive(Some(Duration::from_millis(100))).await?;
    check(context).await?;
    context.limited_step(PAY, Some(order.give_up_after), None).await?;
    if context.version == 2 {
        context.step(AUDIT).await?;
    }
    let shipment = context.call(SHIPMENT, &order.shipment_session(), "parcel");
    let version = context.version.to_string();
    let invoice = context.open_call(INVOICE, &order.invoice_session(), &version, order.shields_invoice);
    let (invoice, shipment) =
        if order.awaits_in_turn { (invoice.await, shipment.await) } else { join(invoice, shipment).await };
    shipment.and(invoice).map(|_| true)
}

async fn check(context: &Context) -> Result<(), Raised> {
    for step in CHECKS {
        context.step(step).await?;
    }
    Ok(())
}

async fn deliver(context: &Context, order: &Order) -> Result<Ending, Raised> {
    check(context).await?;
    context.step(PACK).await?;
    context.sleep(order.transit).await?;
    Ok(returned("delivered"))
}

/// Without a failure of the first step, which a resubmission may retract.
fn lasting(seen: &[Seen]) -> Vec<Seen> {
    let first_step = format!("step {RESERVE}");
    let is_retractable = |seen: &Seen| seen.operation == first_step && matches!(seen.resolution, Resolution::Failed(_));
    seen.iter().filter(|seen| !is_retractable(seen)).cloned().collect()
}

/// The label of the try, if this is a step that has returned.
fn step_result(seen: &Seen) -> Option<String> {
    let Resolution::Returned(Some(value)) = &seen.resolution else { return None };
    seen.operation.starts_with("step ").then(|| text_of(value).trim_end().to_owned())
}

#[async_trait]
impl Program for Orders {
    async fn function(&self, context: Context) -> Result<Ending, Raised> {
        let order = self.scenario.plan.order(&context.session);
        if context.event_type == SHIPMENT { deliver(&context, order).await } else { place(&context, order).await }
    }

    fn is_local(&self, context: &Context, name: &str) -> bool {
        self.scenario.plan.order(&context.session).local_steps.contains(name)
    }

    async fn step(&self, step: StepTry) -> StepResult {
        let StepTry { context, name, key, input, seen, .. } = step;
        let length = self.scenario.plan.order(&context.session).result_length;
        let version = context.version;
        let seen = lasting(&seen);
        let is_ahead = !self.is_durable(&context, &seen).await;
        if is_ahead && !self.is_local(&context, &name) {
            let violation =
                format!("requests: {name} of {} began before what led to it had committed", context.session);
            self.scenario.record.lock().violations.push(violation);
        }
        let key = Some(key);
        let begun = Try { session: context.session, step: name, key, version, seen, is_ahead, ..Try::default() };
        let (result, label) = self.run(begun).await;
        match result {
            TryResult::Done => {
                let value = Some(document(&format!("{label:length$}")));
                StepResult::Returned { value, unit: effects(&input, &label) }
            }
            TryResult::Error => StepResult::Error { text: label, retry_after: None },
            TryResult::Failed => StepResult::Failed(Failure::new(FAILURE_KIND, label).into()),
        }
    }

    fn observe(&self, context: &Context, seen: &[Seen], is_replay: bool) {
        let Workflows { record, trace, .. } = &*self.scenario;
        if let Some(last) = seen.last().filter(|_| !is_replay && self.process.is_alive()) {
            let outcome = format!("{:?}", last.resolution);
            let text = format!("{} on version {} sees {}", context.session, context.version, last.operation);
            trace.log(&self.process.name, format_args!("{text}: {outcome:.100}"));
        }
        record.lock().views.push(View {
            session: context.session.clone(),
            version: context.version,
            seen: lasting(seen),
            is_replay,
        });
    }

    fn replays_after_steps(&self, context: &Context) -> bool {
        self.scenario.plan.order(&context.session).replays_after_steps
    }
}

impl Orders {
    pub(super) async fn invoice(self: Arc<Self>, input: RunInput) -> (End, UnitOfWork) {
        let session = input.session.as_ref().expect("a call has a session").to_string();
        let version: u8 = body_of(&input).parse().expect("the body is the caller's version");
        let (result, label) = self.run(Try { session, step: BILL.to_owned(), version, ..Try::default() }).await;
        // Every result comes with effects. The worker must drop those of a run that did not succeed.
        let unit = effects(&input, &label);
        let end = match result {
            TryResult::Done => End::Done,
            TryResult::Error => End::transient(label),
            TryResult::Failed => End::failed(FAILURE_KIND, label),
        };
        (end, unit)
    }

    /// Records a try and lets its time pass. Returns its result and its label.
    async fn run(&self, mut begun: Try) -> (TryResult, String) {
        let Workflows { plan, record, trace, serving, failures } = &*self.scenario;
        let Ok(has_committed) = self.process.run(self.has_committed(&begun)).await else { return pending().await };
        // A suspended host can lose its lock between the check and the step. It cannot commit afterwards.
        begun.follows_commit = has_committed && !self.was_suspended();
        begun.serving = serving.load(Ordering::SeqCst);
        begun.number = 1 + record.lock().tries.iter().filter(|it| it.is_of(&begun.session, &begun.step)).count();
        let planned = plan.order(&begun.session).planned_try(&begun.step, begun.number);
        let label = begun.label();
        let index = record.lock().tries.len();
        record.lock().tries.push(begun);
        trace.log(&self.process.name, format_args!("{label} begins"));
        let work = async {
            sleep(planned.duration).await;
            self.process.wait_until_running().await;
        };
        if self.process.run(work).await.is_err() {
            return pending().await;
        }
        trace.log(&self.process.name, format_args!("{label} returns {:?}", planned.result));
        record.lock().tries[index].result = Some(planned.result);
        if planned.result == TryResult::Failed {
            failures.notify_one();
        }
        (planned.result, label)
    }

    /// Whether the step before has committed, or for the first step, the start.
    async fn is_durable(&self, context: &Context, seen: &[Seen]) -> bool {
        let record =
            || keys::record(&context.session.as_str().into(), &keys::slot(&context.event_type.as_str().into()));
        let key = seen.iter().rev().find_map(step_result).unwrap_or_else(record);
        let endpoint = ENDPOINT.into();
        let Ok(stored) = self.process.run(self.storage.store.state_get(&endpoint, &key)).await else {
            return pending().await;
        };
        stored.expect(READABLE).is_some()
    }

    async fn has_committed(&self, begun: &Try) -> bool {
        let rows = self.storage.store.state_scan(&ENDPOINT.into(), &begun.label_prefix(), None, 1).await;
        !rows.expect(READABLE).is_empty()
    }

    fn was_suspended(&self) -> bool {
        let actor = format!("{} ", self.process.name);
        self.scenario.trace.find(FaultKind::Suspend.name()).iter().any(|(_, line)| line.starts_with(&actor))
    }
}
