//! Also built with the SDK of release 0.4.0, whose host writes the data that `aged.py` measures.

use std::time::Duration;

use sprag_handler::workflow::{Context, Error, Workflow};
use sprag_handler::{Content, Failure, Handler, Message, Success, config, reply, state};

const MONTH: Duration = Duration::from_secs(30 * 24 * 3600);

async fn approval(w: Context, _: Message) -> Result<bool, Error> {
    w.step("prepare", |_key| Ok(1_u64)).await?;
    Ok(w.receive("Approved").timeout(MONTH).await?.is_some())
}

struct Orders;

impl Handler for Orders {
    const EVENT_TYPES: &[&str] = &["Work", "Charge"];
    const WORKFLOWS: &[Workflow] = &[Workflow::new("Approval", &approval).receives(&["Approved"])];

    fn handle(message: Message) -> Result<Success, Failure> {
        if message.event_type == "Charge" && config::get("outage").as_deref() == Some("yes") {
            return Err(Failure::failed("outage", "the provider is down"));
        }
        let key = message.session_id.as_deref().unwrap_or_default();
        let count = state::get_json::<u64>(key)?.unwrap_or(0) + 1;
        state::set_json(key, &count)?;
        if message.reply_to.is_some() {
            reply(Content::new("Count").json(&count)?)?;
        }
        Ok(Success::Done)
    }
}

sprag_handler::export!(Orders);
