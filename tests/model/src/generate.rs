//! Draws a case from a seed. Every wait in it can end, and at most one operation fails.

pub mod edition2027;

use std::mem::take;

use crate::case::{
    BROKEN, Call, Case, DECLINED, ITEM, Id, LOCAL_STEP, Message, Millis, Node, OTHER, Operation, Program, ProgramId,
    Receive, Remedy, SCRIPT, SIGNAL_TYPES, Signal, Step,
};

/// All delays and times are multiples of 50 ms.
const DELAYS: [Millis; 5] = [0, 150, 350, 650, 1_250];
const TIMES: [Millis; 8] = [0, 100, 200, 200, 400, 600, 900, 1_400];
const START: Millis = 100;

/// The abilities of the test that will run the case.
#[derive(Debug, Clone, Copy, Default)]
pub struct Options {
    pub has_operator: bool,
    /// A second workflow may run in the session.
    pub shares_session: bool,
    pub inserts_steps: bool,
    /// A deployment also renames and reorders steps.
    pub changes_steps: bool,
    /// A program of edition 2027 may have races, which only Rust allows.
    pub drops_futures: bool,
}

pub fn case(seed: u64, options: Options) -> Case {
    Generator { random: seed, options, signal_types: &SIGNAL_TYPES, ..Generator::default() }.case()
}

#[derive(Default)]
struct Generator {
    random: u64,
    options: Options,
    last_id: Id,
    /// Each program counts from 0, so names recur in children and after a restart.
    step_names: u32,
    signal_types: &'static [&'static str],
    is_cancelled: bool,
    has_settle: bool,
    programs: Vec<Program>,
    messages: Vec<(Millis, Message)>,
}

