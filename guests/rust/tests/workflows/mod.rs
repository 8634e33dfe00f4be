//! The workflow API on the test host.

mod cancellation;
mod errors;
mod held_waits;
mod overlap;
mod scopes;
mod steps;
mod undo;
mod waits;

use std::time::{Duration, UNIX_EPOCH};

use serde_json::Value;
use sprag_handler::testing::{RunResult, TestHost};
use sprag_handler::workflow::{Context, Error, Phase};
use sprag_handler::{Message, context};

type Branch<'a, T> = std::pin::Pin<Box<dyn Future<Output = Result<T, Error>> + 'a>>;

/// A host at time 0, whose workflow `Flow` has this function and receives `Go` and `Stop`.
macro_rules! host {
    ($function:expr) => {{
        use sprag_handler::workflow::Workflow;

        struct Flows;

        impl sprag_handler::Handler for Flows {
            const WORKFLOWS: &[Workflow] = &[Workflow::new("Flow", &$function).receives(&["Go", "Stop"])];
        }

        let mut host = sprag_handler::testing::TestHost::new::<Flows>();
        host.now = Some(std::time::UNIX_EPOCH);
        host
    }};
}
use host;

fn start(host: &mut TestHost) -> RunResult {
    host.deliver(Message::new("Flow", ""))
}

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn clock() -> u64 {
    context::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

fn try_times(host: &TestHost) -> Vec<u64> {
    host.tries.iter().map(|tried| tried.at.duration_since(UNIX_EPOCH).unwrap().as_secs()).collect()
}

#[track_caller]
fn output(host: &TestHost) -> Value {
    let progress = host.workflow("Flow");
    assert_eq!(progress.phase, Phase::Completed, "{progress:?}");
    progress.output.json().unwrap()
}

#[track_caller]
fn failure(run: RunResult) -> Error {
    Error::Failure(run.result.unwrap_err())
}

fn kind<T>(result: Result<T, Error>) -> String {
    result.map_or_else(|error| error.kind().to_owned(), |_| "ok".to_owned())
}

async fn receive_number(w: &Context, event_type: &str) -> Result<u32, Error> {
    Ok(w.receive(event_type).await?.json()?)
}
