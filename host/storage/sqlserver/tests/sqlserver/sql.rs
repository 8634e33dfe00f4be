//! The suite for SQL of runs on SQL Server, and what only this database has.

use std::{sync::Arc, time::Duration};

use sprag_core::sql::{Rows, Statement, StatementError, TransactionId, Value};
use sprag_sql::SqlStore;
use sprag_sqlserver::{OpenError, Options, SqlServerStore, drop_sql};
use sprag_store::{Error, Written, prelude::*};
use sprag_testkit::databases::tds::{Fake, Trouble};
use sprag_testkit::store::sample::{self, statement};

use crate::support::{ENDLESS, Made, Server, open, options, real, time_out, with_stopped_clock};

/// A role for handlers, and their tables.
async fn prepare(fake: &Fake) -> String {
    let role = fake.database().role().await;
    let sql = format!(
        "SET search_path = public;
         CREATE TABLE account (name text PRIMARY KEY, balance bigint NOT NULL CHECK (balance >= 0));
         INSERT INTO account VALUES ('ada', 100), ('bob', 0);
         CREATE TABLE note (id bigint PRIMARY KEY, text text, at bytea);
         GRANT ALL ON account, note TO {role};"
    );
    fake.database().client().await.batch_execute(&sql).await.expect("roles and tables can be made");
    role
}

async fn on_a_fake() -> (Arc<SqlStore>, Fake) {
    let fake = Fake::start_migrated().await;
    let sql_role = Some(prepare(&fake).await);
    let store = open(Options { sql_role, ..options(&fake.url()) }).await;
    (Arc::new(store), fake)
}

/// The handlers' tables on a real server, in this schema.
fn tables(schema: &str) -> [String; 3] {
    [
        format!(
            "CREATE TABLE [{schema}].account (name nvarchar(100) NOT NULL PRIMARY KEY, balance bigint NOT NULL CHECK (balance >= 0))"
        ),
        format!("INSERT INTO [{schema}].account (name, balance) VALUES ('ada', 100), ('bob', 0)"),
        format!("CREATE TABLE [{schema}].note (id bigint NOT NULL PRIMARY KEY, text nvarchar(max), at varbinary(max))"),
    ]
}

/// On the real server if there is one.
async fn fresh() -> (Arc<SqlStore>, Server) {
    let Some(options) = real() else {
        let (store, fake) = on_a_fake().await;
        return (store, Server::Fake { _fake: fake });
    };
    match SqlServerStore::prepare(&options, vec!["EXECUTE AS CALLER".to_owned()]).await {
        Ok(()) => with_a_user(options).await,
        // It says by a number that it does not know the statement.
        Err(OpenError::Sql { .. }) => as_the_store(options).await,
        Err(other) => panic!("{other}"),
    }
}

async fn with_a_user(options: Options) -> (Arc<SqlStore>, Server) {
    let (app, user) = (format!("{}_app", options.schema), format!("{}_handlers", options.schema));
    let mut batches = vec![
        format!("CREATE SCHEMA [{app}]"),
        format!("CREATE USER [{user}] WITHOUT LOGIN WITH DEFAULT_SCHEMA = [{app}]"),
        format!("GRANT SELECT, INSERT, UPDATE, DELETE ON SCHEMA::[{app}] TO [{user}]"),
    ];
    batches.extend(tables(&app));
    let others = [
        drop_sql(&format!("[{app}].account")),
        drop_sql(&format!("[{app}].note")),
        format!("DROP SCHEMA [{app}]"),
        format!("DROP USER [{user}]"),
    ];
    let made = Made::new(&options, others.into(), None);
    SqlServerStore::prepare(&options, batches).await.expect("a user and tables can be made");
    (Arc::new(open(Options { sql_role: Some(user), ..options }).await), Server::Real { _made: made.into() })
}

/// On an engine that knows no other user than the login's: handlers' tables are in its own schema, for one test at a time.
async fn as_the_store(options: Options) -> (Arc<SqlStore>, Server) {
    let lock = std::env::temp_dir().join("sprag-test-sqlserver-tables.lock");
    let lock = std::fs::File::options().append(true).create(true).open(lock).expect("a file for a lock can be made");
    let lock = tokio::task::spawn_blocking(move || lock.lock().map(|()| lock)).await.expect("a lock can be waited for");
    let drops = ["account", "note"].map(|table| drop_sql(&format!("[dbo].{table}")));
    let made = Made::new(&options, drops.to_vec(), Some(lock.expect("a lock can be waited for")));
    SqlServerStore::prepare(&options, drops.into_iter().chain(tables("dbo")).collect())
        .await
        .expect("tables can be made");
    (Arc::new(open(Options { sql_as_store: true, ..options }).await), Server::Real { _made: made.into() })
}

