//! Compares the effects and the answers with what the functions saw and did.

use std::collections::{BTreeMap, BTreeSet};

use sprag_api::call::{Answer, CallState};
use sprag_core::workflow::{Phase, Resolution};

use super::{
    evidence::Evidence,
    plan::{BILL, Order, PAY, Plan, RELEASE, RESERVE, SHIP, TryResult},
    program::{COMPENSATED, SHIPPED},
    record::Try,
};
use crate::fake_workflow::{INVOICE, SHIPMENT, Seen, document, text_of};

/// The error is the violation.
type Check = Result<(), String>;

pub(super) fn violations(plan: &Plan, evidence: &Evidence, answers: &BTreeMap<String, CallState>) -> Vec<String> {
    let mut checks = vec![check_effects(evidence), check_keys(evidence)];
    for order in &plan.orders {
        for session in [order.id.clone(), order.shipment_session()] {
            checks.push(check_replays(evidence, &session));
            checks.push(check_step_outcomes(evidence, &session));
        }
        checks.push(check_end(evidence, order, answers.get(&order.id)));
        checks.push(check_signal(evidence, order));
        checks.push(check_callees(evidence, order));
        checks.push(check_decision_version(evidence, order));
        checks.push(check_versions(evidence, order));
    }
    checks.into_iter().filter_map(Result::err).collect()
}

fn check_effects(evidence: &Evidence) -> Check {
    let Evidence { record, written, published, .. } = evidence;
    if written != published {
        return Err(format!("effects: the state has {written:?}, but the published messages are {published:?}"));
    }
    for tried in &record.tries {
        let label = tried.label();
        if tried.follows_commit {
            return Err(format!("steps: {label} began after its step had committed"));
        }
        if !evidence.has_committed(tried) {
            continue;
        }
        if tried.result != Some(TryResult::Done) {
            return Err(format!("effects: {label} has committed, but its result is {:?}", tried.result));
        }
        if evidence.commit_of(&tried.session, &tried.step).is_some_and(|first| first.number != tried.number) {
            return Err(format!("effects: {label} is the second commit of its step"));
        }
    }
    Ok(())
}

fn check_keys(evidence: &Evidence) -> Check {
    // Such a try has sent no request, and may belong to a start that did not commit.
    let counts = |tried: &&Try| !tried.is_ahead || evidence.has_committed(tried);
    let tries = Vec::from_iter(evidence.record.tries.iter().filter(counts));
    for (index, one) in tries.iter().enumerate() {
        for other in &tries[..index] {
            let (Some(key), Some(other_key)) = (&one.key, &other.key) else { continue };
            let is_same_step = one.is_of(&other.session, &other.step);
            if is_same_step != (key == other_key) {
                return Err(format!("keys: {} has {key}, and {} has {other_key}", one.label(), other.label()));
            }
        }
    }
    Ok(())
}

fn check_replays(evidence: &Evidence, session: &str) -> Check {
    let history = evidence.history(session);
    for seen in evidence.committed_views(session) {
        if let Some((one, other)) = seen.iter().zip(history).find(|(one, other)| one != other) {
            return Err(format!("replay: one instance of {session} saw {one:?} where another saw {other:?}"));
        }
    }
    let views: Vec<_> = evidence.record.views.iter().filter(|view| view.session == session).collect();
    for replay in views.iter().filter(|view| view.is_replay) {
        if !views.iter().any(|view| !view.is_replay && view.seen == replay.seen) {
            return Err(format!("replay: {session} replayed {:?}, which no first run saw", replay.seen.last()));
        }
    }
    Ok(())
}

/// A step that returned has the effects of that very try, and any other has none.
fn check_step_outcomes(evidence: &Evidence, session: &str) -> Check {
    for seen in evidence.history(session) {
        let Some(step) = seen.operation.strip_prefix("step ") else { continue };
        let result = match &seen.resolution {
            Resolution::Returned(Some(value)) => Some(text_of(value).trim_end().to_owned()),
            _ => None,
        };
        let committed = evidence.commit_of(session, step).map(Try::label);
        if result != committed {
            return Err(format!("effects: {session} got {result:?} from {step}, but {committed:?} has committed"));
        }
    }
    Ok(())
}

