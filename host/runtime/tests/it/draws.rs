//! A repeated run gets the earlier results of the queries that have drawn a value.

use std::sync::{
    Arc,
    atomic::{AtomicI64, Ordering::Relaxed},
};

use sprag_core::sql::{Rows, Statement, StatementError, Value};
use sprag_macros::async_trait;
use sprag_runtime::{HandlerConfig, RunInput, RunMemos, RunSql};

use crate::{
    http::Server,
    replay::{assert_reproduced, record, replay},
    support::*,
};

const FIRST: i64 = 47_110_000;

/// Each statement draws the next number.
struct FakeDatabase(AtomicI64);

#[async_trait]
impl RunSql for FakeDatabase {
    fn database(&self) -> &str {
        "embedded"
    }

    async fn statement(&self, _: Statement) -> Result<Rows, StatementError> {
        let rows = vec![vec![Value::Integer(self.0.fetch_add(1, Relaxed))]];
        Ok(Rows { columns: vec!["n".into()], rows, is_drawn: true, ..Rows::default() })
    }
}

#[tokio::test]
async fn the_recording_of_a_repeat_has_the_earlier_result() {
    let server = Server::start().await;
    let grant = vec!["state".into(), "sql:embedded".into(), server.grant("127.0.0.1")];
    let handler = load(&runtime(), "query", HandlerConfig { grant, ..HandlerConfig::default() });
    let (memos, database) = (Arc::new(RunMemos::default()), Arc::new(FakeDatabase(FIRST.into())));
    let draw = "select embedded SELECT random()";
    // The guest fails before its reply, for which the message has no address.
    let body = format!("{draw}\nhttp GET {}\n{draw}\nfail on purpose", server.url("/text"));
    for after_request in [1, 2] {
        let input = RunInput { memos: Some(Arc::clone(&memos)), sql: Some(database.clone()), ..input(&body) };
        let recording = record(&handler, input).await;
        let recorded = Vec::from_iter((0..4).filter(|number| recording.contains(&(FIRST + number).to_string())));
        assert_eq!(recorded, [0, after_request]);
        assert_reproduced(&replay(&handler, &recording, &body).await);
    }
    assert_eq!(server.got().len(), 1);
}
