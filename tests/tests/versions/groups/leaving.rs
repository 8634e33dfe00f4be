//! Leaving a host group, and returning to it.

use std::fs;

use serde_json::{Map, Value};
use sprag_testkit::databases::migrated_database;
use sprag_tests::host::{Host, PATIENCE, Place, until};

use super::{
    ALONE, MEMBER, Services, accepts, config, create_token, deploy, edit_config, project, release, wait_for_version,
};

const ON_POSTGRES: &str = "host.engine = 'own'";

fn revoke(host: &Host, name: &str) {
    host.api().delete(&format!("/api/tokens/{name}")).expect("the host responds").ok();
}

fn remove_store(place: &Place) {
    edit_config(place, "store.main", "# store.main");
}

/// Adds the PostgreSQL store `own`.
fn configure_with_postgres(services: &Services, place: &Place, url: &str, engine: &str, settings: &str) {
    fs::write(place.path().join("own.txt"), url).expect("the directory is writable");
    let store = "store.own = { kind = 'postgres', url = 'file:own.txt' }";
    services.configure(place, &format!("{engine}\n{store}\n{}", config("orders", settings)));
}

fn assert_is_refused(place: &Place) {
    let mut host = place.spawn(&["run"]);
    until("the host starts or exits", PATIENCE, || (host.ended().is_some() || host.found()).then_some(()));
    assert!(host.log().contains("stop them first"), "{}", host.log());
}

/// A stopped member that has missed a rollback, and the revocation of the first of these two tokens.
fn outdated_member(services: &Services) -> (Place, [String; 2]) {
    let [place, other] = [project(""), project("")];
    let host = services.run(&place, "orders", MEMBER);
    let tokens = ["revoked", "kept"].map(|name| create_token(&host, name));
    deploy(&place, "round-up", "");
    host.stop();
    let host = services.run(&other, "orders", MEMBER);
    revoke(&host, "revoked");
    release(&other, "rollback orders");
    host.stop();
    (place, tokens)
}

/// In old data, a token can be revoked only in a member's file, which then also lacks its mark.
#[test]
fn a_revocation_in_a_members_file_reaches_the_group() {
    let services = Services::start();
    let [place, other] = [project(""), project("")];
    let other_host = services.run(&other, "orders", MEMBER);
    let [revoked, kept] = ["revoked", "kept"].map(|name| create_token(&other_host, name));
    services.run(&place, "orders", MEMBER).kill();
    let later = create_token(&other_host, "later");
    let path = place.path().join(".sprag/tokens.json");
    let mut tokens: Vec<Map<String, Value>> = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    tokens.retain(|token| token["name"] != "revoked");
    tokens[0].remove("group_copy");
    fs::write(path, serde_json::to_vec(&tokens).unwrap()).unwrap();
    for host in [place.run(), other_host] {
        assert!(!accepts(&host, &revoked) && accepts(&host, &kept) && accepts(&host, &later));
    }
}

#[test]
fn fresh_data_directories_keep_tokens_deployments_and_schedules() {
    const SCHEDULE: &str = "[[schedule]]\nname = 'tick'\ncron = '* * * * * *'\nentity = 'bus:invoices'\n\
                            type = 'Tick'\nsession = 's'\nmissed = 'all'";
    let services = Services::start();
    let ticks = || services.broker.items("/api/peek?entity=invoices&limit=1000");
    let single = format!("{MEMBER}\n{ALONE}");
    let mut token = None;
    for settings in [MEMBER, &single, ALONE] {
        let before = ticks().len();
        let place = project("");
        let host = services.run(&place, "orders", &format!("{settings}\n{SCHEDULE}"));
        if settings == MEMBER {
            deploy(&place, "round-up", "");
        }
        assert!(accepts(&host, token.get_or_insert_with(|| create_token(&host, "ci"))), "{settings}");
        wait_for_version(&host, 2);
        until("the schedule fires", PATIENCE, || (ticks().len() > before).then_some(()));
        host.stop();

        // Another schedule for the same entity keeps the relay running, without adding rows.
        let idle = SCHEDULE.replace("'tick'", "'idle'").replace("* * * * * *", "0 0 29 2 *");
        let host = services.run(&place, "orders", &format!("{settings}\n{idle}"));
        until("the outbox is empty", PATIENCE, || host.items("/api/outbox").is_empty().then_some(()));
        host.stop();
    }
    let ids = Vec::from_iter(ticks().iter().map(|tick| tick["message_id"].as_str().unwrap().to_owned()));
    let seconds = |id: &str| id[id.len() - 3..id.len() - 1].parse::<u8>().unwrap();
    assert!(ids.windows(2).all(|pair| (seconds(&pair[0]) + 1) % 60 == seconds(&pair[1])), "{ids:?}");
}

mod stress {
    use super::*;

