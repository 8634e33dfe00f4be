//! The workflow's function: ordinary async code that evaluates a node. The reference and the simulation both run it.

use std::collections::BTreeMap;

use futures_util::future::{BoxFuture, join_all, select_all, try_join_all};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::case::{Failure, GROUP, Id, Node, Operation};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Error {
    Cancelled,
    Failed(Failure),
    /// The signal that this receive has taken is not JSON.
    InvalidSignal(Id),
    /// An ordinary error, which no `try` catches.
    MissingMember,
}

/// An operation's result as JSON text, or the body of a signal.
pub type Reply = Result<String, Error>;
type Evaluation<'a> = BoxFuture<'a, Result<Value, Error>>;

/// The code around an operation.
#[derive(Debug, Clone, Copy, Default)]
pub struct Scope {
    /// A `catch` would handle its failure.
    pub is_caught: bool,
    /// It can be open while nothing awaits it.
    pub may_idle: bool,
    pub is_joined: bool,
    /// Its failure is raised only when the other parts of a join have ended.
    pub is_settled: bool,
}

pub trait Runtime: Sync {
    /// The function awaits the operation for as long as it polls the future.
    fn open(&self, operation: &Operation, scope: Scope) -> BoxFuture<'_, Reply>;

    /// Whether this version of the code has the edit.
    fn has_edit(&self, id: Id) -> bool;

    /// Called when a join fails early. Its other parts stop here and in Rust, but continue in JavaScript and Python.
    fn note_failed_join(&self, _parts: &[Node]) {}
}

pub async fn run(runtime: &dyn Runtime, body: &Node) -> Result<Value, Error> {
    let function = Function { runtime, unawaited: Mutex::default() };
    function.evaluate(body, Scope::default()).await
}

struct Function<'r> {
    runtime: &'r dyn Runtime,
    /// Operations that were opened early, and the losers of wrapped races.
    unawaited: Mutex<BTreeMap<Id, Evaluation<'r>>>,
}

impl<'r> Function<'r> {
    fn evaluate<'a>(&'a self, node: &'a Node, scope: Scope) -> Evaluation<'a> {
        Box::pin(self.evaluate_node(node, scope))
    }

    fn evaluate_each<'a>(&'a self, nodes: &'a [Node], scope: Scope) -> Vec<Evaluation<'a>> {
        nodes.iter().map(|node| self.evaluate(node, scope)).collect()
    }

    async fn evaluate_node(&self, node: &Node, scope: Scope) -> Result<Value, Error> {
        let idle_scope = Scope { may_idle: true, ..scope };
        let join_scope = Scope { is_joined: true, ..scope };
        match node {
            Node::Run(operation) => self.open(operation, scope).await,
            Node::Open(operation) => {
                self.unawaited.lock().insert(operation.id(), self.open(operation, idle_scope));
                Ok(Value::Null)
            }
            Node::Await(id) => {
                let operation = self.unawaited.lock().remove(id).expect("the program has opened it");
                operation.await
            }
            Node::Seq(nodes) => {
                let mut values = Vec::new();
                for node in nodes {
                    values.push(self.evaluate(node, scope).await?);
                }
                Ok(Value::Array(values))
            }
            Node::All(parts) => {
                let values = try_join_all(self.evaluate_each(parts, join_scope)).await;
                values.map(Value::Array).inspect_err(|_| self.runtime.note_failed_join(parts))
            }
            Node::Settle(parts) => join_all(self.evaluate_each(parts, Scope { is_settled: true, ..join_scope }))
                .await
                .into_iter()
                .collect(),
            Node::Race { parts, is_wrapped: false } => select_all(self.evaluate_each(parts, idle_scope)).await.0,
            Node::Race { parts, is_wrapped: true } => self.race_and_keep_losers(parts, idle_scope).await,
            Node::ParseLater(receives) => {
                let open = receives.iter().map(|it| self.runtime.open(&Operation::Receive(it.clone()), scope));
                let bodies = try_join_all(Vec::from_iter(open)).await?;
                receives.iter().zip(bodies).map(|(receive, body)| parse(receive.id, &body)).collect()
            }
            Node::Try { body, catch, catches_failures, rethrows } => {
                let is_caught = scope.is_caught || *catches_failures;
                let result = self.evaluate(body, Scope { is_caught, ..scope }).await;
                let mut value = match &result {
                    Err(Error::Cancelled) => json!({ "error": "cancelled" }),
                    Err(Error::Failed(failure)) if *catches_failures => {
                        json!({ "error": failure.kind, "text": failure.text, "details": failure.details })
                    }
                    _ => return result,
                };
                value["then"] = self.evaluate(catch, scope).await?;
                if *rethrows { result } else { Ok(value) }
            }
            Node::Edit { id, old, new } => {
                self.evaluate(if self.runtime.has_edit(*id) { new } else { old }, scope).await
            }
            _ => panic!("{node:?} needs edition 2027"),
        }
    }

    fn open(&self, operation: &Operation, scope: Scope) -> Evaluation<'r> {
        let reply = self.runtime.open(operation, scope);
        let id = operation.id();
        let needs_group = matches!(operation, Operation::Receive(receive) if receive.needs_group);
        Box::pin(async move {
            let value = parse(id, &reply.await?)?;
            if needs_group && value.get(GROUP).is_none() {
                return Err(Error::MissingMember);
            }
            Ok(value)
        })
    }

    async fn race_and_keep_losers(&self, parts: &[Node], scope: Scope) -> Result<Value, Error> {
        let mut open = Vec::new();
        for part in parts {
            let Node::Run(operation) = part else { panic!("a wrapped race has only single operations") };
            open.push((operation.id(), self.open(operation, scope)));
        }
        let contenders = Vec::from_iter(open.iter_mut().map(|(_, evaluation)| evaluation));
        let result = select_all(contenders).await.0;
        self.unawaited.lock().extend(open);
        result
    }
}

fn parse(operation: Id, text: &str) -> Result<Value, Error> {
    serde_json::from_str(text).or(Err(Error::InvalidSignal(operation)))
}
