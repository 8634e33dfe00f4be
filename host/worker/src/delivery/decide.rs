//! Step 1: finds out whether a message needs a run.

use sprag_core::{
    effect::Commit,
    machine::{self, Claim, Known, Next},
};
use sprag_engine::{CommitError, commit_error};

use super::{context::DeliveryContext, runner::Runner};
use crate::{calls, context::Step, endpoint::Endpoint};

pub(super) enum Decision<'m> {
    /// Decided without a run, such as a duplicate or a message to park.
    Commit(Commit),
    Run {
        runner: Runner<'m>,
        attempt: u32,
    },
    /// The message cannot be decided now.
    Stop(Step),
}

pub(super) async fn decide<'m>(context: &mut DeliveryContext<'_, 'm>) -> Result<Decision<'m>, CommitError> {
    let (Endpoint { config, rules, .. }, arrival) = (context.claim.endpoint, context.facts.arrival());
    if context.known.claim == Claim::Nobody
        // A service's types are those of its workers on all hosts.
        && config.service.is_none()
        && let Some(step) = Box::pin(leave_to_other_host(context)).await
    {
        return Ok(Decision::Stop(step));
    }
    loop {
        let known = Known { call: context.call(), ..context.known.clone() };
        let run = match (machine::decide(rules, arrival, &known), Runner::of(context)) {
            (Next::Commit(commit), _) => return Ok(Decision::Commit(commit)),
            (Next::Run { attempt }, Some(runner)) => Decision::Run { runner, attempt },
            (Next::Run { .. } | Next::PutBack, _) => return Ok(Decision::Stop(Step::release(config.back_off))),
            (Next::Drain, _) => return Ok(Decision::Stop(Step::Drain)),
        };
        let Some((reservation, call)) = machine::reserve_call(rules, arrival, &known).zip(known.call) else {
            return Ok(run);
        };
        // The record gets a new version, so the decision is made again.
        let reserving = calls::reserve(config, context.observer.fence, call, reservation);
        let reserved = Box::pin(reserving).await.map_err(commit_error)?;
        context.reserved = Some(Box::new(reserved));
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
