use serde_json::json;
use sprag_handler::workflow::{Context, Error, Workflow};
use sprag_handler::{Failure, Handler, Message, config, http};

#[derive(serde::Deserialize)]
struct Job {
    steps: u64,
    amount: u64,
}

async fn work(w: Context, message: Message) -> Result<u64, Error> {
    let job: Job = message.json()?;
    let mut total = 0;
    for _ in 0..job.steps {
        total = w.step("add", |_key| Ok(total + job.amount)).await?;
    }
    Ok(total)
}

fn post(index: u64, key: &str) -> Result<u16, Failure> {
    let url = config::get("url").unwrap_or_default();
    let request = http::post(url).header("Idempotency-Key", key).json(&json!({ "index": index }));
    Ok(request.send()?.success()?.status)
}

async fn notify(w: Context, message: Message) -> Result<u64, Error> {
    let job: Job = message.json()?;
    for index in 0..job.steps {
        w.step("notify", |key| post(index, key)).await?;
    }
    Ok(job.steps)
}

struct Workflows;

impl Handler for Workflows {
    const WORKFLOWS: &[Workflow] = &[Workflow::new("Work", &work), Workflow::new("Notify", &notify)];
}

sprag_handler::export!(Workflows);
