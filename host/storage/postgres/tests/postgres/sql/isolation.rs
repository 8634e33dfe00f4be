//! The locks that guard a run's queries, as another application's connection sees them.

use std::sync::Arc;

use sprag_core::sql::{Rows, StatementError, Value};
use sprag_store::{Suspension, prelude::*, run_history::RunHistory};
use sprag_testkit::{databases::until_blocking, store::sample};

use super::fixture::{Fixture, text, text_statement};

const SCHEMA: &str = "CREATE TABLE payer (id int PRIMARY KEY, name text); INSERT INTO payer VALUES (1, 'a'), (2, 'b'); \
    CREATE TABLE bill (id int PRIMARY KEY, payer int, paid int, code text); \
    INSERT INTO bill VALUES (1, 1, 0, 'x'), (2, 2, 0, 'y'), (3, 2, 0, 'z'); CREATE TABLE note (text text)";
const READ: &str = "SELECT paid FROM bill WHERE id = 1";
const WRITE: &str = "UPDATE bill SET paid = 7 WHERE id = 3";
const LOCKED_BILLS: &str = "ARRAY(SELECT id FROM bill EXCEPT \
    SELECT * FROM (SELECT id FROM bill FOR UPDATE SKIP LOCKED) AS free ORDER BY 1)";
const ADVISORY_LOCKS: &str = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND classid::bigint >= 2 ^ 31 \
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())";

/// The runs of one delivery.
struct Delivery {
    fixture: Fixture,
    history: Arc<RunHistory>,
}

impl Delivery {
    async fn new(more_schema: &str) -> Self {
        let delivery =
            Self { fixture: Fixture::new(&format!("{SCHEMA}; {more_schema}")).await, history: Arc::default() };
        delivery.fixture.sql().set_history(delivery.fixture.id, &delivery.history);
        delivery
    }

    async fn repeat(&mut self) {
        self.fixture.sql().roll_back(self.fixture.id);
        self.fixture.id = self.fixture.sql().begin(&sample::endpoint()).await.expect("the pool is free");
        self.fixture.sql().set_history(self.fixture.id, &self.history);
    }

    /// Begins a delivery of the event type `kind`.
    async fn next(&mut self, kind: u64) {
        self.history = Arc::new(RunHistory::new(kind));
        self.repeat().await;
    }

    async fn run(&self, script: &[&str]) -> Result<Rows, StatementError> {
        let mut last = Rows::default();
        for sql in script {
            last = self.fixture.execute(text_statement(sql, &[])).await?;
        }
        Ok(last)
    }

    async fn outside(&self, sql: &str) {
        self.fixture.client.batch_execute(sql).await.expect(sql);
    }

    async fn commit(&self) -> Result<(), sprag_store::Error> {
        let mut write = sample::record(&[&self.fixture.id.0.to_string()]);
        write.unit.transaction = Some(self.fixture.id);
        self.fixture.store.write(&sample::endpoint(), write).await.map(drop)
    }
}