    #[test]
    fn a_host_that_was_stopped_catches_up_as_it_leaves() {
        for (endpoint, settings) in [("orders", ALONE), ("returns", MEMBER)] {
            let services = Services::start();
            let (place, [revoked, kept]) = outdated_member(&services);
            let host = services.run(&place, endpoint, settings);
            assert!(!accepts(&host, &revoked) && accepts(&host, &kept), "{endpoint}");
            wait_for_version(&host, 1);
            deploy(&place, "round-up", "");
            revoke(&host, "kept");
            let later = create_token(&host, "later");
            host.stop();
            let host = services.run(&place, "orders", MEMBER);
            assert!(!accepts(&host, &kept) && accepts(&host, &later), "{endpoint}");
            wait_for_version(&host, 2);
        }
    }

    #[test]
    fn a_host_that_leaves_without_the_store_discards_the_tokens() {
        let services = Services::start();
        let (place, [revoked, kept]) = outdated_member(&services);
        services.configure(&place, &config("orders", ALONE));
        remove_store(&place);
        let host = place.run();
        assert!(!accepts(&host, &revoked) && !accepts(&host, &kept));
        assert!(host.log().contains("start once with its [store.NAME]"), "{}", host.log());
        host.stop();

        services.run(&place, "orders", ALONE).stop();
        remove_store(&place);
        let host = place.run();
        assert!(!accepts(&host, &revoked) && accepts(&host, &kept));
    }

    #[test]
    fn a_token_that_the_successor_revokes_is_valid_nowhere_else() {
        let services = Services::start();
        let (member, [_, token]) = outdated_member(&services);
        let [successor, fresh] = [project(""), project("")];
        let host = services.run(&successor, "orders", ALONE);
        revoke(&host, "kept");
        host.stop();
        for (place, settings) in [(&fresh, ALONE), (&member, ALONE), (&fresh, MEMBER)] {
            let host = services.run(place, "orders", settings);
            assert!(!accepts(&host, &token), "{settings}");
            assert!(host.log().contains("data directory or engine"), "{}", host.log());
            host.stop();
        }
    }

    #[test]
    fn one_endpoint_can_leave_a_group_that_continues() {
        let services = Services::start();
        let [group, split] = [project(""), project("")];
        let returns = "handlers = ['orders']\n[[endpoint]]\nname = 'returns'\nhandlers = ['orders']\n\
                       source = { transport = 'bus', queue = 'returns' }";
        let host = services.run(&group, "orders", &format!("{MEMBER}\n{returns}\n{MEMBER}"));
        let token = create_token(&host, "ci");
        host.stop();
        let host = services.run(&split, "returns", ALONE);
        assert!(!accepts(&host, &token));
        assert!(host.log().contains("also has the endpoints orders"), "{}", host.log());
        assert!(accepts(&services.run(&group, "orders", MEMBER), &token));
    }

    #[test]
    fn revocations_and_rollbacks_survive_a_move_to_the_postgres_engine_and_back() {
        let services = Services::start();
        let database = services.runtime.block_on(migrated_database());
        let [old, new] = [project(""), project("")];
        configure_with_postgres(&services, &old, database.url(), "", MEMBER);
        configure_with_postgres(&services, &new, database.url(), ON_POSTGRES, MEMBER);
        let host = old.run();
        let [first, second, kept] = ["first", "second", "kept"].map(|name| create_token(&host, name));
        deploy(&old, "round-up", "");
        assert_is_refused(&new);
        host.kill();

        let host = new.run();
        wait_for_version(&host, 2);
        release(&new, "rollback orders");
        revoke(&host, "first");
        assert_is_refused(&old);
        host.stop();
        let host = old.run();
        assert!(!accepts(&host, &first));
        wait_for_version(&host, 1);
        deploy(&old, "round-up", "");
        revoke(&host, "second");
        host.stop();
        let host = new.run();
        wait_for_version(&host, 2);
        assert!(!accepts(&host, &first) && !accepts(&host, &second) && accepts(&host, &kept));
    }

    #[test]
    fn an_outdated_copy_brings_no_revoked_token_into_the_postgres_engine() {
        for (moves, keeps_store) in [(true, true), (true, false), (false, false)] {
            let services = Services::start();
            let database = services.runtime.block_on(migrated_database());
            let (place, [revoked, kept]) = outdated_member(&services);
            configure_with_postgres(&services, &place, database.url(), ON_POSTGRES, "");
            if !keeps_store {
                remove_store(&place);
            }
            if moves {
                place.sprag(&["move"]).done();
            }
            fs::remove_file(place.database()).unwrap();
            let host = place.run();
            assert_eq!([accepts(&host, &revoked), accepts(&host, &kept)], [false, keeps_store], "{}", host.log());
        }
    }

    #[test]
    fn a_group_with_an_old_token_file_revives_nothing_in_the_postgres_engine() {
        let services = Services::start();
        let database = services.runtime.block_on(migrated_database());
        let [old, new] = [project(""), project("")];
        let host = services.run(&old, "orders", ALONE);
        let token = create_token(&host, "ci");
        host.stop();
        configure_with_postgres(&services, &new, database.url(), ON_POSTGRES, MEMBER);
        new.sprag(&["move", "--from", old.path().join(".sprag").to_str().unwrap()]).done();
        let host = new.run();
        revoke(&host, "ci");
        host.stop();
        sprag_embedded::Engine::undo_move(&old.path().join(".sprag")).unwrap();
        services.run(&old, "orders", MEMBER).stop();
        assert!(!accepts(&new.run(), &token));
    }
}