// CI checks the other rules on PostgreSQL.
sprag_testkit::store_conformance!(@rules fresh, (flavor = "multi_thread"),
    sql::what_a_run_did_is_there_with_its_record
    sql::a_rollback_leaves_nothing
    sql::two_copies_at_once_apply_once
    sql::values_come_back_as_they_went
    sql::the_transaction_is_not_the_handlers_to_end
    sql::the_hosts_tables_are_out_of_reach
);

mod variants {
    use super::fresh;

    sprag_testkit::sql_conformance!(fresh, flavor = "multi_thread");
}

/// The same rules where only the text keeps handlers from the host's tables.
mod by_the_text {
    use super::*;

    async fn fresh() -> (Arc<SqlStore>, Fake) {
        let fake = Fake::start_without_users().await;
        prepare(&fake).await;
        let store = open(Options { sql_as_store: true, ..options(&fake.url()) }).await;
        (Arc::new(store), fake)
    }

    sprag_testkit::store_conformance!(@rules fresh, (flavor = "multi_thread"),
        sql::what_a_run_did_is_there_with_its_record
        sql::the_transaction_is_not_the_handlers_to_end
        sql::the_hosts_tables_are_out_of_reach
    );

    mod variants {
        use super::fresh;

        sprag_testkit::sql_conformance!(fresh, flavor = "multi_thread");
    }

    #[tokio::test]
    async fn a_lock_timeout_without_an_error_number_is_a_conflict() {
        let (store, fake) = fresh().await;
        let (holder, waiter) = (begin(&store).await, begin(&store).await);
        run(&store, holder, TAKE, vec![Value::Integer(1)]).await.unwrap();
        assert_lock_wait_is_a_conflict(&store, &fake, waiter).await;
    }

    /// P37: the host's tables by their names, in every way of writing them.
    #[tokio::test(flavor = "multi_thread")]
    async fn the_hosts_tables_cannot_be_named() {
        let (store, _fake) = fresh().await;
        let id = begin(&store).await;
        for text in [
            "SELECT * FROM sprag.state",
            "SELECT * FROM [Sprag].[state]",
            "DELETE FROM \"nimbus\".\"InboxMessages\"",
            "SELECT query_to_xml('SELECT 1', true, true, '')",
            "SELECT * FROM pg_class",
        ] {
            let refused = run(&store, id, text, vec![]).await;
            assert!(matches!(refused, Err(StatementError::Refused(_))), "{text}: {refused:?}");
        }
        assert_eq!(run(&store, id, TAKE, vec![Value::Integer(1)]).await.unwrap().affected, 1);
        assert_eq!(commit(&store, id, "m").await.unwrap(), Written::Done);
    }

    /// The weaker way is taken only where it is asked for and the better one does not exist.
    #[tokio::test]
    async fn it_is_for_engines_without_users() {
        let (with, without) = (Fake::start().await, Fake::start_without_users().await);
        let role = prepare(&with).await;
        let open = |fake: &Fake, sql_role: Option<&str>, sql_as_store| {
            let sql_role = sql_role.map(str::to_owned);
            SqlServerStore::open(Options { sql_role, sql_as_store, ..options(&fake.url()) })
        };
        let refused = open(&with, None, true).await;
        assert!(matches!(&refused, Err(OpenError::AsStore(problem)) if problem.contains("sql_role")), "{refused:?}");
        let refused = open(&without, Some(&role), false).await;
        assert!(
            matches!(&refused, Err(OpenError::Role { problem, .. }) if problem.contains("sql_as_store")),
            "{refused:?}"
        );
        assert!(matches!(open(&with, Some(&role), true).await, Err(OpenError::Options(_))));
        assert!(open(&without, None, false).await.expect("it opens").sql().is_none());
    }
}

const TAKE: &str = "UPDATE account SET balance = balance - @P1 WHERE name = 'ada'";

async fn run(store: &SqlStore, id: TransactionId, text: &str, parameters: Vec<Value>) -> Result<Rows, StatementError> {
    store.sql().expect("the store has SQL").statement(id, statement(text, parameters)).await
}

async fn begin(store: &SqlStore) -> TransactionId {
    store.sql().expect("the store has SQL").begin(&sample::endpoint()).await.expect("a transaction begins")
}

async fn commit(store: &SqlStore, id: TransactionId, message: &str) -> Result<Written, Error> {
    let mut write = sample::record(&[message]);
    write.unit.transaction = Some(id);
    store.write(&sample::endpoint(), write).await
}

