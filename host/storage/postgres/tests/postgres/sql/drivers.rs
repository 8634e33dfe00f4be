//! The transaction ids of a driver's transaction, and the detection of writes.

use std::time::Duration;

use sprag_core::sql::{Mode, Statement, StatementError};

use super::fixture::{Fixture, text_statement};

fn in_transaction(sql: &str) -> Statement {
    Statement { in_savepoint: true, ..text_statement(sql, &[]) }
}

#[tokio::test]
async fn a_drivers_transaction_with_100_inserts_uses_two_transaction_ids() {
    let mut fixture = Fixture::new("CREATE TABLE item (n int)").await;
    fixture.rows("SAVEPOINT driver", &[]).await;
    for n in 0..100 {
        fixture.execute(in_transaction(&format!("INSERT INTO item VALUES ({n})"))).await.unwrap();
    }
    fixture.rows("RELEASE driver", &[]).await;
    fixture.commit().await;
    // One subtransaction has written every row. The other id is that of the run's transaction.
    assert_eq!(fixture.observe("SELECT (count(*), count(DISTINCT xmin::text)) FROM item").await, "(100,1)");
}

#[tokio::test]
async fn a_timeout_in_a_drivers_transaction_names_the_limit() {
    let mut fixture = Fixture::new("CREATE TABLE item (n int)").await;
    fixture.rows("INSERT INTO item VALUES (1)", &[]).await;
    fixture.rows("SAVEPOINT driver", &[]).await;
    let slow = Statement { time: Duration::from_millis(200), ..in_transaction("SELECT pg_sleep(3600)") };
    let result = fixture.execute(slow).await;
    let Err(StatementError::Failed { code, text, .. }) = &result else { panic!("{result:?}") };
    assert!(code == "57014" && text.ends_with("(limits.sql_time)"), "{result:?}");
    fixture.rows("ROLLBACK TO driver", &[]).await;
    fixture.commit().await;
    assert_eq!(fixture.observe("SELECT count(*) FROM item").await, "1");
}

#[tokio::test]
async fn writes_of_functions_and_ctes_are_found_and_locks_are_no_writes() {
    let mut fixture = Fixture::new(
        "CREATE TABLE item (n int UNIQUE); INSERT INTO item VALUES (0);
         CREATE SEQUENCE numbers; GRANT ALL ON numbers TO PUBLIC;
         CREATE FUNCTION add_item() RETURNS int LANGUAGE sql AS 'INSERT INTO item VALUES (NULL) RETURNING 1';
         CREATE PROCEDURE add_one() LANGUAGE sql AS 'INSERT INTO item VALUES (NULL)'",
    )
    .await;
    for mode in [Mode::Typed, Mode::Text { parameter_types: Vec::new() }] {
        let checked =
            |sql: &str| Statement { finds_indirect_writes: true, mode: mode.clone(), ..text_statement(sql, &[]) };
        for (sql, expected) in [
            ("SELECT n FROM item FOR UPDATE", false),
            ("SELECT nextval('numbers')", false),
            ("SELECT pg_advisory_xact_lock(1)", false),
            ("WITH locked AS (SELECT n FROM item FOR UPDATE) TABLE locked", false),
            ("SELECT add_item()", true),
            ("CALL add_one()", true),
            ("WITH added AS (INSERT INTO item VALUES (NULL) RETURNING n) TABLE added", true),
            ("WITH removed AS (DELETE FROM item WHERE n < 0 RETURNING n) TABLE removed", true),
        ] {
            // A write that has failed must not count for the next statement.
            fixture.execute(checked("INSERT INTO item VALUES (0)")).await.unwrap_err();
            assert_eq!(fixture.execute(checked(sql)).await.expect(sql).is_write, expected, "{mode:?}: {sql}");
            fixture.commit().await;
        }
    }
}
