//! The imports through which each call of `handle` gets its task and reports its result.

use std::time::Duration;

use sprag_core::workflow::{Call, Command, Document, Membership, Operation, StepLimits, kind};
use wasmtime::{Error, Result};

use super::{convert, section::TaskCall};
use crate::{bindings::sprag::handler::workflow as wit, ends::Stop, recording::SecretMask, run_state::RunState};

impl RunState {
    pub(crate) fn set_task(&mut self, task: wit::Task) {
        if let Some(workflow) = &mut self.workflow {
            workflow.call = TaskCall::new(task);
        }
    }

    /// Takes the output of the call that has ended.
    pub(crate) fn finish_task(&mut self) -> TaskCall {
        self.workflow.as_mut().map(|workflow| std::mem::take(&mut workflow.call)).unwrap_or_default()
    }

    pub(super) fn take_task(&mut self) -> Result<wit::Task> {
        self.running_workflow()?.call.task.take().ok_or_else(|| invalid("`get-task` was called twice for one task"))
    }

    pub(super) fn submit_requests(&mut self, requests: Vec<wit::Request>) -> Result<()> {
        let workflow = self.running_workflow()?;
        if workflow.call.commands.is_some() {
            return Err(invalid("`submit` was called twice for one task"));
        }
        if workflow.is_in_step() {
            return Err(invalid("`submit` was called during a step"));
        }
        let mask = self.shared.mask.as_deref();
        let mut commands = Vec::with_capacity(requests.len() * 2);
        for request in requests {
            add_commands(&mut commands, request, mask)?;
        }
        commands.iter().try_for_each(|command| self.check_size(command))?;
        self.running_workflow()?.call.commands = Some(commands);
        Ok(())
    }

    pub(super) fn store_step_result(&mut self, value: Option<Document>) -> Result<()> {
        let workflow = self.running_workflow()?;
        if !workflow.is_in_step() {
            return Err(invalid("`set-step-result` was called outside a step"));
        }
        workflow.call.has_step_result = true;
        workflow.call.step_result = value;
        Ok(())
    }
}

fn invalid(text: impl Into<String>) -> Error {
    Error::new(Stop::Workflow(kind::INVALID, text.into()))
}

fn add_commands(commands: &mut Vec<Command>, request: wit::Request, mask: Option<&SecretMask>) -> Result<()> {
    match request {
        wit::Request::Open(request) => commands.extend(open(request.member, from_request(request)?)),
        wit::Request::OpenScope(scope) => {
            commands.extend(open(scope.member, Operation::Scope { timeout: scope.timeout.map(Duration::from_millis) }));
        }
        wit::Request::CloseScope(scope) => commands.push(Command::Close { id: scope.id, has_failed: scope.failed }),
        wit::Request::Cancel(id) => commands.push(Command::Cancel(id)),
        wit::Request::Drop(id) => commands.push(Command::Abandon(id)),
        wit::Request::SetStatus(status) => commands.push(Command::SetStatus(convert::from_document(status))),
        wit::Request::End(ending) => commands.push(Command::End(convert::from_ending(ending, mask))),
    }
    Ok(())
}

fn open(member: wit::Membership, operation: Operation) -> [Command; 2] {
    let membership = Membership { scope: member.scope, is_shielded: !member.cancellable };
    [Command::Open(member.id, operation), Command::Join(member.id, membership)]
}

fn from_request(request: wit::OperationRequest) -> Result<Operation> {
    let arguments = request.arguments.map(|bytes| Operation::digest_arguments(&bytes));
    let is_cancellable = request.member.cancellable;
    Ok(match request.operation {
        wit::Operation::Step(step) => Operation::Step {
            name: step.name,
            give_up_after: step.give_up_after.map(Duration::from_millis),
            is_cancellable,
            arguments,
            limits: request.limits.map_or_else(StepLimits::default, |limits| StepLimits {
                timeout: limits.timeout.map(Duration::from_millis),
                max_attempts: limits.max_attempts,
            }),
        },
        wit::Operation::Sleep(delay) => Operation::Sleep(Duration::from_millis(delay)),
        wit::Operation::Receive(receive) => {
            let key = request.key.map(|text| serde_json::from_str(&text)).transpose();
            Operation::Receive {
                event_types: receive.event_types.into_iter().map(Into::into).collect(),
                timeout: receive.timeout.map(Duration::from_millis),
                key: key.map_err(|error| invalid(format!("the key of a receive is not JSON: {error}")))?,
            }
        }
        wit::Operation::Call(call) => Operation::Call(Call {
            entity: call.entity,
            event_type: call.event_type.into(),
            session: call.session_id.map(Into::into),
            input: convert::from_document(call.input),
            is_cancellable,
            arguments,
        }),
    })
}
