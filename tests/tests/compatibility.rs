//! Data, components and names of earlier releases still work. `tests/compatibility/generate` recorded them.

mod calls;
mod connector;
mod effects;
mod fixtures;
mod indexes;
mod interface;
mod interruption;
mod jobs;
mod moving;
mod operator;
mod projects;
mod rolling;
mod schedules;
mod sessions;
mod versions;
mod workflows;

use serde_json::json;
use sprag_tests::host::{Host, Place};

use fixtures::{Postgres, Release};

/// The release's data directory, after a host was killed while it migrated it.
fn interrupted_directory(release: Release) -> Place {
    let place = release.unpack("embedded");
    interruption::kill_embedded_migration(&place);
    place
}

/// The release's database, after a host was killed while it migrated it.
fn interrupted_database(place: &Place) -> Postgres {
    let postgres = Postgres::restore(place);
    interruption::kill_postgres_migration(place, &postgres);
    postgres
}

fn resume_0_1_0(place: &Place) {
    let host = place.run();
    indexes::check(&host);
    sessions::drain(Release::V0_1, place, &host);
    indexes::check(&host);
    host.send("greetings", &[json!({ "id": "greeting", "type": "Greeting", "body": { "name": "world" } })]);
    host.outcome("greeting", "completed");
    assert_eq!(host.stop(), Some(0));
    sessions::check_duplicates_and_state(Release::V0_1, place, &place.run());
}

/// Continues the work that releases from 0.2.0 on have in common. `store` names the database of the handler's table.
fn resume_orders(release: Release, place: &Place, store: &str) -> Host {
    effects::apply_another_migration(place);
    let host = place.run();
    operator::check_recorded_responses(place, &host);
    indexes::check(&host);
    operator::import_recorded_export(place, &host);
    effects::check_overdue_timers(place, &host);
    effects::check_expiry_and_rows(&host, store);
    effects::replay_recorded_failure(place);
    sessions::drain(release, place, &host);
    indexes::check(&host);
    host
}

/// Returns the host after a restart.
fn resume_0_2_0(place: &Place, store: &str) -> Host {
    assert_eq!(resume_orders(Release::V0_2, place, store).stop(), Some(0));
    let host = place.run();
    sessions::check_duplicates_and_state(Release::V0_2, place, &host);
    host
}

/// Continues the work that releases from 0.3.0 on have in common. Returns the host after a restart.
fn resume_orders_and_calls(release: Release, place: &Place, store: &str) -> Host {
    let host = resume_orders(release, place, store);
    operator::check_tokens(place, &host);
    calls::check_recorded_answers(place, &host);
    indexes::check_call_answer(&host);
    calls::finish(place, &host);
    versions::continue_and_withdraw_canary(place, &host);
    assert_eq!(host.stop(), Some(0));
    let host = place.run();
    sessions::check_duplicates_and_state(release, place, &host);
    calls::check_effects(place, &host);
    schedules::check_progress(&host);
    host
}

fn resume_from_moved_backup(release: Release) {
    let place = release.unpack("backup");
    place.sprag(&["restore", "backup.db"]).done();
    let _postgres = moving::move_to_postgres(&place);
    resume_orders_and_calls(release, &place, "embedded");
}

#[test]
fn work_resumes_from_a_released_data_directory() {
    resume_0_1_0(&interrupted_directory(Release::V0_1));
}

#[test]
fn work_resumes_from_released_postgresql_tables() {
    let place = Release::V0_1.unpack("postgres");
    let _postgres = interrupted_database(&place);
    resume_0_1_0(&place);
}

#[test]
fn work_resumes_from_a_0_2_0_data_directory() {
    resume_0_2_0(&interrupted_directory(Release::V0_2), "embedded");
}

#[test]
fn work_resumes_from_a_0_2_0_backup() {
    let place = Release::V0_2.unpack("backup");
    place.sprag(&["restore", "backup.db"]).done();
    resume_0_2_0(&place, "embedded");
}

#[test]
fn work_resumes_from_a_0_2_0_postgresql_engine() {
    let place = Release::V0_2.unpack("postgres");
    let postgres = interrupted_database(&place);
    let host = resume_0_2_0(&place, "main");

    // The release's `sprag_send` staged the first message. The second call names all of its arguments.
    host.outcome("sql-1", "completed");
    postgres.execute(
        r#"SELECT sprag_send(
            destination => 'orders', body => '{"label": "2"}'::jsonb, type => 'Order', session => 'sql', id => 'sql-2',
            properties => '{"tenant": "a"}', scheduled_for => now(), ttl => '1 day', content_type => 'application/json',
            subject => 'Order', correlation_id => 'c', reply_to => 'alerts', reply_to_session => 'r'
        )"#,
    );
    sessions::wait_for_labels(&host, "sql", &["1", "2"]);
}

#[test]
fn work_resumes_from_a_0_3_0_data_directory() {
    resume_orders_and_calls(Release::V0_3, &interrupted_directory(Release::V0_3), "embedded");
}

#[test]
fn work_resumes_from_a_0_3_0_postgresql_engine() {
    let place = Release::V0_3.unpack("postgres");
    let _postgres = interrupted_database(&place);
    resume_orders_and_calls(Release::V0_3, &place, "main").outcome("sql-1", "completed");
}

#[test]
fn work_resumes_from_a_0_4_0_data_directory() {
    resume_orders_and_calls(Release::V0_4, &interrupted_directory(Release::V0_4), "embedded");
}

#[test]
fn work_resumes_from_a_0_4_0_postgresql_engine() {
    let place = Release::V0_4.unpack("postgres");
    let _postgres = interrupted_database(&place);
    resume_orders_and_calls(Release::V0_4, &place, "main").outcome("sql-1", "completed");
}

/// The schema has not changed since 0.5.0, so there is no migration to interrupt.
#[test]
fn work_resumes_from_a_0_5_0_data_directory() {
    resume_orders_and_calls(Release::V0_5, &Release::V0_5.unpack("embedded"), "embedded");
}

#[test]
fn work_resumes_after_restoring_and_moving_a_0_5_0_backup() {
    resume_from_moved_backup(Release::V0_5);
}

#[test]
fn work_resumes_from_a_0_5_0_postgresql_engine() {
    let place = Release::V0_5.unpack("postgres");
    let _postgres = Postgres::restore(&place);
    resume_orders_and_calls(Release::V0_5, &place, "main").outcome("sql-1", "completed");
}

mod variants {
    use super::*;

    #[test]
    fn work_resumes_after_moving_a_0_1_0_data_directory() {
        let place = Release::V0_1.unpack("embedded");
        let _postgres = moving::move_to_postgres(&place);
        resume_0_1_0(&place);
    }

    #[test]
    fn work_resumes_after_moving_a_0_2_0_data_directory() {
        let place = Release::V0_2.unpack("embedded");
        let _postgres = moving::move_to_postgres(&place);
        // The handler keeps the store's old name.
        resume_0_2_0(&place, "embedded");
    }

    #[test]
    fn work_resumes_after_restoring_and_moving_a_0_3_0_backup() {
        resume_from_moved_backup(Release::V0_3);
    }

    #[test]
    fn work_resumes_after_restoring_and_moving_a_0_4_0_backup() {
        resume_from_moved_backup(Release::V0_4);
    }
}
