//! The handler `{{name}}`.

use serde::Deserialize;
use sprag_handler::config; {{config}}
use sprag_handler::http; {{http}}
use sprag_handler::sql; {{sql}}
use sprag_handler::state; {{state}}
use sprag_handler::{Content, Failure, Handler, Message, Success, log, reply};

#[derive(Deserialize)]
struct Greeting {
    name: String,
}

struct Greeter;

impl Handler for Greeter {
    const EVENT_TYPES: &[&str] = &["Greeting"];

    fn handle(message: Message) -> Result<Success, Failure> {
        let greeting: Greeting = message.json()?;
        if greeting.name.is_empty() {
            return Err(Failure::failed("no-name", "name must not be empty"));
        }
        let key = format!("greeted/{}", greeting.name); {{state}}
        let times = state::get_json::<u64>(&key)?.unwrap_or(0) + 1; {{state}}
        state::set_json(&key, &times)?; {{state}}
        log::info(format_args!("{} was greeted {times} times", greeting.name)); {{state}}
        // Tables come from migrations; see `sprag migrate --help`. {{sql}}
        for row in sql::database("embedded").query("SELECT upper($1) AS name", &[greeting.name.as_str().into()])? { {{sql}}
            log::info(format_args!("in capitals: {}", row.get::<String>("name")?)); {{sql}}
        } {{sql}}
        // A retry repeats the request. For requests with side effects, send `message.event_id` as an idempotency key. {{http}}
        let response = http::get("http://localhost:8080/healthz").send()?.success()?; {{http}}
        log::info(format_args!("the health check returned {}", response.status)); {{http}}
        let hello = config::get("greeting").unwrap_or_else(|| "Hello".to_owned()); {{config}}
        log::info(format_args!("{hello}, {}!", greeting.name)); {{config}}
        log::info(format_args!("Hello, {}!", greeting.name)); {{no-config}}
        if message.reply_to.is_some() {
            reply(Content::new("Greeted").json(&serde_json::json!({ "greeted": greeting.name }))?)?;
        }
        Ok(Success::Done)
    }
}

sprag_handler::export!(Greeter);

#[cfg(test)]
mod tests {
    use sprag_handler::testing::Response; {{http}}
    use sprag_handler::testing::SqlResult; {{sql}}
    use sprag_handler::testing::TestHost;

    use super::*;

    #[test]
    fn greets_by_name() {
        let mut host = TestHost::new::<Greeter>();
        host.config.insert("greeting".into(), "Welcome".into()); {{config}}
        host.http(|_| Ok(Response::new(200))); {{http}}
        host.sql(|_| SqlResult::Rows(sql::Rows { columns: vec!["name".into()], rows: vec![vec!["WORLD".into()]] })); {{sql}}
        host.state.set_json("greeted/world", &1); {{state}}

        let run = host.deliver(Message::new("Greeting", r#"{"name": "world"}"#));

        assert!(matches!(run.result, Ok(Success::Done)), "{run:?}");
        assert_eq!(run.logs.last().unwrap().text, "Welcome, world!"); {{config}}
        assert_eq!(run.logs.last().unwrap().text, "Hello, world!"); {{no-config}}
        assert_eq!(run.requests[0].url, "http://localhost:8080/healthz"); {{http}}
        assert_eq!(run.statements[0].parameters[0].as_str(), Some("world")); {{sql}}
        assert_eq!(host.state.get_json("greeted/world"), Some(2)); {{state}}
    }

    #[test]
    fn fails_on_an_empty_name() {
        let run = TestHost::new::<Greeter>().deliver(Message::new("Greeting", r#"{"name": ""}"#));
        assert!(matches!(run.result, Err(Failure::Failed(failed)) if failed.kind == "no-name"));
    }
}
