//! Gathers what the store and the flight recorder know about messages, before the machine decides on them.

use std::{borrow::Cow, time::Duration};

use sprag_core::{
    action::{Action, ActionState},
    call::StoredCall,
    machine::{self, Arrival, CrashEvidence, Crashes, Known},
    message::MessageType,
    session_state::SessionState,
    time::Timestamp,
    workflow::control::Control,
};
use sprag_engine::Provenance;

use crate::{
    calls,
    context::{ClaimContext, Incoming, Live, Step},
    deferral::overtaken::is_overtaken_by_copy,
    endpoint::Endpoint,
    fence::Fence,
    handlers::{self, Resolved},
    inbox::{
        delayed_duplicates::is_delayed_duplicate,
        identify::{self, Identified},
        reuse,
    },
    lease::Lease,
    nimbus::{self, resubmission},
    signal::Counters,
    workflows::{self, PrefetchedRecords},
};

pub(crate) struct Facts {
    pub(crate) identified: Identified,
    pub(crate) action: Option<Action>,
    pub(crate) call: Option<Box<StoredCall>>,
    pub(crate) workflows: PrefetchedRecords,
    pub(crate) crashes: Crashes,
    /// The message is a wake that only commits running steps, although its session is blocked or backs off.
    pub(crate) passes_block: bool,
    pub(crate) provenance: Provenance,
    pub(crate) lease: Lease,
    pub(crate) queried_at: Timestamp,
}

impl Facts {
    pub(crate) fn arrival(&self) -> &Arrival {
        &self.identified.arrival
    }

    /// The machine's input.
    pub(crate) fn known<'a>(
        &'a self,
        context: ClaimContext<'a>,
        live: &'a Live,
        handler: &Resolved,
        too_large: Option<&'a str>,
    ) -> Known<'a> {
        Known {
            now: context.endpoint.now(),
            state: &live.state,
            state_changed: live.changed,
            former_blockers: context.former_blockers(),
            answer: &self.identified.answer,
            action: self.action.as_ref(),
            call: self.call.as_deref(),
            workflow: None,
            claim: handler.claim(),
            host_ended: self.crashes.count,
            lease: self.lease.status.clone(),
            too_large,
        }
    }
}

/// Takes the message's lease, if it needs one, and queries the store. Waits while the store is unreachable.
pub(crate) async fn gather(
    context: ClaimContext<'_>,
    incoming: &Incoming,
    state: &SessionState,
) -> Result<Facts, Step> {
    let endpoint = context.endpoint;
    let provenance = context.claim.provenance(&incoming.delivery);
    let fence = Fence { claim: context.claim, delivery: &incoming.delivery };
    let mut arrival = Cow::Borrowed(&incoming.arrival);
    loop {
        let lease = Lease::take(endpoint, &arrival).await?;
        let facts = loop {
            match query(endpoint, fence, &arrival, provenance, state).await {
                Ok(facts) => break facts,
                Err(error) if endpoint.wait_for_store(&error).await => {}
                Err(_) => {
                    lease.release().await;
                    return Err(Step::release(Duration::ZERO));
                }
            }
        };
        endpoint.gate.works();
        if facts.arrival().leased_as() == arrival.leased_as() {
            return Ok(Facts { lease, ..facts });
        }
        // The store knows the message by its transport id, so the lease has to be on that.
        lease.release().await;
        arrival = Cow::Owned(facts.identified.arrival);
    }
}

type Lookup = (Option<StoredCall>, Identified, PrefetchedRecords);

/// Reads the call's record before the event, so that a commit which finds the record unchanged knows that it saw the
/// matching event.
async fn look_up_in_order(
    endpoint: &Endpoint,
    arrival: &Arrival,
    state: &SessionState,
) -> Result<Lookup, sprag_store::Error> {
    let config = &endpoint.config;
    let call = calls::read_for(config, arrival, state).await?;
    let identified = identify::identify(config, &endpoint.reservations, arrival.clone(), state.block.as_ref()).await?;
    Ok((call, identified, PrefetchedRecords::default()))
}

/// Takes one round trip for a new message. The order of the reads matters only if its call has a record.
async fn look_up_concurrently(
    endpoint: &Endpoint,
    fence: Fence<'_>,
    arrival: &Arrival,
    state: &SessionState,
) -> Result<Lookup, sprag_store::Error> {
    let config = &endpoint.config;
    let identify = || identify::identify(config, &endpoint.reservations, arrival.clone(), state.block.as_ref());
    let (call, identified, workflows, ()) = tokio::join!(
        biased;
        calls::read_for(config, arrival, state),
        identify(),
        PrefetchedRecords::load(&endpoint.workflows, arrival, state),
        fence.claim.confirm_ahead(fence.delivery),
    );
    let call = call?;
    let identified = identified?;
    let workflows = workflows?;
    if call.as_ref().is_none_or(|call| call.record.is_none()) {
        return Ok((call, identified, workflows));
    }
    drop(identified);
    Ok((call, identify().await?, PrefetchedRecords::default()))
}

