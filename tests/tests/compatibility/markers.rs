//! The event that `markers.py` left failed after its job had committed. `tests/services` checks the libraries' side.

use serde_json::Value;
use sprag_tests::{
    host::Place,
    service::{FakeWorker, done},
};

use super::{
    fixtures::{Postgres, Release, read_json, replace_in},
    upgrading::apply,
};

/// With another key, `once` would not find the marker, and the job would commit again.
fn resubmit(place: &Place) {
    replace_in(place, "sprag.toml", "url = \"SERVICE\"\nsecret = \"env:BILLING_SECRET\"", "service = true");
    apply(place, &[]);
    let host = place.run();
    let worker = FakeWorker::build("billing").answer(|_| Some(done())).connect(&host);
    place.sprag(&["resubmit", "unconfirmed", "--no-wait"]).done();
    host.outcome("unconfirmed", "completed");

    let recorded: Value = read_json(place, "markers.json");
    let markers = recorded["sprag_markers"].as_array().expect("rows");
    let marker = markers.iter().find(|row| row["session"] == "unconfirmed").expect("the event's marker");
    assert_eq!(worker.run_of("unconfirmed").event["spragkey"], marker["marker"]);
}

#[test]
fn a_resubmission_has_its_markers_key_in_a_0_6_0_data_directory() {
    resubmit(&Release::V0_6.unpack_engine("markers", "embedded"));
}

#[test]
fn a_resubmission_has_its_markers_key_in_a_0_6_0_postgresql_engine() {
    let place = Release::V0_6.unpack_engine("markers", "postgres");
    let _postgres = Postgres::restore(&place);
    resubmit(&place);
}
