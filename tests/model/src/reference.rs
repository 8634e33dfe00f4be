//! Runs a case once, without a journal, a store or a queue. A child workflow is a nested function call.
//!
//! Where the timing leaves the order of two events open, a run makes a choice. [`runs`] tries all choices.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    future::poll_fn,
    iter,
    mem::take,
    pin::pin,
    task::{Context, Poll, Waker},
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::{
    case::{Call, Case, Id, Message, Millis, Node, Operation, ProgramId, Receive, Remedy, Step},
    function::{self, Error, Reply, Runtime, Scope},
    timing::{Timing, Window},
};

/// The delay before a step's second try.
const BACKOFF: Millis = 1_000;

/// What a user can observe.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outcome {
    /// By the type of each workflow in the session: its result, or `None` if it was cancelled.
    pub results: BTreeMap<String, Option<Value>>,
    /// The signal that each receive has taken.
    pub received: BTreeMap<Id, Id>,
    /// The steps for which the provider has acted.
    pub requests: BTreeSet<Id>,
    /// The steps whose state and messages have committed.
    pub commits: BTreeSet<Id>,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { results, received, requests, commits } = self;
        write!(f, "{}, received {received:?}, requests {requests:?}, commits {commits:?}", json!(results))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Run {
    pub outcome: Outcome,
    pub ended_at: Millis,
    /// When a workflow failed and began to wait for a later cancellation.
    pub failed_at: Option<Millis>,
    /// A workflow has failed, and nothing continues it. The outcome is then meaningless.
    pub is_stuck: bool,
    /// A child compensates for some time or only once a join has ended, so the run ends later than it assumes.
    pub has_late_compensation: bool,
    /// The outcome may differ in JavaScript and Python.
    pub depends_on_language: bool,
}

/// All allowed runs. Several can have the same outcome.
pub fn runs(case: &Case, timing: &Timing) -> impl Iterator<Item = Run> {
    let mut untried = vec![Vec::new()];
    iter::from_fn(move || {
        let choices = untried.pop()?;
        let mut world = World { case, timing, run: Run::default(), choices, made: 0, untried: Vec::new() };
        world.run_session();
        untried.append(&mut world.untried);
        Some(world.run)
    })
}

struct World<'a> {
    case: &'a Case,
    timing: &'a Timing,
    run: Run,
    /// The run repeats these choices, and then takes each first option.
    choices: Vec<usize>,
    made: usize,
    untried: Vec<Vec<usize>>,
}

#[derive(Default)]
struct Workflow {
    clock: Millis,
    /// The messages that it has not taken, including future ones, in order.
    mailbox: Vec<(Window, Message)>,
    /// The function has got a cancellation, so it ignores further ones.
    is_cancelled: bool,
    /// A `catch` in one of its callers would handle its failure.
    is_caught: bool,
    /// The error that its caller gets after it has compensated.
    failure: Option<Error>,
    /// When that error was raised, which gives the answer its place among the caller's messages.
    failed_at: Option<Millis>,
    /// In the order of opening.
    waits: Vec<Wait>,
    replies: BTreeMap<Id, Reply>,
}

struct Wait {
    id: Id,
    scope: Scope,
    kind: WaitKind,
    /// When it ends unless a message ends it first.
    due: Option<Window>,
    is_awaited: bool,
    was_idle: bool,
}

enum WaitKind {
    FirstTry(Step),
    SecondTry(Step),
    Sleep,
    Receive(Receive),
    /// With the callee's answer.
    Call(Call, Reply),
    UnsentCall,
}

/// Ends the wait with this index, by the message with that index or else because it is due.
#[derive(Clone, Copy)]
struct Event {
    time: Window,
    wait: usize,
    message: Option<usize>,
}

