//! The nodes that a script can open without awaiting them.

use std::future::{poll_fn, ready};
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;
use sprag_handler::workflow::{Context, Error};

use crate::script::{Code, act};

pub(crate) type Evaluation<'a> = Pin<Box<dyn Future<Output = Result<Value, Error>> + 'a>>;

#[derive(Deserialize)]
#[serde(untagged)]
pub(crate) enum Wait {
    Sleep {
        sleep: u64,
        cancellable: Option<bool>,
    },
    Receive(Receive),
    Call {
        call: String,
        r#type: String,
        session: Option<String>,
        json: Option<Value>,
        args: Option<Value>,
        cancellable: Option<bool>,
        undo: Option<Box<Code>>,
    },
}

#[derive(Deserialize)]
pub(crate) struct Receive {
    receive: Vec<String>,
    timeout: Option<u64>,
    key: Option<Value>,
    member: Option<String>,
    cancellable: Option<bool>,
}

impl Wait {
    /// Polls the operation once, which opens it.
    pub(crate) async fn open(&'static self, w: &Context) -> Evaluation<'static> {
        let mut wait = Box::pin(self.evaluate(w.clone()));
        match poll_fn(|context| Poll::Ready(wait.as_mut().poll(context))).await {
            Poll::Ready(result) => Box::pin(ready(result)),
            Poll::Pending => wait,
        }
    }

    pub(crate) async fn evaluate(&self, w: Context) -> Result<Value, Error> {
        match self {
            Self::Sleep { sleep, cancellable } => {
                w.sleep(Duration::from_millis(*sleep)).cancellable(cancellable.unwrap_or(true)).await?;
                Ok(Value::Null)
            }
            Self::Receive(receive) => receive.evaluate(&w).await,
            Self::Call { call, r#type, session, json, args, cancellable, undo } => {
                let mut call = w.call(call, r#type).json(json);
                if let Some(session) = session {
                    call = call.session(session);
                }
                if let Some(args) = args {
                    call = call.args(args);
                }
                if let Some(cancellable) = cancellable {
                    call = call.cancellable(*cancellable);
                }
                let reply = match undo {
                    Some(undo) => call.undo(|key, result| act(&w, undo, key, Some(&result.json()?))).await?,
                    None => call.await?,
                };
                Ok(reply.json()?)
            }
        }
    }
}

impl Receive {
    async fn evaluate(&self, w: &Context) -> Result<Value, Error> {
        let mut receive = w.receive_any(self.receive.clone()).cancellable(self.cancellable.unwrap_or(true));
        if let Some(key) = &self.key {
            receive = receive.key(key);
        }
        let signal = match self.timeout {
            Some(timeout) => receive.timeout(Duration::from_millis(timeout)).await?,
            None => Some(receive.await?),
        };
        let Some(signal) = signal else { return Ok(Value::Null) };
        let body = if signal.payload().is_empty() { Value::Null } else { signal.json()? };
        match &self.member {
            Some(member) if body.get(member).is_none() => Err(format!("the signal has no member {member}").into()),
            _ => Ok(body),
        }
    }
}
