//! Components at the size limit. Only the soak runs these tests.

use std::fs;

use serde_json::json;
use sprag_core::ids::Digest;
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    host::{Host, Place, guest},
    orders::{version, version_claiming},
    random::Random,
};

use super::{CONFIG, HISTORY, array, completed_by, process, project, release, wait_for_version};

const LIMIT: usize = 256 << 20;

/// Appends the size of the rest of the file, as a LEB128 number of five bytes.
fn push_remaining_size(bytes: &mut Vec<u8>) {
    let size = LIMIT - bytes.len() - 5;
    bytes.extend([0, 7, 14, 21].map(|shift| (size >> shift) as u8 | 0x80));
    bytes.push((size >> 28) as u8);
}

/// An added core module holds the data.
fn largest_component() -> Vec<u8> {
    const MODULE_SECTION: u8 = 1;
    const MEMORY_OF_4096_PAGES: [u8; 6] = [5, 4, 1, 0, 0x80, 0x20];
    const DATA_SECTION: u8 = 11;
    const ONE_SEGMENT_AT_ZERO: [u8; 5] = [1, 0, 0x41, 0, 0x0b];
    let mut bytes = fs::read(guest("conformance-rust")).unwrap();
    bytes.push(MODULE_SECTION);
    push_remaining_size(&mut bytes);
    bytes.extend(b"\0asm\x01\0\0\0");
    bytes.extend(MEMORY_OF_4096_PAGES);
    bytes.push(DATA_SECTION);
    push_remaining_size(&mut bytes);
    bytes.extend(ONE_SEGMENT_AT_ZERO);
    push_remaining_size(&mut bytes);
    fill(bytes)
}

/// A custom section holds the data.
fn largest_orders_handler() -> Vec<u8> {
    const CUSTOM_SECTION: u8 = 0;
    let mut bytes = version("round-up");
    bytes.push(CUSTOM_SECTION);
    push_remaining_size(&mut bytes);
    bytes.extend(b"\x07padding");
    fill(bytes)
}

/// Appends data that cannot be compressed.
fn fill(mut bytes: Vec<u8>) -> Vec<u8> {
    let mut random = Random::new(1);
    while bytes.len() < LIMIT {
        bytes.extend_from_slice(&random.word().to_le_bytes());
    }
    bytes.truncate(LIMIT);
    bytes
}

fn config() -> String {
    CONFIG.replace(r#"["state"]"#, r#"["state", "config", "http:unused.invalid"]"#)
}

/// Returns the component's digest.
fn deploy_bytes(place: &Place, component: &[u8]) -> String {
    fs::write(place.path().join("orders.wasm"), component).unwrap();
    release(place, "deploy orders.wasm");
    Digest::of(component).to_string()
}

fn process_conformance(host: &Host, id: &str) -> String {
    host.send("orders", &[json!({ "id": id, "session": id, "type": "Conformance", "body": { "steps": [] } })]);
    completed_by(host, id)
}

fn deploy_reload_and_purge(place: &Place) {
    let host = place.run();
    let current = deploy_bytes(place, &largest_component());
    assert_eq!(process_conformance(&host, "current"), current);
    let old = deploy_bytes(place, &largest_orders_handler());
    assert_eq!(process(&host, "old"), old);

    // The next process has to read both from the engine.
    assert_eq!(host.stop(), Some(0));
    let host = place.run();
    wait_for_version(&host, 3);
    assert_eq!(process(&host, "restarted"), old);
    release(place, "rollback orders");
    assert_eq!(process_conformance(&host, "restored"), current);

    for round in 0..10 {
        fs::write(place.path().join("orders.wasm"), version_claiming("round-up", &format!("Order T{round}"))).unwrap();
        release(place, "deploy orders.wasm --no-wait");
    }
    assert!(array(&host.get(HISTORY)["versions"]).iter().all(|version| version["number"].as_u64().unwrap() > 3));
    assert!(!host.log().contains("cannot delete the components"), "{}", host.log());
}

mod stress {
    use super::*;

    #[test]
    fn the_largest_component_deploys_on_the_embedded_engine() {
        deploy_reload_and_purge(&project(&config()));
    }

    #[test]
    fn the_largest_component_deploys_on_postgresql() {
        let runtime = flow::runtime();
        let database = runtime.block_on(migrated_database());
        let place =
            project(&format!("{}engine = 'db'\n[store.db]\nkind = 'postgres'\nurl = 'file:database.txt'", config()));
        flow::set_url(&place, database.url());
        deploy_reload_and_purge(&place);
        let check = "DO $$ BEGIN
        ASSERT NOT EXISTS (SELECT FROM sprag_component), 'parts are left';
        ASSERT (SELECT sum(length(value)) FROM sprag_state) < 2 << 20, 'chunks are left';
    END $$";
        flow::execute(&runtime, &runtime.block_on(database.client()), check);
    }
}
