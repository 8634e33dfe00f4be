//! Draws a case from a seed. Every wait in it can end, and at most one operation fails besides undos.

mod blocks;

use self::blocks::{Place, catch};
use crate::case::{
    BROKEN, CANCELLED, Case, DECLINED, Id, LOCAL_STEP, Message, Millis, Node, Operation, Program, ProgramId, Receive,
    Remedy, SIGNAL_TYPES, STUCK, Signal, Step,
};

/// All delays and times are multiples of 50 ms.
const DELAYS: [Millis; 5] = [0, 150, 350, 650, 1_250];
const TIMES: [Millis; 8] = [0, 100, 200, 200, 400, 600, 900, 1_400];
const START: Millis = 100;

/// The abilities of the test that will run the case.
#[derive(Debug, Clone, Copy, Default)]
pub struct Options {
    pub has_operator: bool,
    /// Some signals are not JSON. No `catch` or `finally` may see the error with which the function refuses them.
    pub has_invalid_signals: bool,
    pub inserts_steps: bool,
    /// A deployment also renames and reorders steps.
    pub changes_steps: bool,
    /// A program may have races, which only Rust allows.
    pub drops_futures: bool,
}

pub fn case(seed: u64, options: Options) -> Case {
    Generator { random: seed, options, signal_types: &SIGNAL_TYPES, ..Generator::default() }.case()
}

#[derive(Default)]
struct Generator {
    random: u64,
    options: Options,
    declares_undos: bool,
    last_id: Id,
    /// Each program counts from 0, so names recur in children and after a restart.
    step_names: u32,
    signal_types: &'static [&'static str],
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
        self.declares_undos = !self.one_in(3);
        let failure = self.pick(&[None, None, None, Some(DECLINED), Some(BROKEN)]);
        let failure = failure.filter(|kind| self.options.has_operator || *kind != BROKEN);
        let remedy = match failure {
            _ if !self.options.has_operator => Remedy::None,
            Some(BROKEN) if self.one_in(3) => Remedy::Cancel,
            _ => Remedy::Retry,
        };
        let sends_cancellation = remedy != Remedy::Cancel && self.one_in(2);
        let restart = (remedy != Remedy::Cancel && self.one_in(8)).then(|| self.short_program());
        let place = Place { depth: 0, is_bounded: sends_cancellation };
        let mut blocks = vec![self.block(place)];
        match failure {
            Some(kind) => {
                blocks.truncate(self.below(2));
                blocks.insert(self.below(blocks.len() + 1), self.failing_block(kind, remedy, place));
            }
            None => blocks.extend(self.one_in(3).then(|| self.block(place.nested()))),
        }
        let mut body = Node::Seq(blocks);
        if self.one_in(2) {
            let rethrows = self.one_in(2);
            body = catch(body, self.shielded_work(), Some(CANCELLED), rethrows);
        }
        if restart.is_some() && self.declares_undos {
            // The scope waits for the steps of branches that nothing awaits, whose undos would otherwise be left.
            body = Node::Seq(vec![self.scope(body, None, true), Node::DropUndos]);
        }
        let program = self.add_program(body, restart);
        self.messages.push((START, Message::Start(program)));
        for _ in 0..self.below(5) {
            let event_type = self.pick(&SIGNAL_TYPES);
            self.add_signal(event_type);
        }
        if sends_cancellation {
            self.add_cancellation();
        }
        self.messages.sort_by_key(|(time, _)| *time);
        Case { failure, programs: self.programs, messages: self.messages, remedy, last_id: self.last_id }
    }

    /// Among messages of one time it takes any place, but it follows the start.
    fn add_cancellation(&mut self) {
        let time = self.pick(&TIMES).max(START);
        let position = 1 + self.below(self.messages.len());
        self.messages.insert(position, (time, Message::Cancel));
        if self.one_in(5) {
            let delay = self.pick(&DELAYS);
            self.messages.push((time + delay, Message::Cancel));
        }
    }

    fn add_signal(&mut self, event_type: &'static str) {
        let is_json = !(self.options.has_invalid_signals && self.one_in(8));
        let signal = Signal { id: self.id(), event_type, group: self.pick(&[None, Some(1), Some(2)]), is_json };
        // Only the session orders the messages of one batch.
        let previous = self.messages.last().map(|(time, _)| *time);
        let time = previous.filter(|_| self.one_in(2)).unwrap_or_else(|| self.pick(&TIMES));
        self.messages.push((time, Message::Signal(signal)));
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

    fn step(&mut self) -> Step {
        let has_request = !self.one_in(3);
        self.step_names += 1;
        let id = self.id();
        let name = format!("{} {}", if has_request { "charge" } else { LOCAL_STEP }, self.step_names);
        let undo = self.undo(&name, has_request);
        Step {
            id,
            name,
            has_arguments: self.one_in(3),
            has_request,
            is_flaky: self.one_in(if undo.is_some() { 3 } else { 8 }),
            is_cancellable: !self.one_in(4),
            failure: None,
            undo,
        }
    }

    /// Half of the operations have one, in a case that declares any.
    fn undo(&mut self, name: &str, has_request: bool) -> Option<Box<Step>> {
        if !self.declares_undos || self.one_in(2) {
            return None;
        }
        let is_flaky = self.one_in(6);
        Some(Box::new(Step {
            id: self.id(),
            name: format!("undo {name}"),
            has_arguments: false,
            has_request,
            is_flaky,
            is_cancellable: false,
            failure: (self.options.has_operator && !is_flaky && self.one_in(8)).then(|| STUCK.to_owned()),
            undo: None,
        }))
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
        Operation::Receive(Receive { id: self.id(), event_types, timeout, key })
    }

    fn wait(&mut self) -> Operation {
        if self.one_in(3) { self.sleep() } else { self.receive(true) }
    }
}

fn run(step: Step) -> Node {
    Node::Run(Operation::Step(step))
}