impl Generator {
    /// SplitMix64.
    fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut word = self.random;
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((word ^ (word >> 31)) % bound as u64) as usize
    }

    fn one_in(&mut self, cases: usize) -> bool {
        self.below(cases) == 0
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }

    fn id(&mut self) -> Id {
        self.last_id += 1;
        self.last_id
    }

    fn case(mut self) -> Case {
        let failure = self.pick(&[None, None, None, Some(DECLINED), Some(BROKEN)]);
        let remedy = match failure {
            _ if !self.options.has_operator => Remedy::None,
            Some(BROKEN) if self.one_in(2) => Remedy::Cancel,
            _ => Remedy::Retry,
        };
        let needs_cancellation = remedy == Remedy::None && failure == Some(BROKEN);
        let sends_cancellation = needs_cancellation || remedy != Remedy::Cancel && self.one_in(3);
        self.is_cancelled = sends_cancellation || remedy == Remedy::Cancel;
        // The operator may repeat a cancellation, which would count again after a restart.
        let restarts = remedy != Remedy::Cancel && self.one_in(if sends_cancellation { 3 } else { 6 });
        let restart = restarts.then(|| self.short_program());
        let body = self.main_body(failure, remedy);
        let program = self.add_program(body, restart);
        self.messages.push((START, Message::Start { workflow: SCRIPT, program }));
        for _ in 0..self.below(5) {
            let event_type = self.pick(&SIGNAL_TYPES);
            // A cancellation or a `settle` could keep the function from raising the error for an invalid signal.
            let is_json = self.is_cancelled || self.has_settle || !self.one_in(12);
            self.add_signal(event_type, is_json);
        }
        if sends_cancellation {
            let time = self.pick(&TIMES).min(self.pick(&TIMES)).max(START);
            let position = self.below(self.messages.len());
            // Among messages of one time it takes any place, but it follows the start.
            let position = if time == START { self.messages.len() } else { position };
            self.messages.insert(position, (time, Message::Cancel));
            if restarts || self.one_in(4) {
                let delay = self.pick(&DELAYS);
                self.messages.push((time + delay, Message::Cancel));
            }
        } else if failure.is_none() && self.options.shares_session && self.one_in(2) {
            self.add_second_workflow();
        }
        self.messages.sort_by_key(|(time, _)| *time);
        Case { failure, programs: self.programs, messages: self.messages, remedy, last_id: self.last_id }
    }

    fn add_signal(&mut self, event_type: &'static str, is_json: bool) {
        let signal = Signal { id: self.id(), event_type, group: self.pick(&[None, Some(1), Some(2)]), is_json };
        // Only the session orders the messages of one batch.
        let previous = self.messages.last().map(|(time, _)| *time);
        let time = previous.filter(|_| self.one_in(2)).unwrap_or_else(|| self.pick(&TIMES));
        self.messages.push((time, Message::Signal(signal)));
    }

    fn add_second_workflow(&mut self) {
        self.signal_types = &[ITEM];
        let program = self.short_program();
        let time = self.pick(&TIMES);
        self.messages.push((time, Message::Start { workflow: OTHER, program }));
        self.add_signal(ITEM, true);
    }

    fn add_program(&mut self, body: Node, restart: Option<ProgramId>) -> ProgramId {
        self.step_names = 0;
        self.programs.push(Program { body, restart });
        self.programs.len() - 1
    }

    fn short_program(&mut self) -> ProgramId {
        let body = Node::Seq(vec![Node::Run(self.wait()), self.edited_step()]);
        self.add_program(body, None)
    }

    fn main_body(&mut self, failure: Option<&str>, remedy: Remedy) -> Node {
        let mut blocks = Vec::new();
        // A receive without a timeout comes first, so that no other takes its signal.
        match failure {
            Some(BROKEN) if remedy != Remedy::Retry && self.one_in(3) => blocks.push(self.receive_with_bug()),
            None if self.one_in(10) => return Node::Seq(vec![self.parse_later(), self.edited_step()]),
            Some(kind) => {
                blocks.extend(self.one_in(3).then(|| self.block()));
                blocks.push(self.failing_block(kind, remedy));
            }
            None => blocks.push(self.block()),
        }
        blocks.extend(self.one_in(2).then(|| self.block()));
        if !self.is_cancelled || self.one_in(5) {
            return Node::Seq(blocks);
        }
        let rethrows = self.one_in(3);
        self.compensated(Node::Seq(blocks), rethrows)
    }

    fn block(&mut self) -> Node {
        match self.below(13) {
            0 | 1 => Node::Seq(vec![Node::Run(self.wait()), self.edited_step()]),
            2 => Node::Seq(vec![self.edited_step(), self.edited_step(), Node::Run(self.wait())]),
            3 => Node::Seq((0..3).map(|_| Node::Run(self.receive(true))).collect()),
            4 | 5 => Node::Seq(vec![self.race(), Node::Run(self.wait())]),
            6 => {
                let part = self.part();
                self.join(part)
            }
            7 | 8 => self.early_wait(),
            9 => Node::Run(self.call(None)),
            10 | 11 => self.parallel_steps(),
            _ => self.payment_loop(),
        }
    }

    fn step(&mut self) -> Step {
        let has_request = !self.one_in(3);
        self.step_names += 1;
        Step {
            id: self.id(),
            name: format!("{} {}", if has_request { "charge" } else { LOCAL_STEP }, self.step_names),
            has_arguments: self.one_in(3),
            has_request,
            is_flaky: self.one_in(8),
            is_cancellable: !self.one_in(4),
            failure: None,
        }
    }

    fn edited_step(&mut self) -> Node {
        let step = self.step();
        self.edit_step(step)
    }

    fn edit_step(&mut self, step: Step) -> Node {
        let old = run(step.clone());
        let new = match self.below(3) {
            0 if self.options.inserts_steps => Node::Seq(vec![run(self.step()), run(step)]),
            1 if self.options.changes_steps => run(Step { name: format!("new {}", step.name), ..step }),
            _ => return old,
        };
        Node::Edit { id: self.id(), old: old.into(), new: new.into() }
    }

    fn parallel_steps(&mut self) -> Node {
        let mut parts = vec![run(self.step()), self.edited_step()];
        match self.below(4) {
            0 => {}
            1 => parts.push(Node::Seq(vec![run(self.step()), run(self.step())])),
            2 => parts.push(self.part()),
            _ => parts[0] = Node::Race { parts: vec![run(self.step()), Node::Run(self.wait())], is_wrapped: false },
        }
        Node::All(parts)
    }

    /// Steps of one name, as in a loop over a set whose order another build changes.
    fn payment_loop(&mut self) -> Node {
        let first = Step { has_arguments: true, ..self.step() };
        let second = Step { id: self.id(), ..first.clone() };
        let nodes = vec![run(first), Node::Run(self.sleep()), run(second)];
        if !self.options.changes_steps {
            return Node::Seq(nodes);
        }
        let reversed = Node::Seq(nodes.iter().rev().cloned().collect());
        Node::Edit { id: self.id(), old: Node::Seq(nodes).into(), new: reversed.into() }
    }

    fn sleep(&mut self) -> Operation {
        Operation::Sleep { id: self.id(), delay: self.pick(&DELAYS) }
    }

    fn receive(&mut self, has_timeout: bool) -> Operation {
        let mut event_types = self.signal_types.to_vec();
        let first = self.below(event_types.len());
        event_types.rotate_left(first);
        event_types.truncate(1 + self.below(4));
        let timeout = has_timeout.then(|| self.pick(&DELAYS));
        let key = self.one_in(5).then(|| self.pick(&[1, 2]));
        Operation::Receive(Receive { id: self.id(), event_types, timeout, key, needs_group: false })
    }

    fn wait(&mut self) -> Operation {
        if self.one_in(3) { self.sleep() } else { self.receive(true) }
    }

    fn receive_with_bug(&mut self) -> Node {
        let event_type = self.pick(&SIGNAL_TYPES);
        self.add_signal(event_type, true);
        let receive = Receive { id: self.id(), event_types: vec![event_type], needs_group: true, ..Receive::default() };
        Node::Run(Operation::Receive(receive))
    }

    fn parse_later(&mut self) -> Node {
        let mut receives = Vec::new();
        for &event_type in &SIGNAL_TYPES[..2] {
            if !self.is_cancelled && self.one_in(2) {
                self.add_signal(event_type, false);
            }
            self.add_signal(event_type, true);
            receives.push(Receive { id: self.id(), event_types: vec![event_type], ..Receive::default() });
        }
        Node::ParseLater(receives)
    }

    fn race(&mut self) -> Node {
        let is_wrapped = self.one_in(2);
        let mut parts = vec![Node::Run(self.receive(false)), Node::Run(self.sleep())];
        match self.below(6) {
            0 => parts.push(Node::Run(self.receive(false))),
            1 => parts.push(Node::Run(self.call(None))),
            2 if !is_wrapped => parts.push(Node::Seq(vec![Node::Run(self.wait()), self.edited_step()])),
            _ => {}
        }
        let first = self.below(parts.len());
        parts.rotate_left(first);
        Node::Race { parts, is_wrapped }
    }

    fn part(&mut self) -> Node {
        match self.below(7) {
            0 | 3 => self.edited_step(),
            1 => Node::Run(self.call(None)),
            2 => Node::Seq(vec![Node::Run(self.wait()), self.edited_step()]),
            _ => Node::Run(self.wait()),
        }
    }

    fn join(&mut self, part: Node) -> Node {
        let mut parts = vec![self.part()];
        parts.insert(self.below(2), part);
        if self.one_in(2) {
            return Node::All(parts);
        }
        self.has_settle = true;
        Node::Settle(parts)
    }

    fn early_wait(&mut self) -> Node {
        let early = match self.below(5) {
            0 => self.call(None),
            1 | 2 => self.receive(true),
            _ => self.sleep(),
        };
        let mut last = Node::Await(early.id());
        if matches!(early, Operation::Sleep { .. }) && self.one_in(2) {
            last = Node::Race { parts: vec![Node::Run(self.receive(false)), last], is_wrapped: false };
        }
        let mut nodes = vec![Node::Open(early)];
        for _ in 0..=self.below(3) {
            nodes.push(if self.one_in(2) { self.edited_step() } else { Node::Run(self.wait()) });
        }
        nodes.push(last);
        Node::Seq(nodes)
    }

    fn call(&mut self, failure: Option<&str>) -> Operation {
        let step_names = take(&mut self.step_names);
        let signal_types = take(&mut self.signal_types);
        let first = self.edited_step();
        let second = match failure {
            Some(kind) => self.failing_operation(kind, 6),
            None => Node::Run(self.sleep()),
        };
        let rethrows = failure.is_some() || !self.one_in(4);
        let body = self.compensated(Node::Seq(vec![first, second]), rethrows);
        let program = self.add_program(body, None);
        self.step_names = step_names;
        self.signal_types = signal_types;
        Operation::Call(Call { id: self.id(), program, is_cancellable: failure.is_some() || !self.one_in(5) })
    }

    /// It is a call once in `call_odds` times, and otherwise a step.
    fn failing_operation(&mut self, kind: &str, call_odds: usize) -> Node {
        if self.one_in(call_odds) {
            return Node::Run(self.call(Some(kind)));
        }
        let step = Step { failure: Some(kind.to_owned()), is_flaky: false, is_cancellable: true, ..self.step() };
        self.edit_step(step)
    }

    fn failing_block(&mut self, kind: &str, remedy: Remedy) -> Node {
        let mut body = self.failing_operation(kind, 2);
        if (!self.is_cancelled || remedy == Remedy::Cancel) && self.one_in(2) {
            body = self.join(body);
        }
        if kind == BROKEN {
            return body;
        }
        Node::Try { body: body.into(), catch: self.compensation().into(), catches_failures: true, rethrows: false }
    }

    fn compensated(&mut self, body: Node, rethrows: bool) -> Node {
        Node::Try { body: body.into(), catch: self.compensation().into(), catches_failures: false, rethrows }
    }

    fn compensation(&mut self) -> Node {
        if !self.one_in(3) {
            return self.edited_step();
        }
        let wait = if self.signal_types.is_empty() { self.sleep() } else { self.wait() };
        Node::Seq(vec![Node::Run(wait), self.edited_step()])
    }
}

fn run(step: Step) -> Node {
    Node::Run(Operation::Step(step))
}
