//! The stages of a run, and the transitions between them.

use std::collections::BTreeMap;

use super::actions::{Action, Event, FunctionError, JournalPart, RunningSteps, Trigger, TurnContext};
use crate::{
    ids::{EventId, EventType, MessageId},
    outcome::Failure,
    run::TurnFailure,
    time::Timestamp,
    workflow::{
        agenda::Due,
        history::{History, ReceivedSignal, RecordedFailure},
        mailbox::{KeptSignal, SignalSlot},
        protocol::{Call, Command, Document, OperationId, Resolution, kind},
        record::Phase,
        settings::Settings,
        turn::Turn,
    },
};

#[derive(Clone)]
pub struct TurnRun {
    pub(super) turn: Turn,
    pub(super) trigger: Trigger,
    pub(super) event_id: EventId,
    /// Timers count up to this time.
    pub(super) horizon: Timestamp,
    /// How the workflow had failed before this turn.
    pub(super) earlier_failure: Option<(Failure, TurnFailure)>,
    pub(super) history: History,
    /// Of the instance that has run last.
    pub(super) settings: Settings,
    pub(super) progress: Progress,
    pub(super) has_run_ahead: bool,
    /// Its event has completed, so only a later wake can fail.
    pub(super) has_saved: bool,
    /// A try has taken time, during which messages may have been queued.
    pub(super) has_waited_for_try: bool,
    /// It has waited for the running steps, and none has ended.
    pub(super) has_awaited_steps: bool,
    /// The instance has seen something that the journal does not have.
    pub(super) is_spent: bool,
    /// The signal of each type that was read last, with its number.
    pub(super) signals: BTreeMap<EventType, (u64, KeptSignal)>,
    /// The bytes of the signals and answers that it has read, plus a share for each outcome.
    pub(super) work: usize,
    pub(super) stage: Stage,
}

/// What would be lost if the turn did not commit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Progress {
    None,
    /// Outcomes and commands that the next turn would reach again.
    Repeatable,
    Tried,
}

/// An outcome that is recorded only if the function accepts it.
#[derive(Clone)]
pub(super) struct Offer {
    pub(super) due: Due,
    pub(super) resolution: Resolution,
}

/// A change to a signal that the journal has.
#[derive(Clone)]
pub(super) struct Revision {
    pub(super) signal: ReceivedSignal,
    /// Its new payload, or the reason of its dead letter.
    pub(super) change: Result<Document, Failure>,
    /// What follows if the function has already acted on the signal.
    pub(super) otherwise: Stage,
}

/// Recorded failures that a resubmission takes back together, if the journal fits without them.
#[derive(Clone)]
pub(super) struct Retraction {
    pub(super) failures: Vec<RecordedFailure>,
    /// An operator has named some of the failures, so the resubmission is refused if they cannot be retracted.
    pub(super) is_requested: bool,
}

/// Copies of a turn and its history, with the outcomes that an error has led to.
#[derive(Clone)]
pub(super) struct Unwinding {
    pub(super) turn: Turn,
    pub(super) history: History,
    /// The outcome with which it began. `None` if the journal has that already.
    pub(super) cause: Option<Offer>,
    /// The calls whose outcomes the function has got although their callees have not ended.
    pub(super) assumed: Vec<Due>,
    /// The error has left the function's body.
    pub(super) has_function_failed: bool,
    /// How many responses it has followed.
    pub(super) responses: u32,
    /// Set once it has assumed the success of an undo.
    pub(super) before_undos: Option<Box<Fork>>,
}

/// An unwinding, with the response that it has yet to follow.
#[derive(Clone)]
pub(super) struct Fork {
    pub(super) unwinding: Unwinding,
    pub(super) offer: Option<Offer>,
    pub(super) commands: Vec<Command>,
}

#[derive(Clone)]
pub(super) struct RepeatedCall {
    pub(super) id: OperationId,
    pub(super) call: Call,
    /// The earlier call whose key it keeps.
    pub(super) first_call: Option<MessageId>,
}

#[derive(Clone)]
pub(super) enum UnwindingStep {
    ReadAnswer(Due, String),
    Offer(Offer),
}

#[derive(Clone)]
pub(super) enum Stage {
    /// The first replay.
    Load,
    /// A replay after a repair has changed the journal.
    Reload,
    Agenda,
    AwaitSteps(RunningSteps),
    /// Precedes the next steps of a turn that has changes.
    Save,
    CheckInput(Timestamp),
    ReadAnswer(Due, String),
    Offer(Offer),
    /// Passes a step's result, which is recorded already.
    Deliver(Offer),
    Unwind(Box<Unwinding>, UnwindingStep),
    Follow(Vec<Command>),
    RepeatCalls(Vec<RepeatedCall>),
    Retract(Retraction),
    /// Searches the mailbox for the signal that an operator changes, from this slot on.
    FindSignal(SignalSlot, EventId, Option<Document>),
    ReadSignalEntry(Box<Revision>),
    Revise(Box<Revision>, JournalPart),
    /// Turns unreceived signals into dead letters.
    Close,
    Commit,
    Fail(FunctionError, TurnFailure),
}

