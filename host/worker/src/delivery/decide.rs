//! Step 1: finds out whether a message needs a run.

use sprag_core::{
    effect::Commit,
    machine::{self, Claim, Known, Next},
};
use sprag_engine::{CommitError, commit_error};

use super::context::DeliveryContext;
use crate::{
    context::Step,
    endpoint::Endpoint,
    handlers::{Handler, Resolved},
};

pub(super) enum Decision<'m> {
    /// Decided without a run, such as a duplicate or a message to park.
    Commit(Commit),
    Run {
        handler: &'m dyn Handler,
        attempt: u32,
    },
    /// The message cannot be decided now.
    Stop(Step),
}

pub(super) async fn decide<'m>(context: &mut DeliveryContext<'_, 'm>) -> Result<Decision<'m>, CommitError> {
    let (Endpoint { config, rules, .. }, arrival) = (context.claim.endpoint, context.facts.arrival());
    if context.known.claim == Claim::Nobody
        && let Some(step) = Box::pin(leave_to_other_host(context)).await
    {
        return Ok(Decision::Stop(step));
    }
    // The messages of a batch are new to the store. Their commit verifies that they have no call record either.
    let is_alone = context.batch.is_none();
    loop {
        if let Some(call) = context.call.as_mut().filter(|_| is_alone) {
            Box::pin(call.load()).await.map_err(commit_error)?;
        }
        let next = match context.call.as_ref().is_some_and(|call| call.is_repeat()) {
            true => Next::Commit(machine::drop_repeated_call(rules, arrival, &context.known)),
            false => machine::decide(rules, arrival, &context.known),
        };
        let (handler, attempt) = match (next, context.handler) {
            (Next::Commit(mut commit), _) => {
                context.call.iter().for_each(|call| call.update_commit(&mut commit, None));
                return Ok(Decision::Commit(commit));
            }
            (Next::Run { attempt }, Resolved::Handler(handler)) => (&**handler, attempt),
            (Next::Run { .. } | Next::PutBack, _) => return Ok(Decision::Stop(Step::release(config.back_off))),
            (Next::Drain, _) => return Ok(Decision::Stop(Step::Drain)),
        };
        match context.call.as_ref().filter(|_| is_alone && !rules.sessions) {
            // Reserving has changed the call's record, so the decision is made again.
            Some(call) if Box::pin(call.reserve()).await.map_err(commit_error)? => {}
            _ => return Ok(Decision::Run { handler, attempt }),
        }
    }
}

/// Releases a message that would end here for lack of a handler, if another host may have one.
async fn leave_to_other_host(context: &DeliveryContext<'_, '_>) -> Option<Step> {
    let (Endpoint { config, rules, rollout, gate, .. }, arrival) = (context.claim.endpoint, context.facts.arrival());
    let if_not_ready = || machine::decide(rules, arrival, &Known { claim: Claim::NotReady, ..context.known.clone() });
    if !rollout.has_peers(&config.name) || if_not_ready() != Next::PutBack {
        return None;
    }
    match rollout.is_claimed_elsewhere(config, arrival).await {
        Ok(false) => None,
        Ok(true) => {
            let delay = context.claim.claim.leave_to_other_hosts(config.back_off);
            context.observer.put_back("left to a host that has a handler for this type".to_owned(), delay);
            Some(Step::release(delay))
        }
        Err(error) => {
            gate.log(&config.name, &error);
            Some(Step::release(config.back_off))
        }
    }
}
