//! A function that collects signals until `Done` or a timeout, and then charges. If it is cancelled, it releases.

use std::time::Duration;

use sprag_core::{
    outcome::Failure,
    workflow::{Command, Ending, ErrorDetails, FunctionError, Operation, OperationId, Resolution},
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
        let command = match outcome {
            Some(Resolution::Received(signal)) => match signal.event_type.as_str() {
                "Bad" => return Err(raise(Failure::new("exception", "a member is missing"))),
                "Done" => self.step(if self.screens { "screen" } else { "charge" }),
                _ => self.receive(),
            },
            None => self.receive(),
            Some(Resolution::Failed(error)) => return Err(raise(error.clone().into())),
            Some(Resolution::Cancelled(_)) => self.step("release"),
            Some(Resolution::Returned(_)) if self.step == "screen" => self.step("charge"),
            Some(Resolution::Returned(_)) if self.step == "release" => Command::End(Ending::Cancelled),
            Some(Resolution::Returned(_) | Resolution::Elapsed) => Command::End(Ending::Returned(None)),
        };
        Ok(vec![command])
    }

    fn receive(&mut self) -> Command {
        let timeout = Some(Duration::from_secs(60));
        self.open(Operation::Receive { event_types: SIGNALS.map(Into::into).to_vec(), timeout, key: None })
    }

    fn step(&mut self, name: &'static str) -> Command {
        self.step = name;
        self.open(Operation::Step {
            limits: Default::default(),
            name: name.into(),
            give_up_after: None,
            is_cancellable: name != "release",
            arguments: None,
        })
    }

    fn open(&mut self, operation: Operation) -> Command {
        self.opened += 1;
        Command::Open(self.opened - 1, operation)
    }
}