pub(super) enum Next {
    /// The stage stays, and gets the action's event.
    Act(Action),
    Enter(Stage),
}

impl TurnRun {
    /// `event_id` is that of the delivery, which is the workflow's start or its valid wake.
    pub fn new(mut turn: Turn, trigger: Trigger, event_id: EventId) -> Self {
        let workflow = turn.workflow();
        let details = TurnFailure {
            step: workflow.failed_step.clone(),
            signal: workflow.suspect_signal.clone(),
            raised: workflow.raised_error.clone(),
            has_concluded: workflow.has_concluded,
            causes: workflow.failure_causes.clone(),
            confirmation: workflow.confirmation,
        };
        let earlier_failure = workflow.failure.clone().map(|failure| (failure, details));
        let has_saved = workflow.is_carried_by(&event_id);
        let horizon = if trigger == Trigger::Start { turn.now() } else { turn.wake() };
        let stage = if turn.workflow.is_running() {
            Stage::Load
        } else if turn.workflow.signals.is_empty() {
            turn.expire();
            Stage::Commit
        } else {
            if turn.workflow.phase != Phase::NotStarted {
                turn.close_mailbox();
            }
            Stage::Close
        };
        Self {
            turn,
            trigger,
            event_id,
            horizon,
            earlier_failure,
            history: History::default(),
            settings: Settings::default(),
            progress: Progress::None,
            has_run_ahead: false,
            has_saved,
            has_waited_for_try: false,
            has_awaited_steps: false,
            is_spent: false,
            signals: BTreeMap::new(),
            work: 0,
            stage,
        }
    }

    pub fn turn(&self) -> &Turn {
        &self.turn
    }

    pub fn history(&self) -> &History {
        &self.history
    }

    /// Whether the turn is a start that has stored nothing, and has recorded no try.
    pub fn is_only_start(&self) -> bool {
        self.trigger == Trigger::Start && !self.has_tried()
    }

    /// Whether the turn has recorded a try since its last save.
    pub(super) fn has_tried(&self) -> bool {
        self.progress == Progress::Tried
    }

    /// Call this after [`Action::Commit`]. It returns a history if the instance can take the next turn.
    pub fn into_turn(mut self) -> (Turn, Option<History>) {
        self.turn.workflow.read_settings.add_reads(&self.settings);
        let is_current = !self.is_spent && self.turn.workflow.is_running() && !self.turn.workflow.journal.is_behind;
        (self.turn, is_current.then_some(self.history))
    }

    pub fn next_action(&mut self, context: &dyn TurnContext) -> Action {
        loop {
            let mut stage = std::mem::replace(&mut self.stage, Stage::Commit);
            match self.choose(&mut stage, context) {
                Ok(Next::Act(action)) => {
                    self.stage = stage;
                    return action;
                }
                Ok(Next::Enter(next)) => self.stage = next,
                Err(error) => self.stage = self.stop(None, error),
            }
        }
    }

    fn choose(&mut self, stage: &mut Stage, context: &dyn TurnContext) -> Result<Next, FunctionError> {
        let is_live = !self.is_spent && context.can_continue();
        Ok(match stage {
            Stage::Load | Stage::Reload => {
                self.check_upgrade_hold()?;
                Next::Act(Action::Replay)
            }
            Stage::Agenda if self.turn.workflow.is_concluding() => self.take_from_agenda(context)?,
            Stage::Agenda | Stage::Save | Stage::Deliver(_) if !is_live => Next::Enter(Stage::Close),
            Stage::Agenda => self.take_from_agenda(context)?,
            Stage::AwaitSteps(steps) => Next::Act(Action::AwaitSteps(steps.clone())),
            Stage::Save => self.save_or_close(context),
            Stage::CheckInput(until) => Next::Act(Action::CheckInput { until: *until }),
            Stage::ReadAnswer(_, key) => Next::Act(Action::ReadAnswer { key: key.clone() }),
            Stage::Offer(_) if !is_live => Next::Act(Action::Replay),
            Stage::Offer(offer) | Stage::Deliver(offer) => Next::Act(self.resume_with(offer)),
            Stage::Unwind(unwinding, step) => Next::Act(unwinding.action(step)),
            Stage::Follow(commands) => self.route_or_follow(commands, context)?,
            Stage::RepeatCalls(calls) => {
                Next::Act(Action::RouteCalls(calls.iter().map(|it| (it.id, it.call.clone())).collect()))
            }
            Stage::Retract(retraction) => Next::Act(self.trial_without(retraction)),
            Stage::FindSignal(slot, event_id, payload) => {
                self.find_signal(slot, event_id, payload.as_ref(), context)?
            }
            Stage::ReadSignalEntry(revision) => Next::Act(Action::ReadJournal { position: revision.signal.position }),
            Stage::Revise(revision, part) => Next::Act(self.trial_of(revision, part)),
            Stage::Close => self.return_unreceived(context)?,
            Stage::Commit => Next::Act(Action::Commit),
            Stage::Fail(error, details) => Next::Act(Action::Fail(error.clone(), details.clone())),
        })
    }