impl World<'_> {
    fn choose(&mut self, options: usize) -> usize {
        if self.made == self.choices.len() {
            self.untried.extend((1..options).map(|option| [&self.choices[..], &[option]].concat()));
            self.choices.push(0);
        }
        self.made += 1;
        self.choices[self.made - 1]
    }

    /// Whether the host has a message when the function's clock shows `clock`, which is no later than `real_time`.
    fn has_arrived(&mut self, message: Window, clock: Millis, real_time: Option<&Millis>) -> bool {
        let now = real_time.copied().unwrap_or(self.timing.after(clock).latest);
        let arrival = self.timing.after(message.earliest);
        arrival.earliest <= now && (arrival.latest < clock || self.choose(2) == 1)
    }

    fn run_session(&mut self) {
        let messages = self.case.messages.iter().map(|(_, message)| *message);
        let mut mailbox = Vec::from_iter(self.timing.messages.iter().copied().zip(messages));
        let mut earlier_end = None;
        for (time, message) in mailbox.clone() {
            let Message::Start { workflow: event_type, program } = message else { continue };
            // The end of a workflow drops the copies of its signals that were kept for one that has not started.
            if earlier_end.is_some_and(|clock| !self.has_arrived(time, clock, None)) {
                let is_used = |id: Id| self.run.outcome.received.values().any(|used| *used == id);
                mailbox.retain(|(_, message)| !matches!(message, Message::Signal(signal) if is_used(signal.id)));
            }
            let mut workflow = Workflow { clock: time.earliest, mailbox: mailbox.clone(), ..Workflow::default() };
            let result = self.run_program(&mut workflow, program);
            assert!(matches!(result, Ok(_) | Err(Error::Cancelled)), "nothing has handled {result:?}");
            self.run.outcome.results.insert(event_type.to_owned(), result.ok());
            self.run.ended_at = self.run.ended_at.max(workflow.clock);
            earlier_end = Some(workflow.clock);
        }
    }

    fn run_program(&mut self, workflow: &mut Workflow, id: ProgramId) -> Result<Value, Error> {
        let program = &self.case.programs[id];
        let value = self.run_function(workflow, &program.body)?;
        let Some(next) = program.restart else { return Ok(value) };
        if take(&mut workflow.is_cancelled) {
            let real_time = self.timing.restarted_by.get(&id);
            let clock = workflow.clock;
            workflow.mailbox.retain(|(time, it)| *it != Message::Cancel || !self.has_arrived(*time, clock, real_time));
        }
        self.run_program(workflow, next)
    }

    fn run_function(&mut self, workflow: &mut Workflow, body: &Node) -> Result<Value, Error> {
        let runtime = ModelRuntime { edits: &self.timing.edits, exchange: Mutex::default() };
        let mut function = pin!(function::run(&runtime, body));
        let mut context = Context::from_waker(Waker::noop());
        loop {
            runtime.exchange.lock().replies.append(&mut workflow.replies);
            let polled = function.as_mut().poll(&mut context);
            self.run.depends_on_language |= runtime.exchange.lock().depends_on_language;
            for (operation, scope) in take(&mut runtime.exchange.lock().opened) {
                self.open(workflow, operation, scope);
            }
            if let Poll::Ready(result) = polled {
                take(&mut workflow.waits).iter().for_each(|wait| self.finish_loser(wait));
                return result;
            }
            // The poll that decides a race can also reach its losers. A second one reaches only the awaited operations.
            runtime.exchange.lock().polled.clear();
            assert!(function.as_mut().poll(&mut context).is_pending(), "a function continues only with a reply");
            for wait in &mut workflow.waits {
                wait.is_awaited = runtime.exchange.lock().polled.contains(&wait.id);
                wait.was_idle |= !wait.is_awaited;
            }
            let event = self.next_event(workflow);
            self.apply(workflow, event);
        }
    }

    /// A step that has lost a race may have begun. Its try then commits, unless the function's end aborts it.
    fn finish_loser(&mut self, wait: &Wait) {
        let (WaitKind::FirstTry(step) | WaitKind::SecondTry(step)) = &wait.kind else { return };
        if !wait.scope.may_idle || self.choose(2) == 0 {
            return;
        }
        self.run.outcome.requests.extend(step.has_request.then_some(step.id));
        let fails = step.is_flaky && matches!(wait.kind, WaitKind::FirstTry(_));
        if !fails && (!step.is_cancellable || self.choose(2) == 0) {
            self.run.outcome.commits.insert(step.id);
        }
    }

    fn open(&mut self, workflow: &mut Workflow, operation: Operation, scope: Scope) {
        let id = operation.id();
        workflow.clock = self.timing.clocks.get(&id).copied().unwrap_or(workflow.clock);
        let now = workflow.clock;
        let (kind, due) = match operation {
            // A step has no place in the session's order, so it may also precede older messages.
            Operation::Step(step) => (WaitKind::FirstTry(step), Some(Window { earliest: 0, ..self.timing.after(now) })),
            Operation::Sleep { delay, .. } => (WaitKind::Sleep, Some(Window::at(now + delay))),
            Operation::Receive(receive) => {
                let due = receive.timeout.map(|timeout| Window::at(now + timeout));
                (WaitKind::Receive(receive), due)
            }
            Operation::Call(call) => self.call(workflow, call, scope),
        };
        workflow.waits.push(Wait { id, scope, kind, due, is_awaited: true, was_idle: false });
    }

    /// The caller's future messages are known, so the callee can run to its end at once.
    fn call(&mut self, caller: &Workflow, call: Call, scope: Scope) -> (WaitKind, Option<Window>) {
        let mut cancellation = caller.next_cancellation().filter(|_| call.is_cancellable);
        if cancellation.is_some_and(|time| self.has_arrived(time, caller.clock, self.timing.opened_by.get(&call.id))) {
            return (WaitKind::UnsentCall, None);
        }
        // The call may still be open when another operation fails and the operator cancels the caller.
        if self.case.remedy == Remedy::Cancel && call.is_cancellable && (scope.may_idle || scope.is_joined) {
            cancellation = Some(Window::at(caller.clock));
        }
        let is_caught = scope.is_caught || caller.is_caught;
        let mut callee = Workflow { clock: caller.clock, is_caught, ..Workflow::default() };
        // An idle call may outlive its caller, or miss the cancellation.
        if let Some(time) = cancellation.filter(|_| !scope.may_idle || self.choose(2) == 0) {
            callee.mailbox.push((self.timing.after(time.earliest), Message::Cancel));
        }
        let result = self.run_program(&mut callee, call.program);
        self.run.has_late_compensation |= callee.failed_at.is_some_and(|at| scope.is_settled || at < callee.clock);
        let answer = callee.failure.map_or(result, Err).map(|value| value.to_string());
        (WaitKind::Call(call, answer), Some(self.timing.after(callee.failed_at.unwrap_or(callee.clock))))
    }

    /// An event can be next unless another one certainly precedes it. Only the first message that fits is a candidate.
    fn next_event(&mut self, workflow: &Workflow) -> Event {
        let message = workflow.mailbox.iter().enumerate().find_map(|(index, (time, message))| {
            let is_ignored = *message == Message::Cancel && workflow.is_cancelled;
            let wait = workflow.waits.iter().position(|wait| !is_ignored && wait.takes(*message))?;
            Some(Event { time: *time, wait, message: Some(index) })
        });
        let mut events = Vec::from_iter(message);
        for (index, wait) in workflow.waits.iter().enumerate().filter(|(_, wait)| wait.is_awaited) {
            events.extend(wait.due.map(|time| Event { time, wait: index, message: None }));
        }
        let limit = events.iter().map(|event| event.time.latest).min().expect("every generated wait can end");
        // A timer that has ended while it was idle is no longer a wait that a cancellation could interrupt.
        let is_cancelling =
            message.and_then(|it| it.message).is_some_and(|it| workflow.mailbox[it].1 == Message::Cancel);
        let may_have_ended = |event: &Event| {
            let wait = &workflow.waits[event.wait];
            wait.was_idle && event.message.is_none() && event.time.earliest <= self.timing.after(workflow.clock).latest
        };
        events.retain(|event| event.time.earliest <= limit || is_cancelling && may_have_ended(event));
        events.sort_by_key(|event| event.time.earliest);
        let event = events[self.choose(events.len())];
        self.success_before(workflow, event).unwrap_or(event)
    }

    /// A cancellation waits for the awaited callees, and the function first gets the results of those that succeed.
    /// A timer ends that wait.
    fn success_before(&mut self, workflow: &Workflow, event: Event) -> Option<Event> {
        let is_message = event.message.is_some_and(|index| workflow.mailbox[index].1 == Message::Cancel);
        let kind = &workflow.waits[event.wait].kind;
        let is_call = matches!(kind, WaitKind::UnsentCall | WaitKind::Call(_, Err(Error::Cancelled)));
        if workflow.is_cancelled || !(is_message || is_call) {
            return None;
        }
        let mut successes = Vec::new();
        for (index, wait) in workflow.waits.iter().enumerate().filter(|(_, wait)| wait.is_awaited) {
            match &wait.kind {
                WaitKind::Call(call, Ok(_)) if call.is_cancellable => {
                    successes.extend(wait.due.map(|time| Event { time, wait: index, message: None }));
                }
                WaitKind::Call(..) if index != event.wait => self.run.has_late_compensation = true,
                _ => {}
            }
        }
        let latest = successes.iter().map(|success| success.time.latest).max()?;
        let is_timer = |wait: &&Wait| wait.is_awaited && matches!(wait.kind, WaitKind::Sleep | WaitKind::Receive(_));
        if workflow.waits.iter().filter(is_timer).any(|wait| wait.due.is_some_and(|due| due.earliest <= latest)) {
            self.run.has_late_compensation = true;
            successes.push(event);
        }
        Some(successes[self.choose(successes.len())])
    }

    /// A failed workflow gets its cancellation at the step on which it has failed, also if crashes were the cause.
    fn is_interrupted(&mut self, workflow: &Workflow, wait: &Wait) -> bool {
        self.timing.is_cancelled_after_crashes
            && matches!(&wait.kind, WaitKind::FirstTry(step) if step.is_cancellable)
            && workflow.next_cancellation().is_some()
            && self.choose(2) == 1
    }

    fn apply(&mut self, workflow: &mut Workflow, event: Event) {
        workflow.clock = workflow.clock.max(event.time.earliest);
        let wait = workflow.waits.remove(event.wait);
        let is_interrupted = self.is_interrupted(workflow, &wait);
        // The crashes may all have preceded the request.
        if let WaitKind::FirstTry(step) = &wait.kind
            && (!is_interrupted || self.choose(2) == 0)
        {
            self.run.outcome.requests.extend(step.has_request.then_some(step.id));
        }
        let reply = match (wait.kind, event.message) {
            _ if is_interrupted => Err(Error::Cancelled),
            (WaitKind::Receive(receive), Some(index)) => self.receive(workflow, &receive, index),
            (_, Some(_)) | (WaitKind::UnsentCall, None) => Err(Error::Cancelled),
            (WaitKind::Sleep | WaitKind::Receive(_), None) => Ok(Value::Null.to_string()),
            (WaitKind::FirstTry(step), None) if step.is_flaky => {
                // An operator's retry can end the delay early.
                let delay = if self.case.remedy == Remedy::None { BACKOFF } else { 0 };
                let due = Some(self.timing.after(workflow.clock + delay));
                workflow.waits.push(Wait { kind: WaitKind::SecondTry(step), due, ..wait });
                return;
            }
            (WaitKind::FirstTry(step) | WaitKind::SecondTry(step), None) => self.end_step(workflow, &step, wait.scope),
            (WaitKind::Call(call, answer), None) => self.end_call(workflow, call, answer, wait.scope),
        };
        if reply == Err(Error::Cancelled) {
            workflow.raise_cancellation();
            // The operator cancels the main workflow, whose other waits do not outlast this one's compensation.
            if self.case.remedy == Remedy::Cancel {
                workflow.failed_at.get_or_insert(workflow.clock);
            }
        }
        workflow.replies.insert(wait.id, reply);
    }

    fn receive(&mut self, workflow: &mut Workflow, receive: &Receive, index: usize) -> Reply {
        let Message::Signal(signal) = workflow.mailbox[index].1 else { return Err(Error::Cancelled) };
        if receive.needs_group && signal.group.is_none() {
            self.fail(workflow, Error::MissingMember, Scope::default())?;
        }
        workflow.mailbox.remove(index);
        self.run.outcome.received.insert(receive.id, signal.id);
        Ok(signal.body())
    }

    fn end_step(&mut self, workflow: &mut Workflow, step: &Step, scope: Scope) -> Reply {
        if let Some(failure) = step.error() {
            self.fail(workflow, Error::Failed(failure), scope)?;
        }
        self.run.outcome.commits.insert(step.id);
        Ok(step.id.to_string())
    }

    fn end_call(&mut self, workflow: &mut Workflow, call: Call, answer: Reply, scope: Scope) -> Reply {
        if let Err(error @ Error::Failed(_)) = &answer {
            let cancellation = workflow.next_cancellation().filter(|_| call.is_cancellable);
            if cancellation.is_some_and(|time| self.has_arrived(time, workflow.clock, None)) {
                return Err(Error::Cancelled);
            }
            self.fail(workflow, error.clone(), scope)?;
        }
        answer
    }

    /// Returns what an operation raises after an error, or `Ok` after a repair, which is as if it had never failed.
    fn fail(&mut self, workflow: &mut Workflow, error: Error, scope: Scope) -> Result<(), Error> {
        if scope.is_caught {
            return Err(error);
        }
        if workflow.is_caught {
            workflow.failure = Some(error);
            workflow.failed_at.get_or_insert(workflow.clock);
            return Err(Error::Cancelled);
        }
        match (self.case.remedy, workflow.next_cancellation()) {
            (Remedy::Retry, cancellation) if cancellation.is_none() || self.choose(2) == 0 => return Ok(()),
            (Remedy::None, None) => self.run.is_stuck = true,
            (_, Some(time)) if time.earliest > workflow.clock => {
                self.run.failed_at = Some(workflow.clock);
                workflow.clock = time.earliest;
            }
            _ => {}
        }
        Err(Error::Cancelled)
    }
}

