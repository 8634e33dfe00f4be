//! The recorded workflow in Rust. `tests/compatibility/workflows.py` describes it.

use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};
use sprag_handler::workflow::{Context, Error, Workflow, try_join_all};
use sprag_handler::{Failure, Handler, Message, Success, config, context, http, state};

const HOUR: Duration = Duration::from_secs(3600);

struct Checkout;

impl Handler for Checkout {
    const EVENT_TYPES: &[&str] = &["Block"];
    const WORKFLOWS: &[Workflow] = &[Workflow::new("Checkout", &checkout).receives(&["Approved"])];

    fn handle(_: Message) -> Result<Success, Failure> {
        Err(Failure::failed("blocked", "this message blocks its session"))
    }
}

sprag_handler::export!(Checkout);

async fn checkout(w: Context, message: Message) -> Result<Vec<Value>, Error> {
    let operations: Vec<String> = message.json()?;
    let session = message.session_id.expect("a workflow has a session");
    let mut results = Vec::new();
    for operation in operations {
        results.push(perform(&w, &session, &operation).await?);
    }
    Ok(results)
}

async fn perform(w: &Context, session: &str, operation: &str) -> Result<Value, Error> {
    if let Some(operations) = operation.strip_prefix("call ") {
        let operations = Vec::from_iter(operations.split(' '));
        return Ok(w
            .call("checkout", "Checkout")
            .session(format!("{session}-child"))
            .json(&operations)
            .await?
            .json()?);
    }
    Ok(match operation {
        "sleep" => json!(w.sleep(HOUR).await?),
        "receive" => w.receive("Approved").await?.json()?,
        "timeout" => match w.receive("Approved").timeout(HOUR).await? {
            Some(signal) => signal.json()?,
            None => Value::Null,
        },
        "call" => {
            w.call("checkout", "Checkout").session("child").json(&["reserve", "receive", "ship"]).await?.json()?
        }
        "join" => json!(try_join_all(["charge", "reserve"].map(|name| step(w, session, name))).await?),
        "count" => json!(w.step("count", |_| count_commit(session)).await?),
        "pay" => json!(w.step("pay", |key| request(session, "pay", key)).args(&[session]).await?),
        "scope" => w.scope(async |w| Ok(w.receive("Approved").await?.json::<Value>()?)).await?,
        "refundable" => match w.receive("Approved").await {
            Ok(signal) => signal.json()?,
            Err(error) => {
                w.step("refund", |key| request(session, "refund", key)).cancellable(false).await?;
                return Err(error);
            }
        },
        "draw" => {
            let drawn = format!("{} {}", rand::random::<u64>(), context::now().duration_since(UNIX_EPOCH)?.as_nanos());
            let recorded: String = w.step("draw", |_| Ok(drawn.clone())).await?;
            json!(drawn == recorded)
        }
        name => json!(step(w, session, name).await?),
    })
}

async fn step(w: &Context, session: &str, name: &str) -> Result<String, Error> {
    w.step(name, |key| request(session, name, key)).await
}

fn count_commit(session: &str) -> Result<u64, Failure> {
    let count = state::get_json::<u64>(session)?.unwrap_or(0) + 1;
    state::set_json(session, &count)?;
    Ok(count)
}

fn request(session: &str, name: &str, key: &str) -> Result<String, Failure> {
    count_commit(session)?;
    let provider = config::get("provider").expect("the provider is configured");
    let response = http::post(format!("{provider}/{session}/{name}")).header("Idempotency-Key", key).body([]).send()?;
    match response.status {
        200 => response.text(),
        402 => Err(Failure::failed("declined", "the card was declined")),
        _ => Err(Failure::transient("the provider is unavailable")),
    }
}