    pub fn handle(&mut self, event: Event, context: &dyn TurnContext) {
        let stage = std::mem::replace(&mut self.stage, Stage::Commit);
        self.stage = self.transition(stage, event, context).unwrap_or_else(|error| self.stop(None, error));
    }

    fn transition(&mut self, stage: Stage, event: Event, context: &dyn TurnContext) -> Result<Stage, FunctionError> {
        Ok(match (stage, event) {
            (stage, Event::Replayed(replayed)) => self.replayed(stage, *replayed, context)?,
            (stage, Event::SignalRead(slot, signal)) => {
                self.count_work(signal.message.size());
                self.signals.insert(slot.event_type, (slot.number, signal));
                stage
            }
            (Stage::Agenda | Stage::AwaitSteps(_), Event::Tried { ticket, began, ended, result }) => {
                self.tried(ticket, began..ended, result)
            }
            (Stage::AwaitSteps(_), Event::StillRunning(now)) => self.continue_beside_steps(now),
            (Stage::Save, Event::Saved(Some(version))) => {
                self.continue_after_save(version);
                Stage::Agenda
            }
            (Stage::Save, Event::Saved(None)) => Stage::Close,
            (Stage::CheckInput(until), Event::InputChecked(backlog)) => self.input_checked(until, backlog),
            (Stage::ReadAnswer(due, _), Event::AnswerRead(reply)) => {
                self.count_work(reply.as_ref().map_or(0, |reply| reply.body.0.len()));
                Stage::Offer(Offer { due, resolution: Resolution::Returned(reply) })
            }
            (Stage::Offer(offer), Event::Responded(response)) => self.responded(Some(offer), response, context)?,
            (Stage::Deliver(_), Event::Responded(response)) => self.responded(None, response, context)?,
            (Stage::Unwind(unwinding, UnwindingStep::ReadAnswer(due, _)), Event::AnswerRead(reply)) => {
                unwinding.offer_answer(due, reply)
            }
            (Stage::Unwind(unwinding, UnwindingStep::Offer(offer)), Event::Responded(response)) => {
                self.unwinding_responded(unwinding, offer, response, context)?
            }
            (Stage::Follow(commands), Event::InputChecked(backlog)) => self.follow_unless_queued(commands, backlog),
            (Stage::Follow(commands), Event::CallsRouted(routes)) => self.follow(commands, routes, context)?,
            (Stage::RepeatCalls(calls), Event::CallsRouted(routes)) => self.repeat_calls(&calls, routes, context),
            (Stage::Retract(retraction), Event::TrialEnded(trial)) => self.retract(retraction, trial),
            (Stage::ReadSignalEntry(revision), Event::JournalRead(part)) => revision.prepare(part, context)?,
            (Stage::Revise(revision, part), Event::TrialEnded(trial)) => {
                self.revise(*revision, part, trial, context)?
            }
            _ => return Err(Failure::new(kind::UNAVAILABLE, "the turn got a result that it had not asked for").into()),
        })
    }

    /// The worker could not perform the last action. Returns whether the turn commits all the same, as it must once it
    /// has recorded a try. The next wake then meets the same error with nothing to lose.
    pub fn commits_despite_error(&mut self) -> bool {
        self.is_spent = true;
        self.has_tried()
    }

    pub(super) fn cached(&self, slot: &SignalSlot) -> Option<&KeptSignal> {
        self.signals.get(&slot.event_type).filter(|(number, _)| *number == slot.number).map(|(_, signal)| signal)
    }

    fn resume_with(&self, offer: &Offer) -> Action {
        Action::Resume { id: offer.due.id, at: self.turn.time_of(&offer.due), resolution: offer.resolution.clone() }
    }
}
