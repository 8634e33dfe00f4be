use sprag_handler::{Content, Failure, Handler, Message, Success, reply, state};

#[derive(serde::Deserialize)]
struct Job {
    amount: u64,
}

struct Counter;

impl Handler for Counter {
    const EVENT_TYPES: &[&str] = &["Work"];

    fn handle(message: Message) -> Result<Success, Failure> {
        let job: Job = message.json()?;
        let key = message.session_id.as_deref().unwrap_or_default();
        let count = state::get_json::<u64>(key)?.unwrap_or(0) + job.amount;
        state::set_json(key, &count)?;
        if message.reply_to.is_some() {
            reply(Content::new("Count").json(&count)?)?;
        }
        Ok(Success::Done)
    }
}

sprag_handler::export!(Counter);
