//! Short programs with exact times. Each lists the steps that must run, in the order of their start, and its end.

use std::collections::BTreeSet;

use serde_json::json;

use crate::{
    case::{
        CANCELLED, Case, Id, Lock, Message, Millis, Node, Operation, Program, Receive, Remedy, Signal, Step, TIMED_OUT,
    },
    facts::Facts,
    function::Join,
    protocol::Reply,
    reference::{self, Run},
    timing::Timing,
};

const CANCEL: &str = "Cancel";

#[derive(Default)]
struct Builder {
    /// An id is an index into this list, from 1.
    names: Vec<&'static str>,
    facts: Facts,
}

impl Builder {
    fn id(&mut self, name: &'static str) -> Id {
        self.names.push(name);
        self.names.len() as Id
    }

    fn step(&mut self, name: &'static str, duration: Millis) -> Node {
        self.any_step(name, duration, true)
    }

    fn shielded_step(&mut self, name: &'static str, duration: Millis) -> Node {
        self.any_step(name, duration, false)
    }

    /// It fails if its name ends with `!`.
    fn any_step(&mut self, name: &'static str, duration: Millis, is_cancellable: bool) -> Node {
        let id = self.id(name);
        self.facts.durations.insert(id, duration);
        Node::Run(Operation::Step(Step {
            id,
            name: name.to_owned(),
            has_arguments: false,
            has_request: true,
            is_flaky: false,
            is_cancellable,
            failure: name.ends_with('!').then(|| name.to_owned()),
            undo: None,
        }))
    }

    /// Its first try fails if its name ends with `?`.
    fn undoable_step(&mut self, name: &'static str, duration: Millis, undo: &'static str) -> Node {
        let [Node::Run(Operation::Step(step)), Node::Run(Operation::Step(undo))] =
            [self.step(name, duration), self.shielded_step(undo, 1)]
        else {
            panic!("both are steps")
        };
        Node::Run(Operation::Step(Step { is_flaky: name.ends_with('?'), undo: Some(undo.into()), ..step }))
    }

    fn receive(&mut self, event_type: &'static str, timeout: Option<Millis>) -> Node {
        let id = self.id(event_type);
        Node::Run(Operation::Receive(Receive { id, event_types: vec![event_type], timeout, ..Receive::default() }))
    }

    fn scope(&mut self, body: Node, timeout: Option<Millis>, is_cancellable: bool) -> Node {
        Node::Scope { id: self.id("scope"), body: body.into(), timeout, is_cancellable }
    }

