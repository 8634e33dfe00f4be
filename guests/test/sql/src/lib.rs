//! Runs each line of the body as an SQL statement, and logs the statement and its rows.

wit_bindgen::generate!({
    inline: "
        package sprag:statements;
        world statements {
            include sprag:handler/handler@0.1.7;
            import sprag:handler/sql@0.1.7;
        }
    ",
    path: "../../../wit",
    generate_all,
});

use sprag::handler::{log, sql, types::Failed};

struct Statements;

impl Guest for Statements {
    fn describe() -> HandlerInfo {
        HandlerInfo { event_types: vec!["*".into()] }
    }

    fn handle(message: Message) -> Result<Success, Failure> {
        let failed =
            |error| Failure::Failed(Failed { kind: "sql".into(), text: format!("{error:?}"), retry_after: None });
        for statement in String::from_utf8_lossy(&message.body).lines() {
            log::write(log::Level::Info, statement);
            let result = sql::query("embedded", statement, &[]).map_err(failed)?;
            log::write(log::Level::Info, &format!("{:?}", result.rows));
        }
        Ok(Success::Done)
    }
}

export!(Statements);