async fn balance(fake: &Fake) -> i64 {
    let sql = "SELECT balance FROM account WHERE name = 'ada'";
    fake.database().client().await.query_one(sql, &[]).await.expect("the account").get(0)
}

/// P37: the host's tables by their whole names. The user has no rights on them, and the run goes on.
#[tokio::test(flavor = "multi_thread")]
async fn the_user_has_no_rights_on_the_hosts_tables() {
    let (store, _fake) = on_a_fake().await;
    let id = begin(&store).await;
    for table in ["[nimbus].[InboxMessages]", "sprag.state", "[sprag].[outbox]", "sprag.gate"] {
        for text in [format!("SELECT * FROM {table}"), format!("DELETE FROM {table}")] {
            let failed = run(&store, id, &text, vec![]).await;
            assert!(matches!(failed, Err(StatementError::Failed { .. })), "{text}: {failed:?}");
        }
    }
    assert_eq!(run(&store, id, TAKE, vec![Value::Integer(1)]).await.unwrap().affected, 1);
    assert_eq!(commit(&store, id, "m").await.unwrap(), Written::Done);
}

/// A31 and P37: a connection goes back as itself or not at all, after a commit, a rollback, a conflict of state and a copy that came second.
#[tokio::test(flavor = "multi_thread")]
async fn a_connection_goes_back_as_the_stores_own() {
    let fake = Fake::start_migrated().await;
    let sql_role = Some(prepare(&fake).await);
    let store = open(Options { pool_size: 1, sql_role, ..options(&fake.url()) }).await;
    for round in 0..2 {
        let id = begin(&store).await;
        run(&store, id, TAKE, vec![Value::Integer(1)]).await.unwrap();
        assert_eq!(commit(&store, id, &format!("m-{round}")).await.unwrap(), Written::Done);
        let id = begin(&store).await;
        run(&store, id, TAKE, vec![Value::Integer(1)]).await.unwrap();
        assert_eq!(commit(&store, id, &format!("m-{round}")).await.unwrap(), Written::AlreadyDecided);
        let id = begin(&store).await;
        run(&store, id, TAKE, vec![Value::Integer(1)]).await.unwrap();
        store.sql().expect("the store has SQL").roll_back(id);
        // The store's own tables are in reach again.
        assert_eq!(store.state_get(&sample::endpoint(), "k").await.unwrap(), None);
    }
    assert_eq!(fake.connections(), 1, "one connection served them all");
    assert_eq!(balance(&fake).await, 98);
}

/// A31: what is not answered leaves no connection behind, and nothing of the run.
#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_breaks_ends_the_run() {
    let (store, fake) = on_a_fake().await;
    let steps = ["EXECUTE AS", "SAVE TRANSACTION", "UPDATE account", "REVERT", "[InboxMessages]"];
    for (round, trouble) in [Trouble::HalfAnAnswer, Trouble::HangUp].into_iter().enumerate() {
        for (n, step) in steps.into_iter().enumerate() {
            let message = format!("m-{round}-{n}");
            fake.plan(step, 0, trouble);
            let id = begin(&store).await;
            match run(&store, id, TAKE, vec![Value::Integer(1)]).await {
                Ok(_) => {
                    let written = commit(&store, id, &message).await;
                    assert!(matches!(written, Err(Error::Unavailable(_))), "{step} {trouble:?}: {written:?}");
                }
                Err(error) => {
                    assert!(matches!(error, StatementError::Unavailable(_)), "{step} {trouble:?}: {error:?}");
                    assert!(matches!(commit(&store, id, &message).await, Err(Error::Unavailable(_))), "{step}");
                }
            }
            assert_eq!(balance(&fake).await, 100, "{step} {trouble:?}");
        }
    }
    let id = begin(&store).await;
    run(&store, id, TAKE, vec![Value::Integer(1)]).await.unwrap();
    assert_eq!(commit(&store, id, "m").await.unwrap(), Written::Done);
}

