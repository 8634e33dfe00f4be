//! Counts the cases that the seeds must produce between them.

use sprag_core::workflow::{Phase, Resolution, kind};

use super::{
    checks::answer_of,
    evidence::Evidence,
    plan::{BILL, CHECKS, Order, PACK, Plan, RELEASE, SHIP, TryResult},
    program::FAILURE_KIND,
    record::Try,
};
use crate::{
    fake_workflow::{INVOICE, SHIPMENT},
    simulation::trace::Trace,
};

pub(super) const ALL: [&str; 23] = [
    "shipped order",
    "compensated order",
    "skipped order",
    "signal before the start",
    "signal after the timeout",
    "missing signal",
    "retried step",
    "resubmitted step",
    "step that gave up",
    "cancelled order",
    "cancelled child",
    "dismissed callee",
    "repaired callee",
    "move to version 2",
    "move back to version 1",
    "step on a stored version",
    "shared move to a version that no longer serves",
    "split journal",
    "retracted failure",
    "cancelled order with a shielded call",
    "step that shares a commit",
    "step that shares the commit of its start",
    "failure ahead of a commit",
];

pub(super) fn count(plan: &Plan, evidence: &Evidence, trace: &Trace) {
    for order in &plan.orders {
        for (name, has_occurred) in cases(plan, evidence, order) {
            if has_occurred {
                trace.count(name);
            }
        }
    }
}

fn cases(plan: &Plan, evidence: &Evidence, order: &Order) -> [(&'static str, bool); 23] {
    let id = order.id.as_str();
    let history = evidence.history(id);
    let tries: Vec<&Try> = evidence.record.tries.iter().filter(|tried| tried.session == id).collect();
    let commits: Vec<&Try> = tries.iter().copied().filter(|tried| evidence.has_committed(tried)).collect();
    let has_recovered = |session: &str, step: &str, result: TryResult| {
        let has_result = |tried: &Try| tried.is_of(session, step) && tried.result == Some(result);
        evidence.commit_of(session, step).is_some() && evidence.record.tries.iter().any(has_result)
    };
    let has_moved = |from: u8, to: u8| commits.windows(2).any(|pair| pair[0].version == from && pair[1].version == to);
    let is_late_move = |pair: &[&Try]| pair[0].version == 1 && pair[1].version == 2 && pair[1].serving == 3;
    let has_kind = |resolution: &Resolution<String>, expected: &str| match resolution {
        Resolution::Failed(failure) => failure.kind == expected,
        _ => false,
    };
    let accepted_at = evidence.record.decisions_accepted.get(id);
    let is_early = accepted_at.zip(history.first()).is_some_and(|(at, start)| *at < start.at);
    let decision = history.get(3).map(|seen| &seen.resolution);
    let has_timed_out = matches!(decision, Some(Resolution::Elapsed));
    let mut answers = [SHIPMENT, INVOICE].into_iter().filter_map(|callee| answer_of(history, callee));
    let is_repaired = has_recovered(&order.shipment_session(), PACK, TryResult::Failed)
        || has_recovered(&order.invoice_session(), BILL, TryResult::Failed);
    let workflow = evidence.workflows.iter().find(|workflow| workflow.session.as_str() == id);
    let is_cancelled = workflow.is_some_and(|workflow| workflow.cancellation.is_some());
    let first_step_of_shipment = evidence.commit_of(&order.shipment_session(), CHECKS[0]);
    let is_invoiced = answer_of(history, INVOICE).is_some();
    [
        ("shipped order", evidence.commit_of(id, SHIP).is_some()),
        ("compensated order", evidence.commit_of(id, RELEASE).is_some()),
        ("skipped order", matches!(evidence.phase(id), Some(Phase::Failed(_)))),
        ("signal before the start", is_early && matches!(decision, Some(Resolution::Received(_)))),
        ("signal after the timeout", has_timed_out && accepted_at.is_some()),
        ("missing signal", has_timed_out && accepted_at.is_none()),
        ("retried step", commits.iter().any(|tried| has_recovered(id, &tried.step, TryResult::Error))),
        ("resubmitted step", commits.iter().any(|tried| has_recovered(id, &tried.step, TryResult::Failed))),
        ("step that gave up", history.iter().any(|seen| has_kind(&seen.resolution, kind::GAVE_UP))),
        ("cancelled order", history.iter().any(|seen| matches!(seen.resolution, Resolution::Cancelled(_)))),
        ("cancelled child", matches!(evidence.phase(&order.shipment_session()), Some(Phase::Cancelled(_)))),
        ("dismissed callee", answers.any(|answer| has_kind(answer, FAILURE_KIND))),
        ("repaired callee", is_repaired),
        ("move to version 2", has_moved(1, 2)),
        ("move back to version 1", has_moved(2, 1)),
        ("step on a stored version", commits.iter().any(|tried| tried.version != tried.serving)),
        ("shared move to a version that no longer serves", plan.shares_moves && commits.windows(2).any(is_late_move)),
        ("split journal", workflow.is_some_and(|workflow| workflow.journal.parts > 0)),
        ("retracted failure", workflow.is_some_and(|workflow| !workflow.journal.retracted.is_empty())),
        ("cancelled order with a shielded call", is_cancelled && order.shields_invoice && is_invoiced),
        ("step that shares a commit", commits.iter().any(|tried| tried.is_ahead)),
        ("step that shares the commit of its start", first_step_of_shipment.is_some_and(|tried| tried.is_ahead)),
        (
            "failure ahead of a commit",
            tries.iter().any(|tried| tried.is_ahead && tried.result == Some(TryResult::Error)),
        ),
    ]
}