impl Workflow {
    fn next_cancellation(&self) -> Option<Window> {
        let (time, _) = self.mailbox.iter().find(|(_, message)| *message == Message::Cancel)?;
        (!self.is_cancelled).then_some(*time)
    }

    fn raise_cancellation(&mut self) {
        if self.is_cancelled {
            return;
        }
        self.is_cancelled = true;
        if let Some(index) = self.mailbox.iter().position(|(_, message)| *message == Message::Cancel) {
            self.mailbox.remove(index);
        }
        let is_untried =
            |wait: &Wait| wait.is_awaited && matches!(&wait.kind, WaitKind::FirstTry(step) if step.is_cancellable);
        for wait in self.waits.extract_if(.., |wait| wait.takes(Message::Cancel) || is_untried(wait)) {
            self.replies.insert(wait.id, Err(Error::Cancelled));
        }
    }
}

impl Wait {
    /// A signal that is not JSON counts as if it had never been sent.
    fn takes(&self, message: Message) -> bool {
        match (&self.kind, message) {
            _ if !self.is_awaited => false,
            (WaitKind::Receive(receive), Message::Signal(signal)) => {
                let has_key = receive.key.is_none() || receive.key == signal.group;
                signal.is_json && has_key && receive.event_types.contains(&signal.event_type)
            }
            (WaitKind::Sleep | WaitKind::Receive(_) | WaitKind::UnsentCall, Message::Cancel) => true,
            (WaitKind::SecondTry(step), Message::Cancel) => step.is_cancellable,
            _ => false,
        }
    }
}

struct ModelRuntime<'a> {
    edits: &'a BTreeSet<Id>,
    exchange: Mutex<Exchange>,
}

#[derive(Default)]
struct Exchange {
    opened: Vec<(Operation, Scope)>,
    polled: BTreeSet<Id>,
    replies: BTreeMap<Id, Reply>,
    depends_on_language: bool,
}

impl Runtime for ModelRuntime<'_> {
    fn open(&self, operation: &Operation, scope: Scope) -> BoxFuture<'_, Reply> {
        let id = operation.id();
        self.exchange.lock().opened.push((operation.clone(), scope));
        Box::pin(poll_fn(move |_| {
            let mut exchange = self.exchange.lock();
            exchange.polled.insert(id);
            exchange.replies.remove(&id).map_or(Poll::Pending, Poll::Ready)
        }))
    }

    fn has_edit(&self, id: Id) -> bool {
        self.edits.contains(&id)
    }

    fn note_failed_join(&self, parts: &[Node]) {
        let can_continue = |part: &Node| matches!(part, Node::Run(Operation::Step(_))) || !matches!(part, Node::Run(_));
        self.exchange.lock().depends_on_language |= parts.iter().any(can_continue);
    }
}
