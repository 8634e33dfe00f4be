//! The data of every release opens after `sprag upgrade`. `tests/compatibility/generate` recorded it.

mod calls;
mod connector;
mod effects;
mod fixtures;
mod indexes;
mod interface;
mod interruption;
mod jobs;
mod markers;
mod moved_service;
mod moving;
mod operator;
mod projects;
mod schedules;
mod sessions;
mod upgrading;
mod versions;
mod workflows;

use std::fs;

use serde_json::json;
use sprag_tests::{
    host::{Host, Place, guest},
    upgrade::keep_defaults,
};

use fixtures::{Postgres, Release, rebuild_orders, replace_in};

/// A later build of `orders` imports SQL, and that grant requires an endpoint with this kind of inbox.
const SQL_FOR_0_1_0: &str = r#"grant = ["state", "sql:embedded"]
config = { outage = "no" }

[[endpoint]]
name = "unused"
store = "embedded"
handlers = ["orders"]
inbox = { mode = "transaction" }"#;

/// The release's data, with handlers that load.
fn unpack_rebuilt(release: Release, archive: &str) -> Place {
    let place = release.unpack(archive);
    rebuild_orders(&place);
    if release == Release::V0_1 {
        fs::copy(guest("test-noop"), place.handler("greetings")).expect("a writable directory");
        replace_in(&place, "sprag.toml", "grant = [\"state\"]\nconfig = { outage = \"no\" }", SQL_FOR_0_1_0);
    }
    place
}

/// The release's data directory, after two upgrades that were killed and one that was not.
fn upgrade_directory(release: Release) -> Place {
    let place = unpack_rebuilt(release, "embedded");
    keep_defaults(&place);
    interruption::kill_embedded_migration(&place);
    interruption::kill_embedded_completion(&place);
    upgrading::apply(&place, &[]);
    place
}

/// The same for its database.
fn upgrade_database(release: Release) -> (Place, Postgres) {
    let place = unpack_rebuilt(release, "postgres");
    let postgres = Postgres::restore(&place);
    keep_defaults(&place);
    interruption::kill_postgres_migration(&place, &postgres);
    interruption::kill_postgres_completion(&place, &postgres);
    upgrading::apply(&place, &[]);
    (place, postgres)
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
    if release == Release::V0_6 {
        versions::continue_and_withdraw_canary(place, &host);
    } else {
        versions::check_replaced_versions(place, &host);
    }
    assert_eq!(host.stop(), Some(0));
    let host = place.run();
    sessions::check_duplicates_and_state(release, place, &host);
    calls::check_effects(place, &host);
    schedules::check_progress(&host);
    host
}

fn resume_from_moved_backup(release: Release) {
    let place = unpack_rebuilt(release, "backup");
    place.sprag(&["restore", "backup.db", "--tokens", "keep"]).done();
    keep_defaults(&place);
    upgrading::apply(&place, &[]);
    let _postgres = moving::move_to_postgres(&place);
    resume_orders_and_calls(release, &place, "embedded");
}

#[test]
fn work_resumes_from_a_released_data_directory() {
    resume_0_1_0(&upgrade_directory(Release::V0_1));
}

#[test]
fn work_resumes_from_released_postgresql_tables() {
    let (place, _postgres) = upgrade_database(Release::V0_1);
    resume_0_1_0(&place);
}

#[test]
fn work_resumes_from_a_0_2_0_data_directory() {
    resume_0_2_0(&upgrade_directory(Release::V0_2), "embedded");
}

/// The host upgrades the restored file at its start.
#[test]
fn work_resumes_from_a_0_2_0_backup() {
    let place = unpack_rebuilt(Release::V0_2, "backup");
    place.sprag(&["restore", "backup.db", "--tokens", "keep"]).done();
    assert_eq!(place.run().stop(), Some(0));
    resume_0_2_0(&place, "embedded");
}

#[test]
fn work_resumes_from_a_0_2_0_postgresql_engine() {
    let (place, postgres) = upgrade_database(Release::V0_2);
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
    resume_orders_and_calls(Release::V0_3, &upgrade_directory(Release::V0_3), "embedded");
}

#[test]
fn work_resumes_from_a_0_3_0_postgresql_engine() {
    let (place, _postgres) = upgrade_database(Release::V0_3);
    resume_orders_and_calls(Release::V0_3, &place, "main").outcome("sql-1", "completed");
}

#[test]
fn work_resumes_from_a_0_4_0_data_directory() {
    resume_orders_and_calls(Release::V0_4, &upgrade_directory(Release::V0_4), "embedded");
}

#[test]
fn work_resumes_from_a_0_4_0_postgresql_engine() {
    let (place, _postgres) = upgrade_database(Release::V0_4);
    resume_orders_and_calls(Release::V0_4, &place, "main").outcome("sql-1", "completed");
}

#[test]
fn work_resumes_from_a_0_5_0_data_directory() {
    resume_orders_and_calls(Release::V0_5, &upgrade_directory(Release::V0_5), "embedded");
}

#[test]
fn work_resumes_from_a_0_5_0_postgresql_engine() {
    let (place, _postgres) = upgrade_database(Release::V0_5);
    resume_orders_and_calls(Release::V0_5, &place, "main").outcome("sql-1", "completed");
}

#[test]
fn work_resumes_from_a_0_6_0_data_directory() {
    resume_orders_and_calls(Release::V0_6, &upgrade_directory(Release::V0_6), "embedded");
}

#[test]
fn work_resumes_from_a_0_6_0_postgresql_engine() {
    let (place, _postgres) = upgrade_database(Release::V0_6);
    resume_orders_and_calls(Release::V0_6, &place, "main").outcome("sql-1", "completed");
}

mod variants {
    use super::*;

    #[test]
    fn work_resumes_after_moving_a_0_1_0_data_directory() {
        let place = upgrade_directory(Release::V0_1);
        let _postgres = moving::move_to_postgres(&place);
        resume_0_1_0(&place);
    }

    #[test]
    fn work_resumes_after_moving_a_0_2_0_data_directory() {
        let place = upgrade_directory(Release::V0_2);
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

    #[test]
    fn work_resumes_after_restoring_and_moving_a_0_5_0_backup() {
        resume_from_moved_backup(Release::V0_5);
    }

    #[test]
    fn work_resumes_after_restoring_and_moving_a_0_6_0_backup() {
        resume_from_moved_backup(Release::V0_6);
    }
}
