//! Evaluates the nodes of a script.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::future::poll_fn;
use std::hash::{BuildHasher as _, RandomState};
use std::hint::black_box;
use std::rc::Rc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::Deserialize;
use serde_json::{Value, json};
use sprag_handler::workflow::{Context, Error, join_all, race, try_join_all};
use sprag_handler::{Failure, Message, Outgoing, context, http, sql, state};

use crate::actions::{self, Action};
use crate::branches::{Branches, Locks};
use crate::wait::{Evaluation, Wait};

#[derive(Deserialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
enum Node {
    Step(Box<Step>),
    Wait(Wait),
    Later { later: Wait, after: Box<Node> },
    Open { open: Wait, r#as: String },
    Await { r#await: String },
    Scope { scope: Box<Node>, timeout: Option<u64>, cancellable: Option<bool> },
    Outer { outer: Box<Node> },
    Spawn { spawn: Box<Node>, r#as: String },
    First { wait: Vec<String>, timeout: Option<u64> },
    Lock { lock: String, size: Option<usize>, r#do: Box<Node> },
    Push { push: Box<Node> },
    ParseLater { parse_later: Vec<String> },
    Settle { settle: Vec<Node> },
    Set { set: Vec<String> },
    Each(Box<Each>),
    Polls { polls: Box<Node> },
    Seq { seq: Vec<Node> },
    All { all: Vec<Node> },
    Race { race: Vec<Node> },
    Repeat { repeat: u32, r#do: Box<Node> },
    Version { version: String, r#do: Box<Node> },
    Try(Box<Try>),
    Keys { keys: u32 },
    Ids { ids: u32 },
    Mistake { mistake: Mistake },
    Outside { outside: Effect },
    Throw { throw: String },
    Discard { discard: String },
    Single(Single),
}

#[derive(Deserialize)]
struct Try {
    r#try: Node,
    catch: Option<Node>,
    finally: Option<Node>,
    only: Option<String>,
    #[serde(default)]
    rethrow: bool,
    #[serde(default)]
    inspect: bool,
}

#[derive(Deserialize)]
struct Each {
    each: Vec<String>,
    /// In the first version and in later ones. `None` stands for a list.
    capacities: [Option<usize>; 2],
    args: bool,
    pause: (usize, Node),
}

/// Nodes whose only member can have any value.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum Single {
    Status(Value),
    Restart(Value),
    Elapsed(serde::de::IgnoredAny),
    Random(serde::de::IgnoredAny),
    Setting(serde::de::IgnoredAny),
    Undo(serde::de::IgnoredAny),
    DropUndos(serde::de::IgnoredAny),
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Effect {
    State,
    Session,
    Sql,
    Http,
    Publish,
    Random,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Mistake {
    Error,
    Nested,
    Result,
    Variable,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Step {
    step: String,
    give_up_after: Option<u64>,
    max_attempts: Option<u32>,
    timeout: Option<u64>,
    cancellable: Option<bool>,
    push: Option<Node>,
    reads: Option<String>,
    args: Option<Value>,
    value: Option<Value>,
    undo: Option<Code>,
    #[serde(flatten)]
    code: Code,
}

/// The actions that both a step and an undo can have.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Code {
    #[serde(default)]
    length: bool,
    progress: Option<Value>,
    #[serde(default)]
    spin: bool,
    #[serde(default)]
    actions: Vec<Action>,
    post: Option<String>,
    count: Option<String>,
    session_count: Option<String>,
    sql: Option<String>,
    publish: Option<String>,
    errors: Option<u32>,
    fail: Option<String>,
    text: Option<String>,
    details: Option<Value>,
}

pub(crate) async fn run(w: Context, message: Message) -> Result<Value, Error> {
    // A branch can outlive the node that has started it.
    let root: &'static Node = Box::leak(message.json()?);
    let shared = Rc::new(Shared::default());
    let script = Script { w, outer: None, began: context::now(), shared };
    if String::from_utf8_lossy(message.payload()).contains(r#""spawn""#) {
        script.shared.branches.run_beside(script.evaluate(root)).await
    } else {
        script.evaluate(root).await
    }
}

/// Evaluates nodes in one scope.
#[derive(Clone)]
struct Script {
    w: Context,
    outer: Option<Rc<Script>>,
    began: SystemTime,
    shared: Rc<Shared>,
}

#[derive(Default)]
struct Shared {
    opened: RefCell<BTreeMap<String, Evaluation<'static>>>,
    branches: Branches,
    locks: Locks,
    undo: RefCell<Vec<&'static Node>>,
}

impl Script {
    /// Boxes the recursion.
    fn evaluate(&self, node: &'static Node) -> Evaluation<'_> {
        Box::pin(self.evaluate_node(node))
    }

    async fn evaluate_node(&self, node: &'static Node) -> Result<Value, Error> {
        let w = &self.w;
        match node {
            Node::Step(step) => self.step(step).await,
            Node::Wait(wait) => wait.evaluate(w.clone()).await,
            Node::Later { later, after } => {
                let call = later.open(w).await;
                self.evaluate(after).await?;
                call.await
            }
            Node::Open { open, r#as } => {
                let wait = open.open(w).await;
                self.shared.opened.borrow_mut().insert(r#as.clone(), wait);
                Ok(Value::Null)
            }
            Node::Await { r#await: name } => {
                let wait = self.shared.opened.borrow_mut().remove(name);
                wait.map_or_else(|| self.shared.branches.result_of(name), Ok)?.await
            }
            Node::Scope { scope, timeout, cancellable } => self.scope(scope, *timeout, *cancellable).await,
            Node::Outer { outer } => self.outer.as_ref().ok_or("the node `outer` needs a scope")?.evaluate(outer).await,
            Node::Spawn { spawn, r#as } => {
                let script = self.clone();
                self.shared.branches.spawn(r#as, Box::pin(async move { script.evaluate(spawn).await })).await;
                Ok(Value::Null)
            }
            Node::First { wait, timeout } => self.wait(wait, *timeout).await,
            Node::Lock { lock, size, r#do } => {
                let _ticket = self.shared.locks.acquire(lock, size.unwrap_or(1)).await;
                self.evaluate(r#do).await
            }
            Node::Push { push } => {
                self.shared.undo.borrow_mut().push(push);
                Ok(Value::Null)
            }
            Node::ParseLater { parse_later } => {
                let signals = try_join_all(parse_later.iter().map(|event_type| w.receive(event_type))).await?;
                signals.iter().map(|signal| Ok(signal.json::<Value>()?)).collect()
            }
            Node::Set { set } => self.pay_each(set).await.map(|()| Value::Null),
            Node::Each(node) => self.pay_by_version(node).await.map(|()| Value::Null),
            Node::Polls { polls } => self.count_polls(polls).await,
            Node::Seq { seq } => {
                let mut values = Vec::new();
                for node in seq {
                    values.push(self.evaluate(node).await?);
                }
                Ok(Value::Array(values))
            }
            Node::All { all } => try_join_all(all.iter().map(|node| self.evaluate(node))).await.map(Value::Array),
            Node::Settle { settle } => {
                join_all(settle.iter().map(|node| self.evaluate(node))).await.into_iter().collect()
            }
            Node::Race { race: nodes } => race(nodes.iter().map(|node| self.evaluate(node))).await,
            Node::Repeat { repeat, r#do } => {
                let mut value = Value::Null;
                for _ in 0..*repeat {
                    value = self.evaluate(r#do).await?;
                }
                Ok(value)
            }
            // `black_box` keeps the text in the component's data, where a test can replace it.
            Node::Version { version, r#do } if version == black_box("version-1") => self.evaluate(r#do).await,
            Node::Version { .. } => Ok(Value::Null),
            Node::Try(node) => self.try_catch(node).await,
            Node::Keys { keys } => self.count_keys(*keys).await,
            Node::Ids { ids } => self.check_ids(*ids).await,
            Node::Mistake { mistake } => self.make_mistake(mistake).await.map(|()| Value::Null),
            Node::Outside { outside } => Ok(perform(outside).map(|()| Value::Null)?),
            Node::Throw { throw } => Err(Failure::failed(throw, "the script asked for a failure").into()),
            Node::Discard { discard } => w.discard(discard),
            Node::Single(Single::Status(status)) => w.set_status(status).map(|()| Value::Null),
            Node::Single(Single::Restart(input)) => w.restart(input),
            Node::Single(Single::Elapsed(_)) => Ok(json!(context::now().duration_since(self.began)?.as_millis())),
            Node::Single(Single::Random(_)) => self.random().await,
            Node::Single(Single::Setting(_)) => Ok(read_setting()),
            Node::Single(Single::Undo(_)) => self.undo().await,
            Node::Single(Single::DropUndos(_)) => w.drop_undos().map(|()| Value::Null),
        }
    }

    async fn scope(
        &self,
        node: &'static Node,
        timeout: Option<u64>,
        cancellable: Option<bool>,
    ) -> Result<Value, Error> {
        let outer = Some(Rc::new(self.clone()));
        let mut scope = self.w.scope(async |w| Self { w, outer, ..self.clone() }.evaluate(node).await);
        if let Some(timeout) = timeout {
            scope = scope.timeout(Duration::from_millis(timeout));
        }
        scope.cancellable(cancellable.unwrap_or(true)).await
    }

    async fn wait(&self, names: &[String], timeout: Option<u64>) -> Result<Value, Error> {
        let branches = names.iter().map(|name| self.shared.branches.result_of(name));
        let mut branches = branches.collect::<Result<Vec<_>, _>>()?;
        let wait = self.w.wait(&mut branches);
        let first = match timeout {
            Some(timeout) => wait.timeout(Duration::from_millis(timeout)).await?,
            None => Some(wait.await?),
        };
        first.map_or(Ok(Value::Null), |(_, result)| result)
    }

    async fn undo(&self) -> Result<Value, Error> {
        let mut values = Vec::new();
        let pop = || self.shared.undo.borrow_mut().pop();
        while let Some(node) = pop() {
            values.push(self.evaluate(node).await?);
        }
        Ok(Value::Array(values))
    }

    async fn step(&self, node: &'static Step) -> Result<Value, Error> {
        let mut step = self.w.step(&node.step, |key| {
            self.shared.undo.borrow_mut().extend(&node.push);
            act(&self.w, &node.code, key, node.value.as_ref())?;
            let value = json!(node.value.as_ref().or(node.args.as_ref()));
            if node.reads.is_some() {
                return Ok(json!(!read_setting().is_null()));
            }
            Ok(if node.code.length { json!(self.shared.undo.borrow().len()) } else { value })
        });
        if let Some(args) = &node.args {
            step = step.args(args);
        }
        if let Some(limit) = node.give_up_after {
            step = step.give_up_after(Duration::from_millis(limit));
        }
        if let Some(count) = node.max_attempts {
            step = step.max_attempts(count);
        }
        if let Some(limit) = node.timeout {
            step = step.timeout(Duration::from_millis(limit));
        }
        if let Some(cancellable) = node.cancellable {
            step = step.cancellable(cancellable);
        }
        let Some(undo) = &node.undo else { return step.await };
        step.undo(|key, result| {
            let value = if undo.length { json!(self.shared.undo.borrow().len()) } else { result };
            act(&self.w, undo, key, Some(&value))
        })
        .await
    }

    async fn try_catch(&self, node: &'static Try) -> Result<Value, Error> {
        let result = self.evaluate(&node.r#try).await;
        if let Some(finally) = &node.finally {
            self.evaluate(finally).await?;
        }
        let Some(catch) = &node.catch else { return result };
        let is_selected = |error: &Error| node.only.as_ref().is_none_or(|kind| kind == error.kind());
        let error = match result {
            Err(error @ (Error::Cancelled(_) | Error::TimedOut)) if is_selected(&error) => error,
            Err(error @ Error::Failure(Failure::Failed(_))) if node.only.is_none() => error,
            result => return result,
        };
        let mut value = json!({ "error": error.kind(), "then": self.evaluate(catch).await? });
        if node.rethrow {
            return Err(error);
        }
        if node.inspect {
            value["text"] = error.text().into();
            value["details"] = error.details()?.unwrap_or(Value::Null);
        }
        Ok(value)
    }

    async fn pay_each(&self, names: &[String]) -> Result<(), Error> {
        self.w.step("prepare", |_| Ok(names.iter().zip(0..).collect::<HashMap<_, u32>>().len())).await?;
        let names: HashSet<&String> = names.iter().collect();
        for (index, name) in names.iter().enumerate() {
            if index == names.len() / 2 {
                self.w.sleep(Duration::from_secs(1)).await?;
            }
            self.w.step("pay", |_| increment(name)).await?;
        }
        Ok(())
    }

    async fn pay_by_version(&self, node: &'static Each) -> Result<(), Error> {
        let mut names = Vec::from_iter(&node.each);
        if let Some(capacity) = node.capacities[usize::from(!black_box("version-1").ends_with('1'))] {
            let mut set = HashSet::with_capacity(capacity);
            set.extend(names);
            names = Vec::from_iter(set);
        }
        for (index, name) in names.into_iter().enumerate() {
            if index == node.pause.0 {
                self.evaluate(&node.pause.1).await?;
            }
            let step = self.w.step("pay", |_| increment(name));
            if node.args { step.args(name).await? } else { step.await? }
        }
        Ok(())
    }

    async fn count_polls(&self, node: &'static Node) -> Result<Value, Error> {
        let mut evaluation = self.evaluate(node);
        let mut polls = 0;
        let counted = poll_fn(|context| {
            polls += 1;
            evaluation.as_mut().poll(context)
        });
        counted.await?;
        self.w.step("polls", |_| Ok(Value::Null)).args(&polls).await
    }

    async fn count_keys(&self, count: u32) -> Result<Value, Error> {
        let mut keys = BTreeSet::new();
        for _ in 0..count {
            keys.insert(self.w.step("key", |key| Ok(key.to_owned())).await?);
        }
        Ok(json!(keys.len()))
    }

    async fn make_mistake(&self, mistake: &Mistake) -> Result<(), Error> {
        let w = &self.w;
        match mistake {
            Mistake::Error => Err(std::io::Error::other("the script has a bug").into()),
            Mistake::Nested => w.step("nested", |_| Ok(w.set_status(&"nested").is_ok())).await.map(drop),
            Mistake::Result => w.step("result", |_| Ok(BTreeMap::from([((1, 2), 3)]))).await.map(drop),
            Mistake::Variable => {
                let has_run = Cell::new(false);
                w.step("assign", |_| Ok(has_run.replace(true))).await?;
                if has_run.get() {
                    w.sleep(Duration::from_secs(1)).await
                } else {
                    w.step("unassigned", |_| Ok(())).await
                }
            }
        }
    }

    async fn random(&self) -> Result<Value, Error> {
        self.w.step("draw", |_| Ok(rand::random::<f64>())).await?;
        let values = (RandomState::new().hash_one(0), context::now().duration_since(UNIX_EPOCH)?);
        let recorded = self.w.step("record", |_| Ok(values)).await?;
        self.w.sleep(Duration::from_secs(1)).await?;
        Ok(json!(recorded == values))
    }

    async fn check_ids(&self, count: u32) -> Result<Value, Error> {
        let ids = try_join_all((0..count).map(|_| self.w.step("id", |_| Ok(rand::random::<u64>())))).await?;
        Ok(json!(HashSet::<_>::from_iter(&ids).len() == ids.len()))
    }
}

fn read_setting() -> Value {
    json!(std::env::var("REGIONS").ok())
}

/// `value` is the body of the message that it publishes.
pub(crate) fn act(w: &Context, step: &Code, key: &str, value: Option<&Value>) -> Result<(), Failure> {
    if let Some(value) = &step.progress {
        w.report_progress(value)?;
    }
    actions::perform(&step.actions)?;
    while black_box(step.spin) {}
    if let Some(url) = &step.post {
        let status = http::post(url).header("Idempotency-Key", key).body([]).send()?.status;
        if status != 200 {
            return Err(Failure::transient(format!("the server responded with {status}")));
        }
    }
    if let Some(name) = &step.count {
        increment(name)?;
    }
    if let Some(name) = &step.session_count {
        let count: u64 = state::session::get_json(name)?.unwrap_or(0);
        state::session::set_json(name, &(count + 1))?;
    }
    if let Some(statement) = &step.sql {
        sql::database("embedded").execute(statement, &[])?;
    }
    if let Some(event_type) = &step.publish {
        Outgoing::new("out", event_type).json(&value)?.publish()?;
    }
    if step.errors.is_some_and(|errors| context::attempt() <= errors) {
        return Err(std::io::Error::other(format!("try {} has an error", context::attempt())).into());
    }
    if let Some(kind) = &step.fail {
        let failure = Failure::failed(kind, step.text.as_deref().unwrap_or("the step asked for a failure"));
        return Err(match &step.details {
            Some(details) => failure.with_details(details),
            None => failure,
        });
    }
    Ok(())
}

fn increment(key: &str) -> Result<(), Failure> {
    let count: u64 = state::get_json(key)?.unwrap_or(0);
    state::set_json(key, &(count + 1))
}

fn perform(effect: &Effect) -> Result<(), Failure> {
    match effect {
        Effect::State => _ = state::get("outside")?,
        Effect::Session => _ = state::session::get("outside")?,
        Effect::Sql => _ = sql::database("embedded").execute("SELECT 1", &[])?,
        Effect::Http => _ = http::get("https://api.invalid/outside").send()?,
        Effect::Publish => _ = Outgoing::new("out", "Outside").publish()?,
        Effect::Random => _ = black_box(rand::random::<u64>()),
    }
    Ok(())
}
