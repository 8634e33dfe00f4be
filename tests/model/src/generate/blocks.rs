//! The parts of a generated program: scopes, joins, pools, calls and compensations.

use std::mem::take;

use super::{Generator, run};
use crate::case::{BROKEN, CANCELLED, Call, DECLINED, Lock, Millis, Node, Operation, Remedy, Step, TIMED_OUT};

const TIMEOUTS: [Millis; 5] = [50, 250, 450, 850, 1_550];
/// Only a lock of size 1 can have the first style.
const LOCK_STYLES: [&str; 4] = ["chain", "queue", "reversed", "jobs"];
const MAX_DEPTH: u32 = 2;

/// The code around a node.
#[derive(Clone, Copy, Default)]
pub(super) struct Place {
    pub(super) depth: u32,
    /// A timeout or a cancellation is certain to end its waits.
    pub(super) is_bounded: bool,
}

impl Place {
    pub(super) fn nested(self) -> Self {
        Self { depth: self.depth + 1, ..self }
    }
}

impl Generator {
    pub(super) fn block(&mut self, place: Place) -> Node {
        if place.depth >= MAX_DEPTH {
            return self.job(place);
        }
        let inner = place.nested();
        match self.below(15) {
            0 => self.job(place),
            1..=3 => {
                let body = self.block(Place { is_bounded: true, ..inner });
                self.with_deadline(body, true)
            }
            4 | 5 => {
                let branches = (0..2 + self.below(2)).map(|_| self.saga(inner)).collect();
                self.any_join(branches)
            }
            6 | 7 => self.pool(None, inner),
            8 => self.background_work(inner),
            9 => self.undo_list(None, inner),
            10 => self.shielded_block(inner),
            11 => {
                let parts = vec![self.block(inner), self.block(inner)];
                self.any_join(parts)
            }
            12 if self.options.drops_futures => {
                let parts = vec![self.block(inner), self.any_wait(inner)];
                Node::Seq(vec![Node::Race(parts), self.edited_step()])
            }
            13 if self.declares_undos => {
                Node::Seq(vec![self.block(inner), self.shielded_step(), Node::DropUndos, self.job(inner)])
            }
            _ => {
                let outer = Node::Outer(self.job(inner).into());
                let parts = vec![outer, self.job(Place { is_bounded: true, ..inner })];
                self.with_deadline(Node::Settle(parts), true)
            }
        }
    }

    fn job(&mut self, place: Place) -> Node {
        match self.below(10) {
            0 => self.edited_step(),
            1 => self.any_wait(place),
            2 => Node::Seq(vec![self.edited_step(), self.edited_step()]),
            3 => Node::Seq(vec![self.edited_step(), self.any_wait(place)]),
            4 => self.call(None),
            5 => self.saga(place),
            6 => Node::Seq(vec![self.any_wait(place), self.any_wait(place)]),
            7 => self.payment_loop(),
            _ => Node::Seq(vec![self.any_wait(place), self.edited_step()]),
        }
    }

    /// Steps of one name, as in a loop over a set whose order another build changes.
    fn payment_loop(&mut self) -> Node {
        let first = Step { has_arguments: true, ..self.step() };
        let second = Step { id: self.id(), undo: self.undo(&first.name, first.has_request), ..first.clone() };
        let nodes = vec![run(first), Node::Run(self.sleep()), run(second)];
        if !self.options.changes_steps {
            return Node::Seq(nodes);
        }
        let reversed = Node::Seq(nodes.iter().rev().cloned().collect());
        Node::Edit { id: self.id(), old: Node::Seq(nodes).into(), new: reversed.into() }
    }

    /// A child gets no signals, so it only sleeps.
    fn any_wait(&mut self, place: Place) -> Node {
        if self.signal_types.is_empty() {
            return Node::Run(self.sleep());
        }
        match self.below(10) {
            0 => Node::Shielded(self.wait()),
            1..=3 if place.is_bounded => Node::Run(self.receive(false)),
            _ => Node::Run(self.wait()),
        }
    }

    fn any_join(&mut self, parts: Vec<Node>) -> Node {
        if self.one_in(2) { Node::All(parts) } else { Node::Settle(parts) }
    }

    pub(super) fn scope(&mut self, body: Node, timeout: Option<Millis>, is_cancellable: bool) -> Node {
        Node::Scope { id: self.id(), body: body.into(), timeout, is_cancellable }
    }

    fn with_deadline(&mut self, body: Node, is_cancellable: bool) -> Node {
        let timeout = self.pick(&TIMEOUTS);
        let scope = self.scope(body, Some(timeout), is_cancellable);
        catch(scope, self.edited_step(), Some(TIMED_OUT), false)
    }

    fn shielded_block(&mut self, place: Place) -> Node {
        let has_deadline = self.one_in(2);
        let body = self.block(Place { is_bounded: has_deadline, ..place });
        if has_deadline { self.with_deadline(body, false) } else { self.scope(body, None, false) }
    }

    fn shielded_step(&mut self) -> Node {
        let step = Step { is_cancellable: false, ..self.step() };
        self.edit_step(step)
    }

    /// A compensation. Sometimes its author has forgotten the shield.
    pub(super) fn shielded_work(&mut self) -> Node {
        match self.below(8) {
            0 => self.edited_step(),
            1 => Node::Seq(vec![Node::Shielded(self.sleep()), self.shielded_step()]),
            2 => Node::Seq(vec![self.shielded_step(), self.shielded_step()]),
            3 => self.shielded_block(Place { depth: MAX_DEPTH, is_bounded: false }),
            _ => self.shielded_step(),
        }
    }