    /// Asserts that every allowed run has this summary, and returns the first.
    fn check(&self, body: Node, inputs: &[(Millis, &'static str)], expected: &str) -> Run {
        let case = self.case(body, inputs);
        let timing = Timing::instant(&case);
        let runs: Result<Vec<Run>, _> = reference::runs(&case, Join::Continues, &timing, &self.facts).collect();
        let runs = runs.expect("the program ends");
        assert_eq!(BTreeSet::from_iter(runs.iter().map(|run| self.summarise(run))), [expected.to_owned()].into());
        runs[0].clone()
    }

    fn case(&self, body: Node, inputs: &[(Millis, &'static str)]) -> Case {
        let mut messages = vec![(0, Message::Start(0))];
        for (id, &(time, event_type)) in (100..).zip(inputs) {
            let signal = Message::Signal(Signal { id, event_type, group: None, is_json: true });
            messages.push((time, if event_type == CANCEL { Message::Cancel } else { signal }));
        }
        let programs = vec![Program { body, restart: None }];
        Case { programs, messages, failure: None, remedy: Remedy::None, last_id: self.names.len() as Id }
    }

    fn summarise(&self, run: &Run) -> String {
        let tries = BTreeSet::from_iter(&run.tries);
        let mut parts = Vec::from_iter(tries.iter().map(|(_, id)| self.names[*id as usize - 1].to_owned()));
        parts.push(match (&run.failure, &run.outcome.result) {
            (Some(kind), _) => format!("failed: {kind}"),
            (None, Some(_)) => "completed".to_owned(),
            (None, None) => "cancelled".to_owned(),
        });
        parts.join(", ")
    }
}

fn seq<const N: usize>(nodes: [Node; N]) -> Node {
    Node::Seq(nodes.into())
}

fn all<const N: usize>(nodes: [Node; N]) -> Node {
    Node::All(nodes.into())
}

fn catch(body: Node, only: Option<&'static str>, catch: Node) -> Node {
    Node::Catch { body: body.into(), catch: catch.into(), only, rethrows: false }
}

fn finally(body: Node, cleanup: Node) -> Node {
    Node::Finally { body: body.into(), cleanup: cleanup.into() }
}

#[test]
fn a_cancellation_stops_a_row_of_steps() {
    let mut w = Builder::default();
    let body = seq([w.step("check", 5), w.step("pay", 1)]);
    w.check(body, &[(2, CANCEL)], "check, cancelled");
}

#[test]
fn a_cancellation_stops_a_job_behind_a_lock() {
    let mut w = Builder::default();
    let lock = Lock { id: w.id("lock"), size: 1, style: "chain" };
    let jobs = [w.receive("Approved", None), w.step("charge", 1)].map(|job| Node::Locked(lock, job.into()));
    w.check(all(jobs), &[(2, CANCEL)], "cancelled");
}

#[test]
fn a_cancellation_stops_later_batches_although_errors_are_ignored() {
    let mut w = Builder::default();
    let batches = ["first", "pay"].map(|name| catch(w.step(name, 5), None, seq([])));
    w.check(seq(batches), &[(2, CANCEL)], "first, completed");
}

#[test]
fn every_branch_finishes_its_compensation() {
    let mut w = Builder::default();
    let names = [("charge 1", "void 1", 5, "refund 1"), ("charge 2", "void 2", 10, "refund 2")];
    let branches = names.map(|(charge, void, duration, refund)| {
        let charge = w.step(charge, 1);
        let body = w.receive("Done", None).into();
        let catch = seq([w.shielded_step(void, duration), w.shielded_step(refund, 1)]).into();
        seq([charge, Node::Catch { body, catch, only: None, rethrows: true }])
    });
    w.check(all(branches), &[(9, CANCEL)], "charge 1, charge 2, void 1, void 2, refund 1, refund 2, cancelled");
}

#[test]
fn a_deadline_cancels_its_scope_whose_finally_runs_first() {
    let mut w = Builder::default();
    let work = finally(seq([w.step("pick", 9), w.step("ship", 1)]), w.shielded_step("release", 1));
    let body = seq([catch(w.scope(work, Some(3), true), Some(TIMED_OUT), seq([])), w.step("apologise", 1)]);
    w.check(body, &[], "pick, release, apologise, completed");
}

#[test]
fn a_result_after_the_deadline_is_not_lost() {
    let mut w = Builder::default();
    let charge = w.step("charge", 9);
    let body = w.scope(charge, Some(3), true);
    assert_eq!(w.check(body, &[], "charge, completed").outcome.result, Some(json!(1)));
}

#[test]
fn a_failed_join_in_a_scope_ends_its_other_branches_before_the_undo() {
    let mut w = Builder::default();
    let join = all([w.step("flight!", 2), seq([w.step("quote", 5), w.step("hotel", 1)])]);
    let undo = seq([w.step("undo", 1), Node::Run(Operation::Sleep { id: w.id("sleep"), delay: 20 })]);
    let body = catch(w.scope(join, None, true), None, undo);
    w.check(body, &[], "flight!, quote, undo, completed");
}

#[test]
fn a_wait_that_has_timed_out_takes_no_signal() {
    let mut w = Builder::default();
    let [first, second] = [(); 2].map(|()| seq([w.receive("Approved", Some(10)), w.step("remind", 1)]));
    let body = seq([first, second, w.receive("Approved", Some(10))]);
    let run = w.check(body, &[(25, "Approved")], "remind, remind, completed");
    assert_eq!(run.outcome.result, Some(json!([[null, 2], [null, 4], { "id": 100 }])));
}

#[test]
fn work_continues_beside_a_wait() {
    let mut w = Builder::default();
    let id = w.id("fulfil");
    let fulfil = Node::Spawn(id, seq([w.step("pick", 9), w.step("ship", 1)]).into());
    let wait = Node::Wait { id: w.id("timer"), branches: vec![id], timeout: Some(3) };
    let body = seq([fulfil, wait, w.step("apologise", 1), Node::Await(id)]);
    w.check(body, &[], "pick, apologise, ship, completed");
}

#[test]
fn a_catch_knows_of_a_step_that_was_running() {
    let mut w = Builder::default();
    let flight = seq([w.step("flight", 9), Node::Push(w.shielded_step("undo flight", 1).into())]);
    let body = catch(all([flight, w.step("hotel!", 2)]), None, Node::Undo);
    w.check(body, &[], "flight, hotel!, undo flight, completed");
}

#[test]
fn a_compensation_can_have_a_deadline_and_one_shield() {
    let mut w = Builder::default();
    let refund = seq([w.step("refund", 1), w.receive("Refunded", None)]);
    let cleanup = catch(w.scope(refund, Some(10), false), Some(TIMED_OUT), seq([]));
    let body = finally(w.receive("Approved", None), cleanup);
    assert_eq!(w.check(body, &[(2, CANCEL)], "refund, cancelled").ended_at, 12);
}

#[test]
fn a_failed_compensation_of_another_branch_fails_the_workflow() {
    let mut w = Builder::default();
    let body = all([w.receive("A", None), catch(w.receive("B", None), None, w.shielded_step("refund!", 5))]);
    w.check(body, &[(2, CANCEL)], "refund!, failed: refund!");
}

#[test]
fn a_failed_compensation_in_a_nested_scope_fails_the_workflow() {
    let mut w = Builder::default();
    let first = w.receive("A", None);
    let second = catch(w.receive("B", None), None, w.shielded_step("refund!", 5));
    let body = all([first, w.scope(second, None, true)]);
    w.check(body, &[(2, CANCEL)], "refund!, failed: refund!");
}

#[test]
fn a_loop_that_catches_timeouts_ends_when_it_is_cancelled() {
    let mut w = Builder::default();
    let rounds = [(); 3].map(|()| {
        let receive = w.receive("A", None);
        catch(w.scope(receive, Some(10), true), Some(TIMED_OUT), w.step("remind", 1))
    });
    w.check(seq(rounds), &[(15, CANCEL)], "remind, cancelled");
}

#[test]
fn two_open_receives_take_two_signals() {
    let mut w = Builder::default();
    let body = seq([all([w.receive("Approved", None), w.receive("Approved", None)]), w.step("pay", 1)]);
    assert_eq!(w.check(body, &[(1, "Approved"), (5, "Approved")], "pay, completed").ended_at, 6);
}

#[test]
fn an_outer_cancellation_is_not_a_timeout() {
    let mut w = Builder::default();
    let work = finally(w.receive("A", None), w.shielded_step("release", 9));
    let body = catch(w.scope(work, Some(3), true), Some(TIMED_OUT), w.shielded_step("remind", 1));
    w.check(body, &[(5, CANCEL)], "release, cancelled");
}

#[test]
fn observed_replies_that_break_a_rule_have_no_run() {
    let mut w = Builder::default();
    let body = catch(seq([w.receive("A", None), w.step("pay", 0)]), Some(CANCELLED), w.step("refund", 0));
    let case = w.case(body, &[(2, CANCEL)]);
    let timing = Timing { is_instant: false, ..Timing::instant(&case) };
    for (refund, is_allowed) in [(Reply::Cancelled, true), (Reply::Value(json!(3)), false)] {
        let facts = Facts { replies: [(0, vec![(1, Reply::Cancelled), (3, refund)])].into(), ..Facts::default() };
        assert_eq!(reference::runs(&case, Join::Continues, &timing, &facts).any(|run| run.is_ok()), is_allowed);
    }
}

#[test]
fn a_cancellation_can_replace_the_signal_on_which_a_function_has_failed() {
    let mut w = Builder::default();
    let second = catch(w.receive("A", None), Some(CANCELLED), w.shielded_step("release", 1));
    let body = Node::Settle(vec![w.step("charge!", 1), second]);
    let case = w.case(body, &[(5, "A"), (9, CANCEL)]);
    let timing = Timing::instant(&case);
    let runs = reference::runs(&case, Join::Continues, &timing, &w.facts).map(|run| run.expect("the program ends"));
    let summaries = BTreeSet::from_iter(runs.map(|run| w.summarise(&run)));
    assert!(summaries.contains("charge!, release, failed: charge!"), "{summaries:?}");
}

#[test]
fn a_cancelled_workflow_undoes_in_reverse_order_of_outcomes() {
    let mut w = Builder::default();
    let bookings = all([w.undoable_step("flight", 9, "undo flight"), w.undoable_step("hotel", 5, "undo hotel")]);
    let body = seq([bookings, w.undoable_step("car", 1, "undo car")]);
    w.check(body, &[(2, CANCEL)], "flight, hotel, undo flight, undo hotel, cancelled");
}

#[test]
fn a_tried_step_with_an_undo_reaches_its_outcome_and_delays_no_error() {
    let mut w = Builder::default();
    let body = all([w.undoable_step("pay?", 1, "refund"), finally(w.receive("A", None), w.shielded_step("mail", 1))]);
    w.check(body, &[(5, CANCEL)], "pay?, mail, pay?, refund, cancelled");
}

#[test]
fn a_failed_scope_undoes_its_own_work_before_it_throws() {
    let mut w = Builder::default();
    let order = w.undoable_step("order", 1, "undo order");
    let flight = w.undoable_step("flight?", 1, "undo flight");
    let bookings = all([w.scope(flight, None, true), w.undoable_step("hotel!", 2, "undo hotel")]);
    let body = seq([order, catch(w.scope(bookings, None, true), None, w.step("apologise", 1))]);
    w.check(body, &[], "order, flight?, hotel!, flight?, undo flight, apologise, completed");
}

#[test]
fn a_late_failure_undoes_a_scope_whose_body_has_returned() {
    let mut w = Builder::default();
    let audit = Node::Spawn(w.id("branch"), w.shielded_step("audit!", 9).into());
    let work = seq([audit, w.undoable_step("pay", 1, "refund")]);
    let body = catch(w.scope(work, None, true), None, seq([]));
    w.check(body, &[], "audit!, pay, refund, completed");
}

#[test]
fn a_failed_workflow_undoes_only_once_it_is_cancelled() {
    for (inputs, undo) in [(&[][..], ""), (&[(9, CANCEL)], "refund, ")] {
        let mut w = Builder::default();
        let body = seq([w.undoable_step("pay", 1, "refund"), finally(w.step("ship!", 1), w.step("mail", 1))]);
        w.check(body, inputs, &format!("pay, ship!, mail, {undo}failed: ship!"));
    }
}

#[test]
fn a_function_that_returns_undoes_nothing() {
    let mut w = Builder::default();
    let body = seq([w.undoable_step("pay", 1, "refund"), catch(w.receive("A", None), None, seq([]))]);
    w.check(body, &[(5, CANCEL)], "pay, completed");
}

#[test]
fn a_scope_drops_only_the_undos_that_it_holds() {
    let mut w = Builder::default();
    let order = w.undoable_step("order", 1, "undo order");
    let inner = seq([w.undoable_step("pay", 1, "refund"), Node::DropUndos, w.undoable_step("pack", 1, "unpack")]);
    let body = seq([order, w.scope(inner, None, true), w.receive("A", None)]);
    w.check(body, &[(9, CANCEL)], "order, pay, pack, unpack, undo order, cancelled");
}