#[tokio::test]
async fn exactly_the_returned_rows_are_locked_before_and_after_a_write() {
    let mut delivery =
        Delivery::new("CREATE VIEW owed AS SELECT b.id, paid, name FROM bill b JOIN payer p ON p.id = payer").await;
    let cases = [
        ("SELECT paid FROM bill WHERE code = 'x'; -- a comment", "{1,3}"),
        ("SELECT \"public\".\"bill\".\"paid\" FROM \"public\".\"bill\" ORDER BY id LIMIT 1", "{1,3}"),
        ("SELECT b.paid FROM payer p JOIN bill b ON b.payer = p.id WHERE p.name = 'a'", "{1,3}"),
        ("SELECT b.id, b.paid FROM payer p LEFT JOIN bill b ON b.payer = p.id WHERE p.name = 'a'", "{1,3}"),
        ("SELECT DISTINCT id, paid FROM bill WHERE payer = 1", "{1,3}"),
        ("SELECT id, sum(paid) FROM bill WHERE payer = 1 GROUP BY id", "{1,3}"),
        ("WITH mine AS (SELECT * FROM bill WHERE payer = 1) SELECT * FROM mine", "{1,3}"),
        ("WITH mine AS (SELECT * FROM bill WHERE payer = 1) SELECT paid FROM mine", "{1,3}"),
        ("SELECT paid FROM (SELECT * FROM bill WHERE id = 1) AS inner_query", "{1,3}"),
        ("SELECT (SELECT paid FROM bill WHERE id = 1)", "{1,3}"),
        ("SELECT paid FROM owed WHERE name = 'a'", "{1,3}"),
        ("SELECT a.id, b.id FROM bill a LEFT JOIN bill b ON b.id = a.id + 1 WHERE a.id = 1", "{1,2,3}"),
        (
            "SELECT p.id, bills.data FROM payer p LEFT JOIN LATERAL (SELECT json_agg(json_build_array(b.id, b.paid)) \
             AS data FROM bill b WHERE b.payer = p.id) bills ON true WHERE p.id = 1",
            "{1,3}",
        ),
        ("SELECT paid FROM bill WHERE id = 1\n--sprag:read-only", "{1,3}"),
        ("; SELECT paid FROM bill WHERE code = E'x' -- a comment", "{1,3}"),
        ("SELECT paid, now() FROM bill WHERE id = 1\n--sprag:timeout=60000", "{1,3}"),
        ("SELECT (SELECT json_agg(b) FROM (SELECT * FROM bill WHERE id > 0 ORDER BY code LIMIT 1) AS b)", "{1,3}"),
        ("SELECT max(id) FROM bill WHERE id < 3", "{3}"),
        ("SELECT count(*) FROM bill WHERE payer = 1", "{3}"),
        ("SELECT name FROM payer p WHERE EXISTS (SELECT FROM bill b WHERE b.payer = p.id AND b.id < 3)", "{3}"),
    ];
    for (kind, (query, locked)) in (1..).zip(cases) {
        for script in [[query, WRITE], [WRITE, query]] {
            delivery.next(kind).await;
            delivery.run(&script).await.expect(query);
            assert_eq!(delivery.fixture.observe(LOCKED_BILLS).await, locked, "{script:?}");
            let exclusive = format!("{ADVISORY_LOCKS} AND mode = 'ExclusiveLock'");
            assert_eq!(delivery.fixture.observe(&exclusive).await, "1", "{script:?}");
        }
    }
}

#[tokio::test]
async fn other_queries_take_no_locks_or_no_row_locks() {
    let mut delivery = Delivery::new("").await;
    let cases = [
        ([READ, "INSERT INTO note VALUES ('')"], "0", "{}"),
        ([READ, "INSERT INTO bill VALUES (4) ON CONFLICT DO NOTHING"], "2", "{}"),
        ([READ, "INSERT INTO bill VALUES (4) ON CONFLICT (id) DO UPDATE SET paid = 1"], "2", "{1,4}"),
        ([READ, "WITH gone AS (DELETE FROM bill WHERE id = 9 RETURNING 1) SELECT * FROM gone"], "2", "{1}"),
        (["SELECT id FROM bill ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED", WRITE], "0", "{1,3}"),
    ];
    for (kind, (script, advisory, rows)) in (1..).zip(cases) {
        // An event type's first run locks more, because it cannot know its later writes.
        delivery.next(kind).await;
        delivery.run(&script).await.unwrap();
        delivery.commit().await.unwrap();
        delivery.next(kind).await;
        delivery.run(&script).await.unwrap();
        assert_eq!(delivery.fixture.observe(ADVISORY_LOCKS).await, advisory, "{script:?}");
        assert_eq!(delivery.fixture.observe(LOCKED_BILLS).await, rows, "{script:?}");
    }
}

#[tokio::test]
async fn a_first_run_does_not_conflict_with_its_own_writes() {
    let delivery = Delivery::new("").await;
    let join = "SELECT * FROM bill b JOIN payer p ON p.id = b.payer";
    let writes =
        ["INSERT INTO bill VALUES (4, 1)", "DELETE FROM bill WHERE payer = 1", "DELETE FROM payer WHERE id = 1"];
    for write in writes {
        delivery.run(&[join, write]).await.expect(write);
    }
    delivery.commit().await.unwrap();
}

#[tokio::test]
async fn a_changed_result_is_a_conflict_and_the_repeat_locks_as_it_reads() {
    let mut delivery = Delivery::new("").await;
    delivery.run(&[READ]).await.unwrap();
    delivery.outside("UPDATE bill SET paid = 1 WHERE id = 1").await;
    assert_eq!(delivery.run(&[WRITE]).await, Err(StatementError::Conflict));
    delivery.repeat().await;
    assert_eq!(delivery.run(&[READ]).await.unwrap().rows, [[text("1")]]);
    assert_eq!(delivery.fixture.observe(LOCKED_BILLS).await, "{1}");
    delivery.run(&[WRITE]).await.unwrap();
    delivery.commit().await.unwrap();

    for (kind, locked) in [(0, "{1}"), (1, "{}")] {
        delivery.next(kind).await;
        delivery.run(&[READ]).await.unwrap();
        assert_eq!(delivery.fixture.observe(LOCKED_BILLS).await, locked, "event type {kind}");
    }
}

