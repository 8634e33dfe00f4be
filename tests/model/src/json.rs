//! Writes a program as the input of the workflow suite's handlers.

use serde_json::{Value, json};

use crate::case::{Case, GROUP, Node, OTHER, Operation, ProgramId, Step};

impl Case {
    /// The program before any deployment. Each step counts its commits under the state key `effectID`.
    pub fn program_json(&self, program: ProgramId) -> Value {
        let program = &self.programs[program];
        let body = self.node_json(&program.body);
        match program.restart {
            Some(next) => json!({ "seq": [body, { "restart": self.program_json(next) }] }),
            None => body,
        }
    }

    fn node_json(&self, node: &Node) -> Value {
        let list = |nodes: &[Node]| Vec::from_iter(nodes.iter().map(|node| self.node_json(node)));
        match node {
            Node::Run(operation) => self.operation_json(operation),
            Node::Await(id) => json!({ "await": id.to_string() }),
            Node::Seq(nodes) => json!({ "seq": list(nodes) }),
            Node::All(nodes) => json!({ "all": list(nodes) }),
            Node::Settle(nodes) => json!({ "settle": list(nodes) }),
            Node::Race(parts) => json!({ "race": list(parts) }),
            Node::Edit { old, .. } => self.node_json(old),
            Node::Shielded(operation) => {
                let mut node = self.operation_json(operation);
                node["cancellable"] = json!(false);
                node
            }
            Node::Scope { body, timeout, is_cancellable, .. } => without_nulls(json!({
                "scope": self.node_json(body),
                "timeout": timeout,
                "cancellable": (!is_cancellable).then_some(false),
            })),
            Node::Outer(body) => json!({ "outer": self.node_json(body) }),
            Node::Spawn(id, body) => json!({ "spawn": self.node_json(body), "as": id.to_string() }),
            Node::Wait { branches, timeout, .. } => {
                let names = Vec::from_iter(branches.iter().map(ToString::to_string));
                without_nulls(json!({ "wait": names, "timeout": timeout }))
            }
            Node::Catch { body, catch, only, rethrows } => without_nulls(json!({
                "try": self.node_json(body),
                "catch": self.node_json(catch),
                "only": only,
                "rethrow": rethrows.then_some(true),
            })),
            Node::Finally { body, cleanup } => {
                json!({ "try": self.node_json(body), "finally": self.node_json(cleanup) })
            }
            Node::Locked(lock, body) => {
                json!({ "lock": lock.id.to_string(), "style": lock.style, "size": lock.size, "do": self.node_json(body) })
            }
            Node::Push(node) => json!({ "push": self.node_json(node) }),
            Node::Undo => json!({ "undo": true }),
            Node::DropUndos => json!({ "dropUndos": true }),
        }
    }

    fn operation_json(&self, operation: &Operation) -> Value {
        without_nulls(match operation {
            Operation::Step(step) => {
                let mut node = actions_json(step);
                node["step"] = json!(step.name);
                node["value"] = json!(step.id);
                node["args"] = json!(step.has_arguments.then_some([step.id]));
                node["cancellable"] = json!((!step.is_cancellable).then_some(false));
                node["undo"] = json!(operation.undo().map(actions_json));
                node
            }
            Operation::Sleep { delay, .. } => json!({ "sleep": delay }),
            Operation::Receive(receive) => json!({
                "receive": receive.event_types,
                "timeout": receive.timeout,
                "key": receive.key.map(|group| json!({ GROUP: group })),
            }),
            Operation::Call(call) => json!({
                "call": "work",
                "type": OTHER,
                "session": call.session(),
                "json": self.program_json(call.program),
                "cancellable": (!call.is_cancellable).then_some(false),
                "undo": operation.undo().map(actions_json),
            }),
        })
    }
}

fn actions_json(step: &Step) -> Value {
    without_nulls(json!({
        "count": format!("effect{}", step.id),
        "post": step.has_request.then(|| format!("https://api.invalid/{}", step.id)),
        "errors": step.is_flaky.then_some(1),
        "fail": step.failure,
        "text": step.error().map(|failure| failure.text),
        "details": step.error().map(|failure| failure.details),
    }))
}

fn without_nulls(mut node: Value) -> Value {
    node.as_object_mut().expect("a node is an object").retain(|_, value| !value.is_null());
    node
}
