//! A handler and a workflow whose message lists their actions, such as `add:a post:200`.
//!
//! - `get:KEY` reads a key, and `add:KEY` also appends the run's name to it.
//! - `post:MILLISECONDS` sends a request with everything that the run has read or drawn.
//! - `random` draws a number.
//! - `|` separates the parallel steps of a workflow.

use std::{sync::Arc, time::Duration};

use futures_util::future::try_join_all;
use parking_lot::Mutex;
use sprag_core::{
    run::{End, StateRead, StateWrite, UnitOfWork},
    workflow::Ending,
};
use sprag_macros::async_trait;
use sprag_runtime::{RunInput, SimulatedHttp, waiting, workflow::StepResult};
use tokio::time::sleep;

use crate::{
    fake_workflow::{Context, Program, Raised, StepTry, body_of, returned},
    world::STORE_FAILED,
};

const LOCAL_STEP: &str = "local";

fn step_name(actions: &str) -> &'static str {
    if actions.contains("post") { "remote" } else { LOCAL_STEP }
}

#[derive(Default)]
pub(crate) struct Actions {
    /// The requests that were really sent.
    pub(crate) requests: Mutex<Vec<String>>,
    pub(crate) runs: Mutex<u8>,
}

impl Actions {
    pub(crate) async fn run_plain(self: Arc<Self>, input: RunInput) -> (End, UnitOfWork) {
        match self.run(&input, &format!("{}/0", input.event_id), &body_of(&input)).await {
            Ok(unit) => (End::Done, unit),
            Err(text) => (End::transient(text), UnitOfWork::default()),
        }
    }

    async fn run(&self, input: &RunInput, name: &str, actions: &str) -> Result<UnitOfWork, &'static str> {
        let number = {
            let mut runs = self.runs.lock();
            *runs = runs.wrapping_add(1);
            *runs
        };
        let http = SimulatedHttp::begin(input);
        let mut unit = UnitOfWork::default();
        let mut request = name.to_owned();
        for action in actions.split_whitespace() {
            match action.split_once(':').unwrap_or((action, "")) {
                ("random", _) => request += &format!(" random={}", http.seed([number; 32])[0]),
                ("post", millis) => {
                    let server = async {
                        tracing::warn!(target: "sprag", request, "the provider gets a request");
                        self.requests.lock().push(request.clone());
                        waiting::outside(sleep(Duration::from_millis(millis.parse().expect("it is a number")))).await;
                    };
                    if !http.send(&unit.reads, request.clone(), server).await {
                        return Err("the run has to be repeated");
                    }
                }
                (verb @ ("get" | "add"), key) => {
                    let found = input.state.get(&input.endpoint, key).await.map_err(|_| STORE_FAILED)?;
                    let (list, version) = found.unwrap_or_default();
                    let list = String::from_utf8_lossy(&list);
                    request += &format!(" {key}={}", list.split_whitespace().count());
                    unit.reads.push(StateRead::Key { key: key.to_owned(), version });
                    if verb == "add" {
                        let value = Some(format!("{list}{name} ").into());
                        unit.writes.push(StateWrite { key: key.to_owned(), value, ttl: None });
                    }
                }
                _ => panic!("{action} is not an action"),
            }
        }
        Ok(unit)
    }
}

#[async_trait]
impl Program for Actions {
    async fn function(&self, context: Context) -> Result<Ending, Raised> {
        let steps = Vec::from_iter(context.body.split('|').map(|actions| context.step(step_name(actions))));
        try_join_all(steps).await?;
        Ok(returned(""))
    }

    async fn step(&self, step: StepTry) -> StepResult {
        let index = step.id as usize - 1;
        let actions = step.context.body.split('|').nth(index).expect("each step has actions");
        match self.run(&step.input, &format!("{}/{index}", step.context.session), actions).await {
            Ok(unit) => StepResult::Returned { value: None, unit },
            Err(text) => StepResult::Interrupted { text: text.to_owned(), store_failed: text == STORE_FAILED },
        }
    }

    fn is_local(&self, _: &Context, name: &str) -> bool {
        name == LOCAL_STEP
    }
}