/// A24: what each number means for a run. The text is the server's, for the handler.
#[tokio::test(flavor = "multi_thread")]
async fn errors_are_told_by_their_numbers() {
    let (store, fake) = on_a_fake().await;
    for number in [2627, 2601, 547, 515, 8152, 2628, 8115, 229, 208] {
        let id = begin(&store).await;
        fake.plan("UPDATE account", 0, Trouble::Error(number));
        match run(&store, id, TAKE, vec![Value::Integer(1)]).await {
            Err(StatementError::Failed { code, .. }) => assert_eq!(code, number.to_string()),
            other => panic!("{number}: {other:?}"),
        }
        let message = format!("m-{number}");
        assert_eq!(commit(&store, id, &message).await.unwrap(), Written::Done, "{number}: the run goes on");
    }
    for number in [1205, 1222, 3960] {
        let id = begin(&store).await;
        fake.plan("UPDATE account", 0, Trouble::Error(number));
        assert_eq!(run(&store, id, TAKE, vec![Value::Integer(1)]).await, Err(StatementError::Conflict), "{number}");
        assert!(matches!(commit(&store, id, "c").await, Err(Error::StateConflict)), "{number}");
    }
    for number in [9002, 3906, 6005, 701] {
        let id = begin(&store).await;
        fake.plan("UPDATE account", 0, Trouble::Error(number));
        let failed = run(&store, id, TAKE, vec![Value::Integer(1)]).await;
        assert!(
            matches!(&failed, Err(StatementError::Unavailable(text)) if !text.contains("geplant")),
            "{number}: {failed:?}"
        );
        store.sql().expect("the store has SQL").roll_back(id);
    }
    // The severities are those of Microsoft's "Database Engine events and errors". 50000 is `RAISERROR` with a text,
    // and 49999 stands for an error that Sprag does not know.
    let outages = [(1101, 17), (802, 17), (8645, 17), (8651, 17), (8630, 17), (49_999, 18), (49_999, 19)];
    let caused_by_statement = [(8631, 17), (8632, 17), (8649, 17), (8657, 17), (50_000, 17), (50_001, 18)];
    for (number, severity) in outages.into_iter().chain(caused_by_statement) {
        let id = begin(&store).await;
        fake.plan("UPDATE account", 0, Trouble::SevereError { number, severity });
        let is_outage = outages.contains(&(number, severity));
        match run(&store, id, TAKE, vec![Value::Integer(1)]).await {
            Err(StatementError::Unavailable(text)) if is_outage => {
                assert!(text.contains(&number.to_string()), "{text}")
            }
            Err(StatementError::Failed { code, .. }) if !is_outage => assert_eq!(code, number.to_string()),
            other => panic!("{number}: {other:?}"),
        }
        store.sql().expect("the store has SQL").roll_back(id);
    }
    // A conversion that fails ends the transaction, as the real server has it.
    let id = begin(&store).await;
    fake.plan("UPDATE account", 0, Trouble::Error(245));
    let failed = run(&store, id, TAKE, vec![Value::Integer(1)]).await;
    assert!(matches!(failed, Err(StatementError::Aborted(_))), "{failed:?}");
    assert!(matches!(commit(&store, id, "o").await, Err(Error::Refused(_))));
    assert_eq!(balance(&fake).await, 100);
}

/// The server's lock timeout must be shorter than the statement's time. The stopped clock keeps the two from racing.
async fn assert_lock_wait_is_a_conflict(store: &SqlStore, fake: &Fake, id: TransactionId) {
    let take = Statement { time: Duration::from_millis(100), ..statement(TAKE, vec![Value::Integer(1)]) };
    let waited = with_stopped_clock(store.sql().expect("the store has SQL").statement(id, take)).await;
    assert_eq!(waited, Err(StatementError::Conflict));
    assert!(fake.sent().iter().any(|sent| sent.text.starts_with("SET LOCK_TIMEOUT 90;")));
}

/// P4: a run that waits for another's lock until its time is over is repeated; it has not failed. So is the loser of a deadlock.
#[tokio::test]
async fn others_in_the_way_are_a_conflict() {
    let (store, fake) = on_a_fake().await;
    let touch = |name: &str| {
        statement("UPDATE account SET balance = balance + 1 WHERE name = @P1", vec![Value::Text(name.to_owned())])
    };
    let (a, b) = (begin(&store).await, begin(&store).await);
    store.sql().expect("the store has SQL").statement(a, touch("ada")).await.unwrap();
    assert_lock_wait_is_a_conflict(&store, &fake, b).await;
    assert!(matches!(commit(&store, b, "m").await, Err(Error::StateConflict)));
    let b = begin(&store).await;
    store.sql().expect("the store has SQL").statement(b, touch("bob")).await.unwrap();
    let (first, second) = tokio::join!(
        store.sql().expect("the store has SQL").statement(a, touch("bob")),
        store.sql().expect("the store has SQL").statement(b, touch("ada"))
    );
    let lost = [(a, &first), (b, &second)].into_iter().find(|(_, result)| **result == Err(StatementError::Conflict));
    let (lost, _) = lost.unwrap_or_else(|| panic!("{first:?} {second:?}"));
    assert!(matches!(commit(&store, lost, "m").await, Err(Error::StateConflict)));
    assert_eq!(commit(&store, if lost == a { b } else { a }, "m").await.unwrap(), Written::Done);
}

