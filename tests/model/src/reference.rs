//! Runs a case once, without a journal, a store or a queue. A child workflow is a nested function call.
//!
//! Where the rules or the timing leave an order open, a run makes a choice. [`runs`] tries all choices.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, iter,
    mem::{replace, take},
};

use serde_json::{Value, json};

use crate::{
    case::{BROKEN, Case, INVALID, Id, Message, Millis, Operation, ProgramId, Remedy, STUCK},
    facts::Facts,
    function::{Ending, Error, Function, Join},
    protocol::{Reply, Request},
    timing::{Timing, Window},
    workflow::{Member, Phase, Workflow},
};

/// The delay before a step's second try.
const BACKOFF: Millis = 1_000;

/// What a user can observe.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outcome {
    /// `None` if the workflow was cancelled or has failed.
    pub result: Option<Value>,
    /// The signal that each receive has taken.
    pub received: BTreeMap<Id, Id>,
    /// The steps and undos for which the provider has acted.
    pub requests: BTreeSet<Id>,
    /// The steps and undos whose state and messages have committed.
    pub commits: BTreeSet<Id>,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { result, received, requests, commits } = self;
        write!(f, "{}, received {received:?}, requests {requests:?}, commits {commits:?}", json!(result))
    }
}

#[derive(Debug, Clone, Default)]
pub struct Run {
    pub outcome: Outcome,
    pub ended_at: Millis,
    /// The kind with which the workflow has failed.
    pub failure: Option<String>,
    /// The start and the step of each try, in no particular order.
    pub tries: Vec<(Millis, Id)>,
}

/// A run that contradicts the facts, or cannot continue.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeadEnd {
    /// How many of the observed replies it had reproduced.
    pub matched: usize,
    pub reason: String,
}

/// Tries every sequence of choices. Without observed replies, only a wait without an end leads to a dead end.
pub fn runs(case: &Case, join: Join, timing: &Timing, facts: &Facts) -> impl Iterator<Item = Result<Run, DeadEnd>> {
    let mut untried = vec![Vec::new()];
    iter::from_fn(move || {
        let choices = Choices { planned: untried.pop()?, made: 0, untried: Vec::new() };
        let mut world = World { case, join, timing, facts, run: Run::default(), choices, matched: 0 };
        let result = world.run_session();
        untried.append(&mut world.choices.untried);
        Some(result.map(|()| world.run))
    })
}

struct Choices {
    /// The run repeats these, and then takes each first option.
    planned: Vec<usize>,
    made: usize,
    untried: Vec<Vec<usize>>,
}

impl Choices {
    fn index(&mut self, options: usize) -> usize {
        if self.made == self.planned.len() {
            self.untried.extend((1..options).map(|option| [&self.planned[..], &[option]].concat()));
            self.planned.push(0);
        }
        self.made += 1;
        self.planned[self.made - 1]
    }

    fn either(&mut self) -> bool {
        self.index(2) == 0
    }
}

struct World<'a> {
    case: &'a Case,
    join: Join,
    timing: &'a Timing,
    facts: &'a Facts,
    run: Run,
    choices: Choices,
    matched: usize,
}

/// The messages that a workflow has not taken, including future ones, in order.
type Mailbox = Vec<(Window, Message)>;

struct Execution<'a> {
    program: ProgramId,
    is_callee: bool,
    function: Function<'a>,
    workflow: Workflow,
    mailbox: Mailbox,
    /// With exact times, callees run in advance, so that the times of their answers are known.
    answers: BTreeMap<Id, Answer>,
    /// A failure that has suspended the workflow, and that nothing will repair.
    final_failure: Option<Error>,
}

struct Answer {
    reply: Reply,
    run: Run,
}

/// An index is that of a member, or of a message in the mailbox.
#[derive(Debug, Clone, Copy)]
enum Event {
    Cancel,
    Timeout(Id),
    Signal {
        member: usize,
        message: usize,
    },
    Timer(usize),
    EndOfTry(usize),
    Answer(usize),
    Raise(usize),
    Retry(usize),
    /// An empty scope opens its next undo, or gets its outcome.
    ContinueScope(Id),
}

