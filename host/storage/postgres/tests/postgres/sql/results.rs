//! Text results and errors, compared with those of a direct connection.

use sprag_core::sql::{ColumnType, Mode, Statement, StatementError, Value};
use sprag_testkit::store::sample::statement;
use tokio_postgres::SimpleQueryMessage;

use super::fixture::{Fixture, text, text_statement};

#[tokio::test]
async fn every_type_has_the_servers_text() {
    let schema = "CREATE EXTENSION hstore; CREATE EXTENSION seg; CREATE TYPE mood AS ENUM ('so so'); \
                  CREATE DOMAIN span AS interval; CREATE TYPE pair AS (a mood, b int[])";
    let fixture = Fixture::new(schema).await;
    // `seg` and `aclitem` have no binary form.
    let without_own_value = "SELECT 'a=>é'::hstore, '1 .. 2'::seg, acldefault('r', 10), 'so so'::mood, '1 day'::span, \
        ROW('so so', '{1}')::pair, ROW(1, NULL, 'a,b'), int4range(1, 5), '{{::1},{NULL}}'::inet[], '10:00'::time, \
        to_tsvector('cats'), B'101', 1.5::money, 'pg_class'::regclass, NULL::point";
    let with_own_value = "SELECT true, 0.1::real, 1e100::float8, 1.5::numeric(9, 2), '\\x00'::bytea, 'a'::char(3), \
        'infinity'::date, '2026-01-31 10:00+02'::timestamptz, '[0:1][1:1]={{1},{2}}'::int[], '{so so}'::mood[], \
        '{\"a\":1}'::jsonb, pg_sleep(0)";
    for sql in [without_own_value, with_own_value, "SHOW DateStyle"] {
        let SimpleQueryMessage::Row(row) = &fixture.client.simple_query(sql).await.unwrap()[1] else { panic!("{sql}") };
        let expected = [Vec::from_iter((0..row.len()).map(|index| row.get(index).map_or(Value::Null, text)))];
        let described = fixture.client.prepare(sql).await.unwrap();
        let types =
            described.columns().iter().map(|it| ColumnType { oid: it.type_().oid(), modifier: it.type_modifier() });
        let result = fixture.execute(text_statement(sql, &[])).await.unwrap();
        assert_eq!(result.rows, expected);
        assert_eq!(result.column_types, Vec::from_iter(types));
        for mode in [Mode::Typed, Mode::Untyped].into_iter().filter(|_| sql != with_own_value) {
            assert_eq!(fixture.execute(Statement { mode, ..statement(sql, vec![]) }).await.unwrap().rows, expected);
        }
    }
    let moods = vec![Value::Array(vec![text("so so")])];
    let echo = Statement { mode: Mode::Typed, ..statement("SELECT $1::mood[]", moods.clone()) };
    assert_eq!(fixture.execute(echo).await.unwrap().rows, [moods]);
}

#[tokio::test]
async fn failures_have_the_servers_fields_and_change_nothing() {
    let mut fixture = Fixture::new("CREATE TABLE item (id int PRIMARY KEY); INSERT INTO item VALUES (1)").await;
    fixture.assert_refused("SELECT '\0'", &[]).await;
    let duplicate = "INSERT INTO item VALUES (2), (1)";
    let expected = fixture.client.batch_execute(duplicate).await.unwrap_err();
    let expected = expected.as_db_error().unwrap();
    let result = fixture.execute(text_statement(duplicate, &[])).await;
    let Err(StatementError::Failed { fields, .. }) = result else { panic!("{result:?}") };
    for (name, value) in [("detail", expected.detail()), ("table", expected.table()), ("routine", expected.routine())] {
        assert!(fields.contains(&(name.to_owned(), value.unwrap().to_owned())), "{name}: {fields:?}");
    }
    fixture.client.batch_execute("BEGIN; SELECT FROM item FOR UPDATE").await.unwrap();
    for (sql, parameters, expected) in [
        ("SELECT $1::int", &[][..], "08P01"),
        ("SELECT 1", &["1"], "08P01"),
        ("SELECT $1::text", &["\0"], "22021"),
        ("SET LOCAL app.a = 1; COMMIT", &[], "42601"),
        ("SELECT FROM item FOR UPDATE NOWAIT", &[], "55P03"),
    ] {
        let result = fixture.execute(text_statement(sql, parameters)).await;
        assert!(matches!(&result, Err(StatementError::Failed { code, .. }) if code == expected), "{sql}: {result:?}");
    }
    let result =
        fixture.execute(text_statement("INSERT INTO item SELECT generate_series(2, 2000) RETURNING *", &[])).await;
    assert!(matches!(result, Err(StatementError::TooMuch(_))), "{result:?}");
    fixture.commit().await;
    assert_eq!(fixture.observe("SELECT count(*) FROM item").await, "1");
}

#[tokio::test]
async fn a_statement_follows_a_migration_and_takes_effect_once() {
    let mut fixture = Fixture::new("SET timezone = 'UTC'; CREATE TABLE visit (at timestamp)").await;
    let insert = statement("INSERT INTO visit (at) VALUES ($1) RETURNING *", vec![text("1970-01-01 01:00+01")]);
    for (migration, expected) in [
        ("", vec![Value::Timestamp(3_600_000_000)]),
        ("ALTER TABLE visit ALTER at TYPE timestamptz", vec![Value::Timestamp(0)]),
        ("ALTER TABLE visit ADD peer inet DEFAULT '::1'", vec![Value::Timestamp(0), text("::1")]),
        ("ALTER TABLE visit DROP peer", vec![Value::Timestamp(0)]),
    ] {
        fixture.client.batch_execute(migration).await.unwrap();
        assert_eq!(fixture.execute(insert.clone()).await.unwrap().rows, [expected], "{migration}");
        fixture.commit().await;
    }
    assert_eq!(fixture.observe("SELECT count(*) FROM visit").await, "4");
}

#[tokio::test]
async fn a_terminated_backend_is_an_outage() {
    let fixture = Fixture::new("SELECT pg_advisory_lock(1)").await;
    let terminate = async {
        let backend = crate::support::until_blocking(&fixture.client).await;
        fixture.observe(&format!("pg_terminate_backend({backend})")).await
    };
    let (result, _) = tokio::join!(fixture.execute(text_statement("SELECT pg_advisory_xact_lock(1)", &[])), terminate);
    assert!(matches!(&result, Err(StatementError::Unavailable(text)) if text.contains("57P01")), "{result:?}");
}
