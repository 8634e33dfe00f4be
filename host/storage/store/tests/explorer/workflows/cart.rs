//! A function that collects signals until `Done` or a timeout, and then charges. If it is cancelled, it releases.

use std::time::Duration;

use sprag_core::{
    outcome::Failure,
    workflow::{
        Command, Ending, ErrorDetails, FunctionError, Membership, Operation, OperationId, Resolution, WORKFLOW_SCOPE,
    },
};

pub(super) const SIGNALS: [&str; 4] = ["Add", "Remove", "Bad", "Done"];

#[derive(Clone, Default)]
pub(super) struct Cart {
    /// The second version has a step before the charge.
    pub(super) screens: bool,
    opened: OperationId,
    step: &'static str,
}

impl Cart {
    pub(super) fn new(screens: bool) -> Self {
        Self { screens, ..Self::default() }
    }

    /// `None` is the start.
    pub(super) fn respond(&mut self, outcome: Option<&Resolution>) -> Result<Vec<Command>, FunctionError> {
        let raise = |failure: Failure| FunctionError { raised: Some(ErrorDetails::default()), ..failure.into() };
        Ok(match outcome {
            Some(Resolution::Received(signal)) => match signal.event_type.as_str() {
                "Bad" => return Err(raise(Failure::new("exception", "a member is missing"))),
                "Done" => self.step(if self.screens { "screen" } else { "charge" }),
                _ => self.receive(),
            },
            None => self.receive(),
            Some(Resolution::Failed(error)) => return Err(raise(error.clone().into())),
            Some(Resolution::Cancelled(_)) => self.step("release"),
            Some(Resolution::Returned(_)) if self.step == "screen" => self.step("charge"),
            Some(Resolution::Returned(_)) if self.step == "release" => vec![Command::End(Ending::Cancelled)],
            Some(Resolution::Returned(_) | Resolution::Elapsed) => vec![Command::End(Ending::Returned(None))],
        })
    }

    fn receive(&mut self) -> Vec<Command> {
        let timeout = Some(Duration::from_secs(60));
        self.open(Operation::Receive { event_types: SIGNALS.map(Into::into).to_vec(), timeout, key: None }, false)
    }

    fn step(&mut self, name: &'static str) -> Vec<Command> {
        self.step = name;
        let is_shielded = name == "release";
        let step = Operation::Step {
            limits: Default::default(),
            name: name.into(),
            give_up_after: None,
            is_cancellable: !is_shielded,
            arguments: None,
        };
        self.open(step, is_shielded)
    }

    fn open(&mut self, operation: Operation, is_shielded: bool) -> Vec<Command> {
        self.opened += 1;
        let membership = Membership { scope: WORKFLOW_SCOPE, is_shielded };
        vec![Command::Open(self.opened, operation), Command::Join(self.opened, membership)]
    }
}