impl Execution<'_> {
    fn next_cancellation(&self) -> Option<Window> {
        self.mailbox.iter().find(|(_, message)| *message == Message::Cancel).map(|(time, _)| *time)
    }
}

impl<'a> World<'a> {
    fn dead_end(&self, reason: String) -> DeadEnd {
        DeadEnd { matched: self.matched, reason }
    }

    fn run_session(&mut self) -> Result<(), DeadEnd> {
        let messages = self.case.messages.iter().map(|(_, message)| *message);
        let mailbox = Vec::from_iter(self.timing.messages.iter().copied().zip(messages));
        let start = mailbox.iter().find_map(|(time, message)| match message {
            Message::Start(program) => Some((time.earliest, *program)),
            _ => None,
        });
        let (clock, program) = start.expect("a case has a start message");
        let ending = self.run_program(program, false, clock, mailbox)?;
        if let Err(error @ (Error::Failed(_) | Error::TimedOut)) = &ending {
            self.run.failure = Some(error.kind().to_owned());
        }
        self.run.outcome.result = ending.ok();
        Ok(())
    }

    fn start_function(&self, program: ProgramId) -> Function<'a> {
        let edits = &self.timing.edits;
        Function::start(&self.case.programs[program].body, self.join, move |id| edits.contains(&id))
    }

    fn run_program(
        &mut self,
        program: ProgramId,
        is_callee: bool,
        clock: Millis,
        mailbox: Mailbox,
    ) -> Result<Ending, DeadEnd> {
        let mut execution = Execution {
            program,
            is_callee,
            function: self.start_function(program),
            workflow: Workflow::new(clock),
            mailbox,
            answers: BTreeMap::new(),
            final_failure: None,
        };
        let ending = loop {
            self.accept_requests(&mut execution);
            if let Some(ending) = execution.final_failure.take().map(Err).or(execution.function.ending()) {
                break ending;
            }
            self.update_phases(&mut execution)?;
            let event = self.next_event(&execution)?;
            self.apply(&mut execution, event)?;
        };
        if let Some(reply) = self.observed_reply(program, &execution.workflow) {
            return Err(self.dead_end(format!("program {program} ends before {reply:?}")));
        }
        if self.undoes_all(&execution, &ending) {
            self.conclude(&mut execution)?;
        }
        let Execution { workflow, mailbox, .. } = execution;
        self.run.ended_at = workflow.clock;
        let invalid = Err(Error::Failed(INVALID.to_owned()));
        match self.case.programs[program].restart.filter(|_| ending.is_ok()) {
            Some(_) if workflow.has_undos() => Ok(invalid),
            Some(_) if workflow.is_cancelled() => Ok(Err(Error::Cancelled)),
            Some(next) => self.run_program(next, is_callee, workflow.clock, mailbox),
            None if ending == Err(Error::Cancelled) && !workflow.is_cancelled() => Ok(invalid),
            None => Ok(ending),
        }
    }

    /// A failed workflow undoes nothing until it is cancelled, or dismissed by its caller.
    fn undoes_all(&self, execution: &Execution<'a>, ending: &Ending) -> bool {
        let is_cancelled = execution.workflow.is_cancelled();
        match ending {
            Ok(_) => false,
            Err(Error::Cancelled) => is_cancelled,
            Err(_) if execution.is_callee => true,
            Err(_) => !self.facts.is_forced && (is_cancelled || self.can_be_cancelled(execution)),
        }
    }

    fn conclude(&mut self, execution: &mut Execution<'a>) -> Result<(), DeadEnd> {
        execution.workflow.conclude();
        execution.mailbox.clear();
        loop {
            self.update_phases(execution)?;
            if execution.workflow.members.is_empty() && !execution.workflow.has_undos() {
                return Ok(());
            }
            let event = self.next_event(execution)?;
            self.apply(execution, event)?;
        }
    }

    fn observed_reply(&self, program: ProgramId, workflow: &Workflow) -> Option<&'a (Id, Reply)> {
        self.facts.replies.get(&program)?.get(workflow.history.len())
    }

    fn accept_requests(&mut self, execution: &mut Execution<'a>) {
        let cancellation = execution.next_cancellation();
        let workflow = &mut execution.workflow;
        for request in execution.function.take_requests() {
            let (id, is_operation) = match &request {
                Request::Open(operation, _) => (Some(operation.id()), true),
                Request::OpenScope { id, .. } => (Some(*id), false),
                _ => (None, false),
            };
            workflow.clock = id.and_then(|id| self.timing.clocks.get(&id).copied()).unwrap_or(workflow.clock);
            workflow.apply(request);
            if let Some(time) = cancellation.filter(|_| is_operation && !workflow.is_cancelled()) {
                let index = workflow.members.len() - 1;
                let member = &workflow.members[index];
                workflow.members[index].is_too_late |= !workflow.is_shielded(member) && self.follows(member, time);
            }
        }
    }

    /// Whether a cancellation that has yet to take effect precedes an operation's opening.
    fn follows(&mut self, member: &Member, cancellation: Window) -> bool {
        match &member.operation {
            // Only a step without outside effects may run while a cancellation is still in the session's queue.
            Operation::Step(step) => {
                step.has_request && self.timing.opened_by.get(&step.id).is_some_and(|time| cancellation.latest < *time)
            }
            // A step has no place in the session's order, so its end may follow the cancellation.
            Operation::Receive(_) => {
                !self.run.tries.is_empty() && cancellation.earliest < member.opened_at && self.choices.either()
            }
            Operation::Sleep { .. } | Operation::Call(_) => false,
        }
    }

    /// Applies the cancellations to steps and calls, and lets the others begin unless an error is pending.
    fn update_phases(&mut self, execution: &mut Execution<'a>) -> Result<(), DeadEnd> {
        let workflow = &mut execution.workflow;
        let now = workflow.clock;
        for index in 0..workflow.members.len() {
            if workflow.is_doomed(&workflow.members[index]) {
                let member = &mut workflow.members[index];
                self.decide_start(member, now);
                if member.is_call() && member.forwarded_at.is_none() {
                    member.forwarded_at = Some(now);
                    execution.answers.remove(&member.id());
                }
            }
        }
        while let Some(index) = workflow.members.iter().position(|it| it.is_dropped && workflow.error(it).is_some()) {
            workflow.members.remove(index);
        }
        let is_paused = workflow.is_paused();
        for index in 0..workflow.members.len() {
            let is_doomed = workflow.is_doomed(&workflow.members[index]);
            let member = &mut workflow.members[index];
            let is_startable = member.phase == Phase::Idle && !is_doomed && !member.is_too_late;
            if member.is_step() && is_paused {
                self.decide_start(member, now);
            } else if is_startable && (member.is_step() || member.is_call()) {
                member.phase = Phase::Ready(now.max(member.not_before));
            }
            let is_sent = member.is_call() && matches!(member.phase, Phase::Ready(_) | Phase::Running(_));
            if is_sent && self.timing.is_instant && !execution.answers.contains_key(&member.id()) {
                execution.answers.insert(member.id(), self.run_callee(member)?);
            }
        }
        Ok(())
    }

    /// Decides whether a try had begun, or a call been sent, before the event that would now prevent it.
    fn decide_start(&mut self, member: &mut Member, now: Millis) {
        let Phase::Ready(since) = member.phase else { return };
        let has_begun = if self.timing.is_instant && since != now { since < now } else { self.choices.either() };
        member.phase = if has_begun { Phase::Running(since) } else { Phase::Idle };
        // Crashes have ended each try after its request, and have failed the workflow.
        if let Operation::Step(step) = &member.operation
            && !has_begun
            && self.timing.is_cancelled_after_crashes
            && self.choices.either()
        {
            self.run.outcome.requests.extend(step.has_request.then_some(step.id));
            member.is_in_doubt = true;
        }
    }

    fn run_callee(&mut self, member: &Member) -> Result<Answer, DeadEnd> {
        let Operation::Call(call) = &member.operation else { panic!("{} is not a call", member.id()) };
        let mailbox = Vec::from_iter(member.forwarded_at.map(|time| (self.timing.after(time), Message::Cancel)));
        let callers_run = take(&mut self.run);
        let reply = match self.run_program(call.program, true, member.opened_at, mailbox)? {
            Ok(value) => Reply::Value(value),
            Err(Error::Cancelled) => Reply::Cancelled,
            Err(error) => Reply::Failed(error.kind().to_owned()),
        };
        Ok(Answer { reply, run: replace(&mut self.run, callers_run) })
    }

    /// An event can be next unless another one certainly precedes it.
    fn next_event(&mut self, execution: &Execution<'a>) -> Result<(Window, Event), DeadEnd> {
        let mut events = self.message_events(execution);
        events.extend(self.operation_events(execution));
        events.extend(self.error_events(execution));
        let workflow = &execution.workflow;
        for (id, scope) in workflow.scopes.iter().filter(|(_, scope)| !scope.is_closed && !scope.is_interrupted) {
            events.extend(scope.deadline.map(|deadline| (Window::at(deadline), Event::Timeout(*id))));
        }
        events.extend(workflow.empty_scopes().map(|id| (self.soon(workflow), Event::ContinueScope(id))));
        let Some(limit) = events.iter().map(|(time, _)| time.latest).min() else {
            return Err(self.dead_end(format!("program {} cannot continue", execution.program)));
        };
        events.retain(|(time, _)| time.earliest <= limit);
        Ok(events[self.choices.index(events.len())])
    }

    /// The time of work that is due now. It has no place in the session's order, so it may precede older messages.
    fn soon(&self, workflow: &Workflow) -> Window {
        Window { earliest: 0, ..self.timing.after(workflow.clock) }
    }

    /// Only the first message that has an effect is a candidate. The oldest receive that matches takes a signal.
    fn message_events(&self, execution: &Execution<'a>) -> Vec<(Window, Event)> {
        let workflow = &execution.workflow;
        for (index, (time, message)) in execution.mailbox.iter().enumerate() {
            match *message {
                Message::Cancel if !workflow.is_cancelled() => return vec![(*time, Event::Cancel)],
                Message::Signal(signal) => {
                    let takes = |member: &Member| {
                        member.matches(signal)
                            && member.phase == Phase::Idle
                            && !member.is_too_late
                            && !workflow.is_doomed(member)
                    };
                    let Some(oldest) = workflow.members.iter().find(|member| takes(member)) else { continue };
                    // Exact times serve the real SDKs, whose locks differ in the order of one response's requests.
                    let is_candidate = |member: &Member| {
                        member.id() == oldest.id()
                            || self.timing.is_instant && takes(member) && member.response == oldest.response
                    };
                    let members = workflow.members.iter().enumerate().filter(|(_, member)| is_candidate(member));
                    return members.map(|(member, _)| (*time, Event::Signal { member, message: index })).collect();
                }
                Message::Cancel | Message::Start(_) => {}
            }
        }
        Vec::new()
    }

    fn operation_events(&self, execution: &Execution<'a>) -> Vec<(Window, Event)> {
        let workflow = &execution.workflow;
        let mut events = Vec::new();
        for (index, member) in workflow.members.iter().enumerate() {
            match member.phase {
                Phase::Idle if !member.is_too_late && !workflow.is_doomed(member) => {
                    events.extend(member.timer().map(|time| (Window::at(time), Event::Timer(index))));
                }
                Phase::Ready(since) | Phase::Running(since) if member.is_step() => {
                    let end = since + self.facts.durations.get(&member.id()).unwrap_or(&0);
                    let is_later = self.timing.is_instant && end > workflow.clock;
                    events.push((if is_later { Window::at(end) } else { self.soon(workflow) }, Event::EndOfTry(index)));
                }
                Phase::Ready(since) | Phase::Running(since) => {
                    let end = execution.answers.get(&member.id()).map_or(since, |answer| answer.run.ended_at);
                    events.push((self.timing.after(end), Event::Answer(index)));
                }
                _ => {}
            }
        }
        events
    }

    /// Errors reach the function only while no try is running.
    fn error_events(&self, execution: &Execution<'a>) -> Vec<(Window, Event)> {
        let workflow = &execution.workflow;
        let mut events = Vec::new();
        let mut has_cancellation = false;
        for (index, member) in workflow.members.iter().enumerate() {
            let is_suspended = member.phase == Phase::Suspended;
            let must_finish = member.must_finish() && workflow.is_cancelled();
            if is_suspended && member.is_step() && (self.facts.is_repaired || member.is_undo || must_finish) {
                events.push(Event::Retry(index));
            }
            // A failed workflow takes its cancellation first. A callee that gets it too has no failure to show here.
            let may_have_failed = is_suspended || member.is_call() && self.case.failure == Some(BROKEN);
            if may_have_failed && self.can_be_cancelled(execution) && !workflow.is_cancelled() {
                events.push(Event::Cancel);
            }
            let is_raisable = match workflow.error(member) {
                // With exact times, cancellations keep the order of opening.
                Some(Reply::Cancelled) => !replace(&mut has_cancellation, true) || !self.timing.is_instant,
                Some(_) => true,
                None => is_suspended && workflow.is_doomed(member),
            };
            if is_raisable && !workflow.has_running_try() {
                events.push(Event::Raise(index));
            }
        }
        events.into_iter().map(|event| (self.soon(workflow), event)).collect()
    }

    fn can_be_cancelled(&self, execution: &Execution<'a>) -> bool {
        execution.next_cancellation().is_some() || self.case.remedy == Remedy::Cancel && !execution.is_callee
    }

    fn apply(&mut self, execution: &mut Execution<'a>, (time, event): (Window, Event)) -> Result<(), DeadEnd> {
        if let Event::Signal { member: index, .. } | Event::Timer(index) = event
            && self.fails_before_cancellation(execution, index)
        {
            execution.workflow.members[index].phase = Phase::Suspended;
            return Ok(());
        }
        let workflow = &mut execution.workflow;
        workflow.clock = workflow.clock.max(time.earliest);
        match event {
            Event::Cancel => workflow.cancel(),
            Event::Timeout(id) => workflow.scope_mut(id).is_interrupted = true,
            Event::Retry(index) => workflow.members[index].phase = Phase::Idle,
            Event::Signal { member, message } => {
                let Message::Signal(signal) = execution.mailbox.remove(message).1 else { panic!("not a signal") };
                self.run.outcome.received.insert(workflow.members[member].id(), signal.id);
                let body = signal.body().parse().expect("only a valid signal matches");
                return self.finish(execution, member, Reply::Value(body));
            }
            Event::Timer(index) => return self.finish(execution, index, Reply::Elapsed),
            Event::EndOfTry(index) => return self.end_try(execution, index),
            Event::Answer(index) => return self.end_call(execution, index),
            Event::Raise(index) => return self.raise(execution, index),
            Event::ContinueScope(id) if workflow.open_next_undo(id) => {}
            Event::ContinueScope(id) => {
                let reply = workflow.finish_scope(id);
                return self.deliver(execution, id, reply);
            }
        }
        Ok(())
    }

    /// A join that waits for all of its branches raises an earlier failure when its last wait ends. The workflow then
    /// fails without that outcome, and a later cancellation takes its place.
    fn fails_before_cancellation(&mut self, execution: &Execution<'a>, index: usize) -> bool {
        let workflow = &execution.workflow;
        workflow.history.iter().any(|(_, reply)| matches!(reply, Reply::Failed(_)))
            && self.can_be_cancelled(execution)
            && !workflow.is_shielded(&workflow.members[index])
            && self.leaves_function(execution, index, &Reply::Elapsed)
            && self.choices.either()
    }

    fn end_try(&mut self, execution: &mut Execution<'a>, index: usize) -> Result<(), DeadEnd> {
        let member = &mut execution.workflow.members[index];
        let (Operation::Step(step), Phase::Ready(since) | Phase::Running(since)) = (&member.operation, &member.phase)
        else {
            panic!("{} has no try", member.id())
        };
        self.run.tries.push((*since, step.id));
        self.run.outcome.requests.extend(step.has_request.then_some(step.id));
        let is_first = member.failed_tries == 0;
        member.failed_tries += 1;
        member.is_in_doubt = step.is_flaky && is_first;
        if member.is_in_doubt {
            member.not_before = execution.workflow.clock + if self.timing.is_instant { BACKOFF } else { 0 };
            member.phase = Phase::Idle;
            return Ok(());
        }
        // After a restore, even a first try can find the provider repaired.
        let can_be_repaired = match step.failure.as_deref() {
            Some(BROKEN) => self.facts.is_repaired,
            kind => kind == Some(STUCK),
        };
        let is_repaired = can_be_repaired && (!is_first || self.choices.either());
        if let Some(kind) = step.failure.clone().filter(|_| !is_repaired) {
            member.phase = Phase::Held(Reply::Failed(kind));
            return Ok(());
        }
        self.run.outcome.commits.insert(step.id);
        let result = json!(step.id);
        self.match_commit(&mut execution.workflow, index)?;
        self.finish(execution, index, Reply::Value(result))
    }

    /// A step commits after each step and undo that had returned before its opening.
    fn match_commit(&self, workflow: &mut Workflow, index: usize) -> Result<(), DeadEnd> {
        let Some(commits) = &self.facts.commits else { return Ok(()) };
        let member = &workflow.members[index];
        let id = member.id();
        match commits.iter().position(|other| *other == id) {
            None => Err(self.dead_end(format!("{id} commits"))),
            Some(position) if position < member.earlier_commits => {
                Err(self.dead_end(format!("{id} commits after {}", commits[member.earlier_commits - 1])))
            }
            Some(position) => {
                workflow.known_commits = workflow.known_commits.max(position + 1);
                Ok(())
            }
        }
    }

    fn end_call(&mut self, execution: &mut Execution<'a>, index: usize) -> Result<(), DeadEnd> {
        let member = &mut execution.workflow.members[index];
        let Answer { reply, mut run } = match execution.answers.remove(&member.id()) {
            Some(answer) => answer,
            None => self.run_callee(member)?,
        };
        self.run.tries.append(&mut run.tries);
        self.run.outcome.requests.append(&mut run.outcome.requests);
        self.run.outcome.commits.append(&mut run.outcome.commits);
        if reply.is_error() {
            member.phase = Phase::Held(reply);
            return Ok(());
        }
        self.finish(execution, index, reply)
    }

    fn raise(&mut self, execution: &mut Execution<'a>, index: usize) -> Result<(), DeadEnd> {
        if execution.workflow.members[index].is_undo {
            execution.workflow.members[index].phase = Phase::Suspended;
            return Ok(());
        }
        let workflow = &execution.workflow;
        let error = workflow.error(&workflow.members[index]).unwrap_or(Reply::Cancelled);
        if let Reply::Failed(kind) = &error
            && self.leaves_function(execution, index, &error)
            && !(workflow.has_cancelled_callee() && self.choices.either())
        {
            self.suspend(execution, index, kind);
            return Ok(());
        }
        let id = workflow.members[index].id();
        let raised_at = self.facts.raised_at.get(&id);
        let has_begun = |member: &&Member| {
            let requested_at = self.facts.requested_at.get(&member.id()).filter(|_| member.failed_tries == 0);
            requested_at.zip(raised_at).is_some_and(|(requested_at, raised_at)| requested_at < raised_at)
        };
        if let Some(step) = workflow.members.iter().find(has_begun).filter(|_| !self.timing.is_cancelled_after_crashes)
        {
            return Err(self.dead_end(format!("the error of {id} has to wait for the try of {}", step.id())));
        }
        self.finish(execution, index, error)
    }

    /// Whether the function would fail on this reply without a compensation or an undo. An operation that is cancelled
    /// from its opening, such as a pool's next job, is neither.
    fn leaves_function(&self, execution: &Execution<'a>, index: usize, reply: &Reply) -> bool {
        let mut workflow = execution.workflow.clone();
        let mut function = self.start_function(execution.program);
        for (id, reply) in &workflow.history {
            function.resume(*id, reply.clone());
        }
        function.take_requests();
        function.resume(workflow.members.remove(index).id(), reply.clone());
        loop {
            let earlier = workflow.members.len();
            function.take_requests().into_iter().for_each(|request| workflow.apply(request));
            if workflow.members[earlier..].iter().any(|member| !workflow.is_doomed(member)) {
                return false;
            }
            if let Some(ending) = function.ending() {
                return matches!(ending, Err(Error::Failed(_)));
            }
            let empty_scope = workflow.empty_scopes().next();
            if let Some(index) = workflow.members.iter().position(|member| workflow.is_doomed(member)) {
                function.resume(workflow.members.remove(index).id(), Reply::Cancelled);
            } else if let Some(id) = empty_scope.filter(|id| !workflow.open_next_undo(*id)) {
                function.resume(id, workflow.finish_scope(id));
            } else {
                return false;
            }
        }
    }

    /// The function does not get the failure. A caller that survives it ends its callee.
    fn suspend(&mut self, execution: &mut Execution<'a>, index: usize, kind: &str) {
        let is_retried = kind == BROKEN && self.case.remedy == Remedy::Retry;
        let workflow = &execution.workflow;
        let is_shielded = workflow.is_shielded(&workflow.members[index]);
        let can_be_cancelled = self.can_be_cancelled(execution);
        let is_cancelled = !is_shielded && can_be_cancelled;
        // In a workflow with undos, a cancellation also passes a shielded failure, possibly before the operator's retry.
        let may_be_passed = is_shielded && can_be_cancelled && workflow.declares_undos;
        // A failed wake stores nothing, so the host may know only that the step has been tried.
        let may_be_in_doubt =
            workflow.members[index].operation.undo().is_some() && !workflow.is_cancelled() && !self.timing.is_instant;
        if !is_retried && !is_cancelled || (execution.is_callee || may_be_passed) && self.choices.either() {
            execution.final_failure = Some(Error::Failed(kind.to_owned()));
        }
        let member = &mut execution.workflow.members[index];
        member.is_in_doubt = may_be_in_doubt && member.is_step() && self.choices.either();
        member.phase = Phase::Suspended;
    }

    fn finish(&mut self, execution: &mut Execution<'a>, index: usize, reply: Reply) -> Result<(), DeadEnd> {
        let member = execution.workflow.members.remove(index);
        if matches!(reply, Reply::Value(_)) {
            execution.workflow.note_result(&member);
        }
        if member.is_dropped || member.is_undo { Ok(()) } else { self.deliver(execution, member.id(), reply) }
    }

    fn deliver(&mut self, execution: &mut Execution<'a>, id: Id, reply: Reply) -> Result<(), DeadEnd> {
        let delivery = (id, reply.clone());
        match self.observed_reply(execution.program, &execution.workflow) {
            Some(observed) if *observed != delivery => {
                return Err(self.dead_end(format!("program {} gets {delivery:?}, not {observed:?}", execution.program)));
            }
            Some(_) => self.matched += 1,
            None => {}
        }
        execution.workflow.history.push(delivery);
        execution.function.resume(id, reply);
        Ok(())
    }
}