/// With only a locking clause, the server would drop a row whose join key has changed during the wait.
#[tokio::test]
async fn a_join_that_has_waited_for_a_row_still_returns_it() {
    let mut delivery = Delivery::new("").await;
    delivery.run(&[WRITE]).await.unwrap();
    let join = "SELECT name FROM bill b JOIN payer p ON p.id = b.payer WHERE b.id = 1";
    delivery.repeat().await;
    delivery.outside("BEGIN; UPDATE bill SET payer = 2 WHERE id = 1").await;
    let (found, ()) = tokio::join!(async { delivery.run(&[join]).await }, async {
        until_blocking(&delivery.fixture.client).await;
        delivery.outside("COMMIT").await;
    });
    assert_eq!(found.unwrap().rows, [[text("b")]]);
}

#[tokio::test]
async fn a_suspension_releases_the_locks_and_the_write_checks_again() {
    let mut delivery = Delivery::new("").await;
    delivery.run(&[READ, WRITE]).await.unwrap();
    delivery.commit().await.unwrap();
    delivery.next(0).await;
    delivery.run(&["SAVEPOINT a", READ]).await.unwrap();
    assert_eq!(delivery.fixture.sql().suspend(delivery.fixture.id), Suspension::Suspended);
    delivery.outside("UPDATE bill SET paid = 1 WHERE id = 1").await;
    assert_eq!(delivery.run(&[WRITE]).await, Err(StatementError::Conflict));
}

#[tokio::test]
async fn a_rollback_to_a_savepoint_loses_no_guard_and_causes_no_endless_conflict() {
    let mut delivery = Delivery::new("").await;
    delivery.run(&[WRITE, "SAVEPOINT a", READ, "ROLLBACK TO a"]).await.unwrap();
    delivery.outside("UPDATE bill SET paid = 1 WHERE id = 1").await;
    assert!(matches!(delivery.commit().await, Err(sprag_store::Error::StateConflict)));

    delivery.next(1).await;
    let undone = ["SAVEPOINT a", "UPDATE bill SET paid = 5 WHERE id = 1", READ, "ROLLBACK TO a", WRITE];
    delivery.run(&undone).await.unwrap();
    delivery.commit().await.unwrap();

    delivery.next(2).await;
    let random = |id| format!("SELECT paid, random() FROM bill WHERE id = {id}");
    let first = delivery.run(&["SAVEPOINT a", &random(1), "ROLLBACK TO a", WRITE]).await;
    assert_eq!(first, Err(StatementError::Conflict));
    delivery.repeat().await;
    delivery.run(&["SAVEPOINT a", &random(2), "ROLLBACK TO a", WRITE]).await.unwrap();
    delivery.commit().await.unwrap();
}

#[tokio::test]
async fn a_query_with_effects_is_executed_once() {
    let delivery = Delivery::new("CREATE SEQUENCE numbers; GRANT USAGE ON numbers TO PUBLIC").await;
    let query = "SELECT b.paid, nextval('numbers') FROM bill b JOIN payer p ON p.id = b.payer WHERE b.id = 1";
    delivery.run(&[query, WRITE]).await.unwrap();
    assert_eq!(delivery.fixture.observe(LOCKED_BILLS).await, "{1,3}");
    assert_eq!(delivery.fixture.observe("nextval('numbers')").await, "2");
}

#[tokio::test]
async fn a_function_that_updates_the_querys_row_keeps_its_result() {
    let pay = "CREATE FUNCTION pay(int) RETURNS int LANGUAGE sql \
        AS 'UPDATE bill SET paid = paid + 1 WHERE id = $1 RETURNING paid'";
    let delivery = Delivery::new(pay).await;
    assert_eq!(delivery.run(&["SELECT pay(id) FROM bill WHERE id = 1"]).await.unwrap().rows, [[text("1")]]);
}

#[tokio::test]
async fn a_repeat_that_waits_for_rows_again_takes_its_turn_on_the_table() {
    let mut delivery = Delivery::new("").await;
    delivery.outside("BEGIN; UPDATE bill SET paid = 1 WHERE id = 1").await;
    for _ in 0..2 {
        assert_eq!(delivery.run(&[WRITE, READ]).await, Err(StatementError::Conflict));
        delivery.repeat().await;
    }
    let (found, ()) = tokio::join!(delivery.run(&[WRITE, READ]), async {
        until_blocking(&delivery.fixture.client).await;
        delivery.outside("COMMIT").await;
    });
    assert_eq!(found.unwrap().rows, [[text("1")]]);
    assert_eq!(delivery.fixture.observe(&format!("{ADVISORY_LOCKS} AND mode = 'ExclusiveLock'")).await, "2");
}

