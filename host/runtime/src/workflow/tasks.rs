//! The imports of edition 2027, in which each call of `handle` performs one task.

use std::time::Duration;

use sprag_core::workflow::{Command, Document, Membership, Operation, StepLimits, kind};
use wasmtime::{Error, Result, bail};

use super::{
    convert,
    section::{Protocol, Section, TaskCall},
};
use crate::{
    bindings::sprag::handler::workflow as wit, edition::Edition, ends::Stop, recording::SecretMask, run_state::RunState,
};

impl RunState {
    pub(crate) fn set_task(&mut self, task: wit::Task) {
        if let Some(workflow) = &mut self.workflow {
            workflow.protocol = Protocol::Tasks(Box::new(TaskCall { task: Some(task), ..TaskCall::default() }));
        }
    }

    /// Takes the output of the call that has ended.
    pub(crate) fn finish_task(&mut self) -> TaskCall {
        match self.workflow.as_mut().map(|workflow| &mut workflow.protocol) {
            Some(Protocol::Tasks(call)) => std::mem::take(call.as_mut()),
            _ => TaskCall::default(),
        }
    }

    pub(super) fn take_task(&mut self) -> Result<wit::Task> {
        self.task_call("get-task")?.task.take().ok_or_else(|| invalid("`get-task` was called twice for one task"))
    }

    pub(super) fn submit_requests(&mut self, requests: Vec<wit::Request>) -> Result<()> {
        if self.task_call("submit")?.commands.is_some() {
            return Err(invalid("`submit` was called twice for one task"));
        }
        if self.section()? != Section::Function {
            return Err(invalid("`submit` was called during a step"));
        }
        let mask = self.shared.mask.as_deref();
        let mut commands = Vec::with_capacity(requests.len() * 2);
        for request in requests {
            add_commands(&mut commands, request, mask)?;
        }
        commands.iter().try_for_each(|command| self.check_size(command))?;
        self.task_call("submit")?.commands = Some(commands);
        Ok(())
    }

    pub(super) fn store_step_result(&mut self, value: Option<Document>) -> Result<()> {
        let call = self.task_call("set-step-result")?;
        call.has_step_result = true;
        call.step_result = value;
        if self.section()? == Section::Function {
            return Err(invalid("`set-step-result` was called outside a step"));
        }
        Ok(())
    }

    fn task_call(&mut self, import: &str) -> Result<&mut TaskCall> {
        self.section()?;
        if self.shared.edition == Edition::E2026 {
            return Err(self.wrong_edition(import));
        }
        match self.workflow.as_mut().map(|workflow| &mut workflow.protocol) {
            Some(Protocol::Tasks(call)) => Ok(call),
            _ => bail!("no workflow is running"),
        }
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
        wit::Request::End(ending) => commands.push(convert::from_command(wit::Command::End(ending), mask)),
    }
    Ok(())
}

fn open(member: wit::Membership, operation: Operation) -> [Command; 2] {
    let membership = Membership { scope: member.scope, is_shielded: !member.cancellable };
    [Command::Open(member.id, operation), Command::Join(member.id, membership)]
}

fn from_request(request: wit::OperationRequest) -> Result<Operation> {
    let digest = request.arguments.map(|bytes| Operation::digest_arguments(&bytes));
    let mut operation = convert::from_operation(request.operation);
    match &mut operation {
        Operation::Step { is_cancellable, arguments, limits, .. } => {
            *is_cancellable = request.member.cancellable;
            *arguments = digest;
            if let Some(wit::StepLimits { timeout, max_attempts }) = request.limits {
                *limits = StepLimits { timeout: timeout.map(Duration::from_millis), max_attempts };
            }
        }
        Operation::Call(call) => {
            call.is_cancellable = request.member.cancellable;
            call.arguments = digest;
        }
        Operation::Receive { key, .. } => {
            let parsed = request.key.map(|text| serde_json::from_str(&text)).transpose();
            *key = parsed.map_err(|error| invalid(format!("the key of a receive is not JSON: {error}")))?;
        }
        Operation::Sleep(_) | Operation::Scope { .. } => {}
    }
    Ok(operation)
}