/// The server says nothing: the statement is given up at its own time, and with it the transaction.
#[tokio::test]
async fn a_statement_that_takes_too_long_is_over() {
    let (store, fake) = on_a_fake().await;
    let id = begin(&store).await;
    fake.plan("UPDATE account", 0, Trouble::Silence);
    let slow = Statement { time: ENDLESS, ..statement(TAKE, vec![Value::Integer(1)]) };
    let over =
        time_out(&fake, "UPDATE account", ENDLESS, store.sql().expect("the store has SQL").statement(id, slow)).await;
    assert!(matches!(&over, Err(StatementError::Over(text)) if text.contains("limits.sql_time")), "{over:?}");
    assert!(matches!(commit(&store, id, "m").await, Err(Error::Refused(_))));
    let id = begin(&store).await;
    run(&store, id, TAKE, vec![Value::Integer(1)]).await.unwrap();
    assert_eq!(commit(&store, id, "m").await.unwrap(), Written::Done);
    assert_eq!(balance(&fake).await, 99);
}

/// What is sent: values as values, a null as itself, and no comment.
#[tokio::test(flavor = "multi_thread")]
async fn values_are_bound_in_the_servers_types() {
    let (store, fake) = on_a_fake().await;
    let id = begin(&store).await;
    fake.sent();
    let insert = "INSERT INTO note (id, text, at) VALUES (@P1, @P3, @P2) -- COMMIT";
    let parameters = vec![Value::Integer(1), Value::Null, Value::Text("x".to_owned())];
    assert_eq!(run(&store, id, insert, parameters).await.unwrap().affected, 1);
    let sent = fake.sent().into_iter().find(|sent| sent.text.starts_with("INSERT INTO note")).expect("it was sent");
    assert!(sent.text.starts_with("INSERT INTO note (id, text, at) VALUES (@P1, @P2, NULL)"), "{}", sent.text);
    assert!(!sent.text.contains("COMMIT"), "{}", sent.text);
    assert_eq!(sent.types, Some(vec!["bigint".to_owned(), "nvarchar(4000)".to_owned()]));
    let many = run(&store, id, "SELECT @P2, @P1", vec![Value::Integer(1)]).await;
    assert!(matches!(many, Err(StatementError::Failed { .. })), "{many:?}");
    let odd = run(&store, id, "SELECT @P1", vec![Value::Float(f64::NAN)]).await;
    assert!(matches!(odd, Err(StatementError::Refused(_))), "{odd:?}");
    store.sql().expect("the store has SQL").roll_back(id);
}

/// A user that could reach the host's tables is refused when the store is opened.
#[tokio::test(flavor = "multi_thread")]
async fn a_user_with_rights_on_the_hosts_tables_is_refused() {
    let fake = Fake::start().await;
    let role = prepare(&fake).await;
    let open = |role: &str| SqlServerStore::open(Options { sql_role: Some(role.to_owned()), ..options(&fake.url()) });
    open(&role).await.expect("the user is as it must be");
    for role in ["nobody_of_that_name", "it's \"]", sprag_testkit::databases::USER] {
        let refused = open(role).await;
        assert!(matches!(refused, Err(OpenError::Role { .. })), "{role}: {refused:?}");
    }
    fake.database().client().await.batch_execute(&format!("GRANT SELECT ON sprag.state TO {role}")).await.unwrap();
    let refused = open(&role).await;
    assert!(
        matches!(&refused, Err(OpenError::Role { problem, .. }) if problem.contains("[sprag].[state]")),
        "{refused:?}"
    );
    let without = SqlServerStore::open(options(&fake.url())).await.expect("without SQL it opens");
    assert!(without.sql().is_none());
}

#[tokio::test]
async fn savepoints_and_drivers_are_refused_by_name() {
    let (store, _server) = fresh().await;
    let sql = store.sql().unwrap();
    let id = sql.begin(&sample::endpoint()).await.unwrap();
    let mode = sprag_core::sql::Mode::Text { parameter_types: Vec::new() };
    let as_text = Statement { mode, ..statement("SELECT 1", vec![]) };
    let savepoints = ["SAVEPOINT s", "RELEASE run", "ROLLBACK TO run"].map(|text| statement(text, vec![]));
    for refused in savepoints.into_iter().chain([as_text]) {
        let result = sql.statement(id, refused).await;
        assert!(matches!(&result, Err(StatementError::Refused(text)) if text.contains("on SQL Server")), "{result:?}");
    }
    sql.roll_back(id);
}