fn check_end(evidence: &Evidence, order: &Order, answer: Option<&CallState>) -> Check {
    let id = &order.id;
    let end = match (evidence.commit_of(id, SHIP), evidence.commit_of(id, RELEASE)) {
        (Some(_), Some(_)) => return Err(format!("end: {id} is both shipped and compensated")),
        (Some(_), None) => Some(SHIPPED),
        (None, Some(_)) => Some(COMPENSATED),
        (None, None) => None,
    };
    let phase = evidence.phase(id);
    // A skip can end the workflow between its last step and its return.
    let result = end.filter(|end| phase == Some(&Phase::Completed(Some(document(end)))));
    let is_skipped = evidence.record.skipped.contains(id) && !matches!(phase, Some(Phase::Completed(_)));
    // The function does not catch an error of its first step, before which it has nothing to compensate.
    let is_cancelled = matches!(phase, Some(Phase::Cancelled(_))) && evidence.commit_of(id, RESERVE).is_none();
    if result.is_none() && !is_skipped && !is_cancelled {
        return Err(format!("end: the steps of {id} have left it {end:?}, and its workflow is {phase:?}"));
    }
    let is_right = match (answer, result) {
        (None, _) => !order.is_call,
        (Some(CallState::Answered(Answer::Completed(Some(reply)))), Some(result)) => reply.body == result,
        (Some(CallState::Answered(Answer::Failed { outcome, .. })), None) => outcome.is_final(),
        (Some(_), _) => false,
    };
    if !is_right {
        return Err(format!("answers: {id} has ended as {result:?}, but its caller reads {answer:?}"));
    }
    Ok(())
}

fn check_signal(evidence: &Evidence, order: &Order) -> Check {
    let Evidence { record, .. } = evidence;
    let id = &order.id;
    let [_start, _, joined, outcomes @ ..] = evidence.history(id) else { return Ok(()) };
    if outcomes.iter().filter(|seen| matches!(seen.resolution, Resolution::Received(_))).count() > 1 {
        return Err(format!("signals: {id} has received its decision twice"));
    }
    let deadline = joined.at.after(order.timeout);
    let is_in_time = record.decisions_accepted.get(id).is_some_and(|at| *at < deadline);
    let is_late = record.decisions_sent.get(id).is_none_or(|at| *at > deadline);
    match outcomes.first().map(|seen| &seen.resolution) {
        Some(Resolution::Elapsed) if is_in_time && !record.skipped.contains(id) => {
            Err(format!("signals: {id} timed out at {deadline}, although its decision had arrived"))
        }
        Some(Resolution::Received(_)) if is_late => {
            Err(format!("signals: {id} received a decision that was not sent by its timeout at {deadline}"))
        }
        _ => Ok(()),
    }
}

/// A function must not see a failure that an operator then repairs.
fn check_callees(evidence: &Evidence, order: &Order) -> Check {
    let is_delivered = matches!(evidence.phase(&order.shipment_session()), Some(Phase::Completed(_)));
    let is_billed = evidence.commit_of(&order.invoice_session(), BILL).is_some();
    for (callee, has_succeeded) in [(SHIPMENT, is_delivered), (INVOICE, is_billed)] {
        let Some(seen) = answer_of(evidence.history(&order.id), callee) else { continue };
        if callee == INVOICE && order.shields_invoice && matches!(seen, Resolution::Cancelled(_)) {
            return Err(format!("calls: the cancellation of {} has reached a shielded call", order.id));
        }
        if matches!(seen, Resolution::Returned(_)) != has_succeeded {
            let truth = if has_succeeded { "has succeeded" } else { "has not succeeded" };
            return Err(format!("calls: {} got {seen:?} from {callee}, which {truth}", order.id));
        }
    }
    Ok(())
}

pub(super) fn answer_of<'a>(history: &'a [Seen], callee: &str) -> Option<&'a Resolution<String>> {
    let prefix = format!("call {callee} ");
    history.iter().find(|seen| seen.operation.starts_with(&prefix)).map(|seen| &seen.resolution)
}

/// Version 3 waits for the decision with other operations, so it shares no such journal with the other versions.
fn check_decision_version(evidence: &Evidence, order: &Order) -> Check {
    let views = Vec::from_iter(evidence.record.views.iter().filter(|it| it.session == order.id && !it.is_replay));
    // The wait follows the start, the first step and the sleep.
    for view in views.iter().filter(|view| view.seen.len() > 3) {
        if view.seen[3].operation.starts_with("step ") {
            continue;
        }
        if !views.iter().any(|it| it.seen == view.seen[..3] && (it.version == 3) == (view.version == 3)) {
            return Err(format!("versions: {} has run on version {}, which does not fit", order.id, view.version));
        }
    }
    Ok(())
}

/// The versions differ after the payment, so only one of them may have continued from there.
fn check_versions(evidence: &Evidence, order: &Order) -> Check {
    let payment = format!("step {PAY}");
    let is_paid = |seen: &Seen| seen.operation == payment && matches!(seen.resolution, Resolution::Returned(_));
    // A cancelled call may not have been sent, but an answer proves that the call was committed.
    let is_answer =
        |seen: &Seen| seen.operation.starts_with("call ") && !matches!(seen.resolution, Resolution::Cancelled(_));
    let mut versions = BTreeSet::new();
    for tried in &evidence.record.tries {
        let is_committed = evidence.has_committed(tried) && tried.seen.iter().any(is_paid);
        let is_bound = tried.session == order.id && (is_committed || tried.seen.iter().any(is_answer));
        if is_bound || tried.session == order.invoice_session() {
            versions.insert(tried.version);
        }
    }
    if versions.len() > 1 {
        return Err(format!("versions: {} has run on two versions after its payment", order.id));
    }
    Ok(())
}