async fn query(
    endpoint: &Endpoint,
    fence: Fence<'_>,
    arrival: &Arrival,
    provenance: Provenance,
    state: &SessionState,
) -> Result<Facts, sprag_store::Error> {
    let (config, queried_at) = (&endpoint.config, endpoint.now());
    // An engine that no other host shares is local, and has no round trips to save.
    let (mut call, mut identified, workflows) = if config.engine.is_shared() && machine::may_run_ahead(arrival, state) {
        Box::pin(look_up_concurrently(endpoint, fence, arrival, state)).await?
    } else {
        look_up_in_order(endpoint, arrival, state).await?
    };
    if is_delayed_duplicate(endpoint, &identified.arrival, &identified.answer).await? {
        identified.answer.own_recorded = true;
        let Identified { arrival, answer, .. } = &identified;
        if reuse::is_suspected(config, arrival, answer)
            && let Some(reuse) = Box::pin(reuse::find(config, arrival, answer, false)).await?
        {
            identified = Box::pin(identify::identify(config, &endpoint.reservations, reuse, None)).await?;
        }
    }
    if is_overtaken_by_copy(config, &identified.arrival).await? {
        identified.answer.source_recorded = true;
    }
    if resubmission::may_apply(config, &identified.arrival) {
        Box::pin(resubmission::apply_to_parked(config, &mut identified)).await?;
    }
    let Identified { arrival, answer, .. } = &identified;
    if call.is_none()
        && config.transport.call_support().is_some()
        && let Some(id) = machine::rival_call_id(&endpoint.rules, arrival, answer)
    {
        call = Some(config.call_records().read(id).await?).filter(|call| machine::holds_event(call, arrival));
    }
    let call = call.map(Box::new);
    let action = match arrival.action {
        Some(id) => config.store.action(id).await?,
        None => None,
    };
    let evidence = evidence(endpoint, arrival, provenance);
    let mut crashes = Crashes::default();
    if !evidence.is_empty() && answer.decision.is_none() {
        let history = config.store.history(&config.name, &arrival.event_id).await?;
        crashes = evidence.weigh(&endpoint.rules, arrival, history);
    }
    if config.service.is_some() && arrival.delivery_count > 1 {
        let history = config.store.history(&config.name, &arrival.event_id).await?;
        let is_broker_strict = !config.engine.is_atomic();
        machine::count_service_deliveries(&endpoint.rules, &mut identified.arrival, &history, is_broker_strict);
    }
    let Identified { arrival, answer, .. } = &identified;
    // A resubmission with an open action runs as such.
    if arrival.may_be_sent_again(answer) && action.as_ref().is_none_or(|action| action.state != ActionState::Open) {
        let history = config.store.history(&config.name, &arrival.event_id).await?;
        identified.arrival.is_sent_again = arrival.follows_own_dead_letter(&history);
    }
    Ok(Facts {
        identified,
        action,
        call,
        workflows,
        crashes,
        passes_block: false,
        provenance,
        lease: Lease::default(),
        queried_at,
    })
}

fn evidence(Endpoint { config, recorder, .. }: &Endpoint, arrival: &Arrival, provenance: Provenance) -> CrashEvidence {
    // A service's job cannot crash the host.
    if config.service.is_some() {
        return CrashEvidence::default();
    }
    let recorded = recorder.ended(&config.name, provenance.key);
    let recorded_alone = recorded > 0 && recorder.ended_alone(&config.name, provenance.key);
    let recorded = recorded.max(provenance.crashed_claims);
    let inherited = match Control::of(&arrival.message) {
        Some(Control::Wake { crashes: Some(crashes), .. }) if arrival.kind == MessageType::Event => crashes.get(),
        _ => 0,
    };
    CrashEvidence { recorded, recorded_alone, deliveries: provenance.counted_deliveries, inherited }
}

/// Whether a message can be part of a batch, as far as that is known without the store.
pub(crate) fn may_batch(context: ClaimContext<'_>, incoming: &Incoming, state: &SessionState) -> bool {
    let (endpoint, arrival) = (context.endpoint, &incoming.arrival);
    let (config, provenance) = (&endpoint.config, context.claim.provenance(&incoming.delivery));
    let may_drain_ahead = || machine::may_drain_ahead(arrival, state) && !resubmission::may_apply(config, arrival);
    (machine::may_run_ahead(arrival, state) || may_drain_ahead())
        && !machine::copies_former_blocker(arrival, context.former_blockers())
        && evidence(endpoint, arrival, provenance).is_empty()
        && !endpoint.store_faults.is_suspect(provenance.key)
        && nimbus::Request::recognize(config, arrival, state).is_none()
        && can_run_ahead(endpoint, arrival, state)
}

fn can_run_ahead(endpoint: &Endpoint, arrival: &Arrival, state: &SessionState) -> bool {
    let resolved = handlers::route(&*endpoint.handlers, &endpoint.config.name, &endpoint.config.formats, arrival);
    matches!(&resolved, Resolved::Handler(handler) if handler.can_run_ahead())
        && !workflows::may_concern(&endpoint.workflows, arrival, state, &resolved)
}

/// The facts of the leading messages that can form a batch, from one query. Empty if there are none.
pub(crate) async fn gather_batch(context: ClaimContext<'_>, waiting: &[Incoming], state: &SessionState) -> Vec<Facts> {
    let ClaimContext { endpoint, claim, .. } = context;
    let config = &endpoint.config;
    let is_eligible = |incoming: &&Incoming| may_batch(context, incoming, state);
    let arrivals: Vec<_> = waiting.iter().take_while(is_eligible).map(|incoming| &incoming.arrival).collect();
    if arrivals.len() < 2 {
        return vec![];
    }
    let queried_at = endpoint.now();
    let identified = identify::identify_ordinary(config, &endpoint.reservations, &arrivals).await;
    let identified = identified.unwrap_or_else(|error| {
        // The first message is then processed alone, and waits for the store.
        Counters::add(&endpoint.counters.store_errors);
        endpoint.gate.log(&config.name, &error);
        vec![]
    });
    let facts = |(identified, incoming): (Identified, &Incoming)| Facts {
        call: calls::assume_new(config, &identified.arrival, state).map(Box::new),
        identified,
        action: None,
        workflows: PrefetchedRecords::default(),
        crashes: Crashes::default(),
        passes_block: false,
        provenance: claim.provenance(&incoming.delivery),
        lease: Lease::default(),
        queried_at,
    };
    identified.into_iter().zip(waiting).map(facts).collect()
}
