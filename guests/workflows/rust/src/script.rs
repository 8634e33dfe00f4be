//! Evaluates the nodes of a script.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::Deserialize;
use serde_json::{Value, json};
use sprag_handler::workflow::{Context, Error, race, try_join_all};
use sprag_handler::{Failure, Message, Outgoing, context, http, sql, state};

#[derive(Deserialize)]
#[serde(untagged)]
enum Node {
    Step(Step),
    Sleep { sleep: u64 },
    Receive { receive: Vec<String>, timeout: Option<u64> },
    Call { call: String, r#type: String, session: Option<String>, json: Option<Value>, cancellable: Option<bool> },
    Later { later: Box<Node>, after: Box<Node> },
    Seq { seq: Vec<Node> },
    All { all: Vec<Node> },
    Race { race: Vec<Node> },
    Repeat { repeat: u32, r#do: Box<Node> },
    Try { r#try: Box<Node>, catch: Box<Node>, rethrow: Option<bool> },
    Keys { keys: u32 },
    Mistake { mistake: Mistake },
    Outside { outside: Effect },
    Throw { throw: String },
    Discard { discard: String },
    Single(Single),
}

/// Nodes whose only member can have any value.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Single {
    Status(Value),
    Restart(Value),
    Elapsed(serde::de::IgnoredAny),
    Random(serde::de::IgnoredAny),
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Effect {
    State,
    Session,
    Sql,
    Http,
    Publish,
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
    cancellable: Option<bool>,
    post: Option<String>,
    count: Option<String>,
    session_count: Option<String>,
    sql: Option<String>,
    publish: Option<String>,
    errors: Option<u32>,
    fail: Option<String>,
    #[serde(default)]
    value: Value,
}

pub(crate) async fn run(w: Context, message: Message) -> Result<Value, Error> {
    let root: Node = message.json()?;
    Script { w, began: context::now() }.evaluate(&root).await
}

struct Script {
    w: Context,
    began: SystemTime,
}

impl Script {
    /// Boxes the recursion.
    fn evaluate<'a>(&'a self, node: &'a Node) -> Pin<Box<dyn Future<Output = Result<Value, Error>> + 'a>> {
        Box::pin(self.evaluate_node(node))
    }

    async fn evaluate_node(&self, node: &Node) -> Result<Value, Error> {
        let w = &self.w;
        match node {
            Node::Step(step) => self.step(step).await,
            Node::Sleep { sleep } => w.sleep(Duration::from_millis(*sleep)).await.map(|()| Value::Null),
            Node::Receive { receive, timeout } => self.receive(receive, *timeout).await,
            Node::Call { call, r#type, session, json, cancellable } => {
                let mut call = w.call(call, r#type).json(json);
                if let Some(session) = session {
                    call = call.session(session);
                }
                if let Some(cancellable) = cancellable {
                    call = call.cancellable(*cancellable);
                }
                Ok(call.await?.json()?)
            }
            Node::Later { later, after } => {
                let mut call = self.evaluate(later);
                // The first poll opens the call.
                if let Poll::Ready(result) = poll_fn(|context| Poll::Ready(call.as_mut().poll(context))).await {
                    return result;
                }
                self.evaluate(after).await?;
                call.await
            }
            Node::Seq { seq } => {
                let mut values = Vec::new();
                for node in seq {
                    values.push(self.evaluate(node).await?);
                }
                Ok(Value::Array(values))
            }
            Node::All { all } => try_join_all(all.iter().map(|node| self.evaluate(node))).await.map(Value::Array),
            Node::Race { race: nodes } => race(nodes.iter().map(|node| self.evaluate(node))).await,
            Node::Repeat { repeat, r#do } => {
                let mut value = Value::Null;
                for _ in 0..*repeat {
                    value = self.evaluate(r#do).await?;
                }
                Ok(value)
            }
            Node::Try { r#try, catch, rethrow } => match self.evaluate(r#try).await {
                Err(error @ (Error::Failure(Failure::Failed(_)) | Error::Cancelled(_))) => {
                    let then = self.evaluate(catch).await?;
                    if *rethrow == Some(true) {
                        return Err(error);
                    }
                    Ok(json!({ "error": error.kind(), "then": then }))
                }
                result => result,
            },
            Node::Keys { keys } => self.count_keys(*keys).await,
            Node::Mistake { mistake } => self.make_mistake(mistake).await.map(|()| Value::Null),
            Node::Outside { outside } => Ok(perform(outside).map(|()| Value::Null)?),
            Node::Throw { throw } => Err(Failure::failed(throw, "the script asked for a failure").into()),
            Node::Discard { discard } => w.discard(discard),
            Node::Single(Single::Status(status)) => w.set_status(status).map(|()| Value::Null),
            Node::Single(Single::Restart(input)) => w.restart(input),
            Node::Single(Single::Elapsed(_)) => Ok(json!(context::now().duration_since(self.began)?.as_millis())),
            Node::Single(Single::Random(_)) => self.random().await,
        }
    }

    async fn step(&self, node: &Step) -> Result<Value, Error> {
        let mut step = self.w.step(&node.step, |key| act(node, key));
        if let Some(limit) = node.give_up_after {
            step = step.give_up_after(Duration::from_millis(limit));
        }
        if let Some(cancellable) = node.cancellable {
            step = step.cancellable(cancellable);
        }
        step.await
    }

    async fn receive(&self, event_types: &[String], timeout: Option<u64>) -> Result<Value, Error> {
        let receive = self.w.receive_any(event_types);
        let signal = match timeout {
            Some(timeout) => receive.timeout(Duration::from_millis(timeout)).await?,
            None => Some(receive.await?),
        };
        match signal {
            Some(signal) if !signal.payload().is_empty() => Ok(signal.json()?),
            _ => Ok(Value::Null),
        }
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
        let values = (rand::random::<f64>(), context::now().duration_since(UNIX_EPOCH)?);
        let recorded = self.w.step("record", |_| Ok(values)).await?;
        self.w.sleep(Duration::from_secs(1)).await?;
        Ok(json!(recorded == values))
    }
}

fn act(step: &Step, key: &str) -> Result<Value, Failure> {
    if let Some(url) = &step.post {
        let status = http::post(url).header("Idempotency-Key", key).body([]).send()?.status;
        if status != 200 {
            return Err(Failure::transient(format!("the server responded with {status}")));
        }
    }
    if let Some(name) = &step.count {
        let count: u64 = state::get_json(name)?.unwrap_or(0);
        state::set_json(name, &(count + 1))?;
    }
    if let Some(name) = &step.session_count {
        let count: u64 = state::session::get_json(name)?.unwrap_or(0);
        state::session::set_json(name, &(count + 1))?;
    }
    if let Some(statement) = &step.sql {
        sql::database("embedded").execute(statement, &[])?;
    }
    if let Some(event_type) = &step.publish {
        Outgoing::new("out", event_type).json(&step.value)?.publish()?;
    }
    if step.errors.is_some_and(|errors| context::attempt() <= errors) {
        return Err(std::io::Error::other(format!("try {} has an error", context::attempt())).into());
    }
    if let Some(kind) = &step.fail {
        return Err(Failure::failed(kind, "the step asked for a failure"));
    }
    Ok(step.value.clone())
}

fn perform(effect: &Effect) -> Result<(), Failure> {
    match effect {
        Effect::State => _ = state::get("outside")?,
        Effect::Session => _ = state::session::get("outside")?,
        Effect::Sql => _ = sql::database("embedded").execute("SELECT 1", &[])?,
        Effect::Http => _ = http::get("https://api.invalid/outside").send()?,
        Effect::Publish => _ = Outgoing::new("out", "Outside").publish()?,
    }
    Ok(())
}
