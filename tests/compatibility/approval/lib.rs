//! The workflow of the recorded 0.5.0 project, after the upgrade steps.
//! `tests/tests/compatibility/projects.rs` describes it.

use std::{pin::pin, time::Duration};

use futures::future::{Either, select};
use sprag_handler::workflow::{Context, Error, Workflow};
use sprag_handler::{Failure, Handler, Message, state};

struct Approval;

impl Handler for Approval {
    const WORKFLOWS: &[Workflow] = &[Workflow::new("Order", &order).receives(&["Approved"])];
}

sprag_handler::export!(Approval);

async fn order(w: Context, message: Message) -> Result<Option<String>, Error> {
    let rounds: Vec<u64> = message.json()?;
    let session = message.session_id.expect("a workflow has a session");

    step(&w, &session, "reserve").await?;
    for milliseconds in rounds {
        match wait_for_approval(&w, Duration::from_millis(milliseconds)).await {
            Ok(Some(approver)) => {
                step(&w, &session, "ship").await?;
                return Ok(Some(approver));
            }
            Ok(None) => step(&w, &session, "remind").await?,
            Err(error) => {
                w.step("release", |_| log_step(&session, "release")).cancellable(false).await?;
                return Err(error);
            }
        }
    }
    Ok(None)
}

async fn wait_for_approval(w: &Context, time: Duration) -> Result<Option<String>, Error> {
    let approval = pin!(async { w.receive("Approved").await });
    let timer = pin!(async { w.sleep(time).await });
    match select(approval, timer).await {
        Either::Left((signal, _)) => Ok(Some(signal?.json()?)),
        Either::Right((slept, _)) => slept.map(|()| None),
    }
}

async fn step(w: &Context, session: &str, name: &str) -> Result<(), Error> {
    w.step(name, |_| log_step(session, name)).await
}

fn log_step(session: &str, name: &str) -> Result<(), Failure> {
    let mut steps: Vec<String> = state::get_json(session)?.unwrap_or_default();
    steps.push(name.to_owned());
    state::set_json(session, &steps)?;
    Ok(())
}