    fn with_cleanup(&mut self, body: Node) -> Node {
        let cleanup = self.shielded_work();
        match self.below(3) {
            0 => Node::Finally { body: body.into(), cleanup: cleanup.into() },
            1 => catch(body, cleanup, None, true),
            _ => catch(body, cleanup, Some(CANCELLED), true),
        }
    }

    /// A step, and a wait whose cancellation undoes it.
    fn saga(&mut self, place: Place) -> Node {
        let step = self.edited_step();
        let wait = self.any_wait(place);
        Node::Seq(vec![step, self.with_cleanup(wait)])
    }

    fn pool(&mut self, extra_job: Option<Node>, place: Place) -> Node {
        let size = self.pick(&[1, 1, 2]);
        let style = self.pick(&LOCK_STYLES[size - 1..]);
        let lock = Lock { id: self.id(), size, style };
        let mut jobs = Vec::from_iter((0..size + 1).map(|_| self.job(place)));
        if let Some(job) = extra_job {
            jobs.insert(self.below(jobs.len()), job);
        }
        self.any_join(jobs.into_iter().map(|job| Node::Locked(lock, job.into())).collect())
    }

    /// Acts while branches continue. The end of a scope or of the function cancels those that nothing awaits.
    fn background_work(&mut self, place: Place) -> Node {
        let branches = Vec::from_iter((0..=self.below(2)).map(|_| self.id()));
        let mut nodes = Vec::from_iter(branches.iter().map(|id| Node::Spawn(*id, self.job(place).into())));
        let timeout = (branches.len() == 1 || self.one_in(2)).then(|| self.pick(&TIMEOUTS));
        nodes.push(Node::Wait { id: self.id(), branches: branches.clone(), timeout });
        nodes.push(self.edited_step());
        nodes.extend(self.one_in(2).then(|| Node::Await(branches[0])));
        if self.one_in(2) { self.scope(Node::Seq(nodes), None, true) } else { Node::Seq(nodes) }
    }

    /// Books in parallel, and after an error undoes the bookings that it knows of.
    fn undo_list(&mut self, failing: Option<Node>, place: Place) -> Node {
        let mut parts = Vec::new();
        for _ in 0..2 {
            let mut booking = Vec::from_iter(self.one_in(2).then(|| self.any_wait(place)));
            booking.extend([self.edited_step(), Node::Push(self.shielded_step().into())]);
            parts.push(Node::Seq(booking));
        }
        let rethrows = failing.is_none();
        parts.push(failing.unwrap_or_else(|| self.any_wait(place)));
        catch(self.scope(Node::All(parts), None, true), Node::Undo, None, rethrows)
    }

    fn call(&mut self, failure: Option<&str>) -> Node {
        let step_names = take(&mut self.step_names);
        let signal_types = take(&mut self.signal_types);
        let second = match failure {
            Some(kind) => self.failing_step(kind, true),
            None => Node::Run(self.sleep()),
        };
        let body = Node::Seq(vec![self.edited_step(), second]);
        // A callee that has compensated its own failure cannot be repaired.
        let only = (failure == Some(BROKEN) || self.one_in(2)).then_some(CANCELLED);
        let rethrows = failure.is_some() || !self.one_in(4);
        let body = catch(body, self.shielded_work(), only, rethrows);
        let program = self.add_program(body, None);
        self.step_names = step_names;
        self.signal_types = signal_types;
        Node::Run(Operation::Call(Call {
            id: self.id(),
            program,
            is_cancellable: failure.is_some() || !self.one_in(5),
            undo: self.undo("call", true),
        }))
    }

    fn failing_step(&mut self, kind: &str, is_cancellable: bool) -> Node {
        run(Step { failure: Some(kind.to_owned()), is_flaky: false, is_cancellable, ..self.step() })
    }

    /// A `catch` handles [`DECLINED`]. [`BROKEN`] suspends the workflow, or fails it after a compensation.
    pub(super) fn failing_block(&mut self, kind: &str, remedy: Remedy, place: Place) -> Node {
        let inner = place.nested();
        let mut failing = if self.one_in(4) { self.call(Some(kind)) } else { self.failing_step(kind, true) };
        if self.one_in(3) {
            failing = Node::Seq(vec![self.any_wait(inner), failing]);
        }
        if self.declares_undos && self.one_in(2) {
            failing = Node::Seq(vec![self.edited_step(), failing]);
        }
        let body = match self.below(8) {
            0 => failing,
            1 => self.with_cleanup(failing),
            2 => self.with_deadline(failing, true),
            3 => self.pool(Some(failing), inner),
            4 if kind == DECLINED => return self.undo_list(Some(failing), inner),
            5 if remedy != Remedy::Cancel => self.failing_compensation(kind, inner),
            _ => {
                let mut parts = vec![self.job(inner)];
                parts.insert(self.below(2), failing);
                self.any_join(parts)
            }
        };
        let body = if self.one_in(2) { self.scope(body, None, true) } else { body };
        if kind == BROKEN { body } else { catch(body, self.shielded_work(), None, false) }
    }

    /// After a timeout or a cancellation, it fails when the join has already raised the other branch's error.
    fn failing_compensation(&mut self, kind: &str, place: Place) -> Node {
        let cleanup = self.failing_step(kind, false).into();
        let parts = vec![self.any_wait(place), Node::Finally { body: self.any_wait(place).into(), cleanup }];
        if kind == BROKEN && self.one_in(2) { Node::All(parts) } else { self.with_deadline(Node::All(parts), true) }
    }
}

pub(super) fn catch(body: Node, catch: Node, only: Option<&'static str>, rethrows: bool) -> Node {
    Node::Catch { body: body.into(), catch: catch.into(), only, rethrows }
}
