//! Reads the first `count` items with one statement each, and replies with the sum of their quantities.

use sprag_handler::{Content, Failure, Handler, Message, Success, reply, sql};

#[derive(serde::Deserialize)]
struct Job {
    statement: String,
    count: i64,
}

struct Reader;

impl Handler for Reader {
    const EVENT_TYPES: &[&str] = &["Work"];

    fn handle(message: Message) -> Result<Success, Failure> {
        let job: Job = message.json()?;
        let database = sql::database("embedded");
        let mut sum = 0;
        for id in 0..job.count {
            for row in database.query(&job.statement, &[id.into()])? {
                sum += row.get::<i64>("quantity")?;
            }
        }
        reply(Content::new("Sum").json(&sum)?)?;
        Ok(Success::Done)
    }
}

sprag_handler::export!(Reader);
