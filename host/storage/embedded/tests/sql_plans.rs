//! A statement that is executed again gives the results that its first execution would.

use sprag_core::sql::{Mode, Statement, StatementError, TransactionId, Value};
use sprag_embedded::Engine;
use sprag_store::{Records as _, Sql as _};
use sprag_testkit::store::sample;

struct Run<'a>(&'a Engine, TransactionId);

impl<'a> Run<'a> {
    async fn begin(engine: &'a Engine) -> Self {
        Self(engine, engine.begin(&sample::endpoint()).await.expect("a transaction begins"))
    }

    async fn change_schema(&self, text: &str) {
        let statement = Statement { mode: Mode::Untyped, ..sample::statement(text, vec![]) };
        self.0.statement(self.1, statement).await.expect("the schema changes");
    }

    async fn query(&self, text: &str, parameters: &[Value]) -> Result<Vec<Value>, StatementError> {
        let statement = Statement { mode: Mode::Typed, ..sample::statement(text, parameters.to_vec()) };
        Ok(self.0.statement(self.1, statement).await?.rows.concat())
    }

    async fn commit(self, id: &str) {
        let mut write = sample::record(&[id]);
        write.unit.transaction = Some(self.1);
        self.0.write(&sample::endpoint(), write).await.expect("the run commits");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_execution_has_its_own_parameters_serials_and_time() {
    let dir = tempfile::tempdir().unwrap();
    let engine = crate::support::open_for_test(dir.path());
    let run = Run::begin(&engine).await;
    run.change_schema("CREATE TABLE line (id serial PRIMARY KEY, amount numeric(6, 2))").await;
    let insert = "INSERT INTO line (amount) VALUES ($1), ($1 * 2) RETURNING id, amount";
    for (first, amount, stored) in
        [(1, "1.5", ["1.50", "3.00"]), (3, "0.125", ["0.13", "0.25"]), (5, "7", ["7.00", "14.00"])]
    {
        let [single, double] = stored.map(|text| Value::Decimal(text.to_owned()));
        let expected = vec![Value::Integer(first), single, Value::Integer(first + 1), double];
        assert_eq!(run.query(insert, &[Value::Decimal(amount.to_owned())]).await, Ok(expected));
    }
    let invalid = run.query(insert, &[Value::Text("many".to_owned())]).await;
    assert!(matches!(&invalid, Err(StatementError::Failed { code, .. }) if code == "22P02"), "{invalid:?}");
    let without = run.query(insert, &[]).await;
    assert!(matches!(&without, Err(StatementError::Failed { code, .. }) if code == "08P01"), "{without:?}");
    run.commit("lines").await;

    let mut times = Vec::new();
    for id in 1..=4 {
        let run = Run::begin(&engine).await;
        let query = "SELECT id, statement_timestamp() FROM line WHERE id = $1";
        let found = run.query(query, &[Value::Integer(id)]).await.unwrap();
        let [Value::Integer(found), Value::Timestamp(time)] = found[..] else { panic!("{found:?}") };
        assert_eq!(found, id);
        times.push(time);
        engine.roll_back(run.1);
    }
    assert!(times.is_sorted_by(|earlier, later| earlier < later), "{times:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_statement_follows_every_change_of_the_schema() {
    let dir = tempfile::tempdir().unwrap();
    let engine = crate::support::open_for_test(dir.path());
    let cases = [("boolean", Value::Boolean(true)), ("bigint", Value::Integer(1)), ("text", Value::Text("1".into()))];
    // After each rollback, the next table gets the same schema version.
    for (ty, value) in &cases {
        let run = Run::begin(&engine).await;
        run.change_schema(&format!("CREATE TABLE item (value {ty} DEFAULT 1)")).await;
        run.change_schema("INSERT INTO item DEFAULT VALUES").await;
        for _ in 0..3 {
            assert_eq!(run.query("SELECT * FROM item", &[]).await, Ok(vec![value.clone()]), "{ty}");
        }
        engine.roll_back(run.1);
    }
    for (ty, value) in &cases {
        let run = Run::begin(&engine).await;
        run.change_schema("DROP TABLE IF EXISTS item").await;
        run.change_schema(&format!("CREATE TABLE item (value {ty} DEFAULT 1)")).await;
        run.change_schema("INSERT INTO item DEFAULT VALUES").await;
        run.commit(ty).await;
        let reader = Run::begin(&engine).await;
        for _ in 0..3 {
            assert_eq!(reader.query("SELECT * FROM item", &[]).await, Ok(vec![value.clone()]), "{ty}");
        }
        engine.roll_back(reader.1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_untyped_query_sees_a_column_that_an_earlier_run_has_added() {
    let dir = tempfile::tempdir().unwrap();
    let engine = crate::support::open_for_test(dir.path());
    for (change, columns) in [("CREATE TABLE item (a)", &["a"][..]), ("ALTER TABLE item ADD b", &["a", "b"])] {
        let run = Run::begin(&engine).await;
        run.change_schema(change).await;
        run.commit(change).await;
        let reader = Run::begin(&engine).await;
        let query = Statement { mode: Mode::Untyped, ..sample::statement("SELECT * FROM item", vec![]) };
        assert_eq!(engine.statement(reader.1, query).await.unwrap().columns, columns);
        engine.roll_back(reader.1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_that_was_short_can_take_long() {
    let dir = tempfile::tempdir().unwrap();
    let engine = crate::support::open_for_test(dir.path());
    let run = Run::begin(&engine).await;
    let count = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < $1) SELECT count(*) FROM n";
    for limit in [1, 1, 1, 20_000, 1] {
        assert_eq!(run.query(count, &[Value::Integer(limit)]).await, Ok(vec![Value::Integer(limit)]));
    }
}