#[tokio::test]
async fn the_write_of_a_trigger_or_a_function_counts_too() {
    let schema = "CREATE FUNCTION pay() RETURNS trigger LANGUAGE plpgsql \
        AS $$ BEGIN UPDATE bill SET paid = 7 WHERE id = 3; RETURN NULL; END $$; \
        CREATE TRIGGER pay AFTER INSERT ON note FOR EACH ROW EXECUTE FUNCTION pay(); \
        CREATE PROCEDURE add_note() LANGUAGE sql AS $$ INSERT INTO note VALUES ('') $$";
    let mut delivery = Delivery::new(schema).await;
    for (kind, write) in (1..).zip(["INSERT INTO note VALUES ('')", "CALL add_note()"]) {
        delivery.next(kind).await;
        assert_eq!(delivery.run(&[READ, write]).await, Err(StatementError::Conflict), "{write}");
        delivery.repeat().await;
        let written = delivery.run(&[READ, write]).await.unwrap().tables.written;
        assert!(written.contains(&"bill".to_owned()), "{written:?}");
        assert_eq!(delivery.fixture.observe(LOCKED_BILLS).await, "{1,3}");
    }
}

#[tokio::test]
async fn locks_hide_no_row_and_need_no_privilege() {
    let schema = "ALTER TABLE bill ENABLE ROW LEVEL SECURITY; CREATE POLICY reads ON bill FOR SELECT USING (true); \
        CREATE POLICY writes ON bill FOR UPDATE USING (id > 1)";
    let delivery = Delivery::new(schema).await;
    assert_eq!(delivery.run(&[WRITE, "SELECT id FROM bill"]).await.unwrap().rows.len(), 3);
    assert_eq!(delivery.fixture.observe(LOCKED_BILLS).await, "{2,3}");

    let Value::Text(role) = delivery.run(&["SELECT current_user"]).await.unwrap().rows.remove(0).remove(0) else {
        panic!("a name is text");
    };
    delivery.outside(&format!("REVOKE UPDATE ON payer FROM {role}")).await;
    delivery.run(&["SELECT * FROM payer", "DELETE FROM payer WHERE id = 1"]).await.unwrap();
}

#[tokio::test]
async fn a_partition_stands_for_its_table() {
    let schema = "DROP TABLE bill; CREATE TABLE bill (id int PRIMARY KEY, paid int) PARTITION BY RANGE (id); \
        CREATE TABLE low PARTITION OF bill FOR VALUES FROM (1) TO (3); CREATE TABLE high PARTITION OF bill DEFAULT; \
        INSERT INTO bill VALUES (1, 0), (2, 0), (3, 0)";
    let delivery = Delivery::new(schema).await;
    delivery.run(&[READ, WRITE]).await.unwrap();
    assert_eq!(delivery.fixture.observe(LOCKED_BILLS).await, "{1,3}");
}

#[tokio::test]
async fn parameters_that_shorten_a_plan_do_not_unguard_later_executions() {
    let delivery = Delivery::new("").await;
    for id in [Value::Null, Value::Integer(1)] {
        delivery.fixture.execute(sample::statement("SELECT paid FROM bill WHERE id = $1", vec![id])).await.unwrap();
    }
    delivery.run(&[WRITE]).await.unwrap();
    assert_eq!(delivery.fixture.observe(LOCKED_BILLS).await, "{1,3}");
}

#[tokio::test]
async fn a_migration_that_invalidates_a_locking_clause_costs_one_repeat() {
    let mut delivery = Delivery::new("CREATE VIEW owed AS SELECT id, paid FROM bill").await;
    let script = [WRITE, "SELECT paid FROM owed WHERE id = 1"];
    delivery.run(&script).await.unwrap();
    delivery.commit().await.unwrap();
    delivery.outside("CREATE OR REPLACE VIEW owed AS SELECT DISTINCT id, paid FROM bill").await;
    delivery.next(0).await;
    if delivery.run(&script).await == Err(StatementError::Conflict) {
        delivery.repeat().await;
    }
    assert_eq!(delivery.run(&script).await.unwrap().rows, [[text("0")]]);
}

#[tokio::test]
async fn a_run_with_many_queries_does_not_fill_the_servers_lock_table() {
    let delivery = Delivery::new("").await;
    delivery.run(&[WRITE]).await.unwrap();
    for id in 0..300 {
        delivery.fixture.rows("SELECT paid FROM bill WHERE id = $1", &[&id.to_string()]).await;
    }
    assert_eq!(delivery.fixture.observe(ADVISORY_LOCKS).await, "201");
    assert_eq!(delivery.fixture.observe(LOCKED_BILLS).await, "{1,2,3}");
}
