//! Checks that a session's messages run once each, and in order. A gated message fails until `Open` has run.

use sprag_handler::{Content, Failure, Handler, Message, Success, reply, state};

const GATE: &str = "gate";

#[derive(serde::Deserialize)]
struct Job {
    position: u64,
    gated: bool,
}

struct Sequence;

impl Handler for Sequence {
    const EVENT_TYPES: &[&str] = &["Work", "Open", "Count"];

    fn handle(message: Message) -> Result<Success, Failure> {
        let key = message.session_id.as_deref().unwrap_or_default();
        let count = state::get_json::<u64>(key)?.unwrap_or(0);
        match message.event_type.as_str() {
            "Open" => state::set_json(GATE, &true)?,
            "Count" => {
                reply(Content::new("Count").json(&count)?)?;
            }
            _ => {
                let job: Job = message.json()?;
                if job.gated && state::get_json::<bool>(GATE)?.is_none() {
                    return Err(Failure::failed("closed", "the gate is closed"));
                }
                if job.position != count {
                    return Err(Failure::failed("out-of-order", format!("expected {count}, got {}", job.position)));
                }
                state::set_json(key, &(count + 1))?;
            }
        }
        Ok(Success::Done)
    }
}

sprag_handler::export!(Sequence);
