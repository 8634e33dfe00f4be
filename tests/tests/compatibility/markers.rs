//! The event that `markers.py` left failed after its job had committed. `tests/services` checks the libraries' side.

use std::fs;

use serde_json::Value;
use sprag_tests::{host::Place, receiver::SECRET, service::FakeService};

use super::{
    fixtures::{Postgres, Release, read_json, replace_in},
    upgrading::apply,
};

/// With another key, `once` would not find the marker, and the job would commit again.
fn resubmit(place: &Place) {
    let service = FakeService::start();
    replace_in(place, "sprag.toml", "SERVICE", &service.origin());
    replace_in(place, "sprag.toml", "env:BILLING_SECRET", "file:secret.txt");
    fs::write(place.path().join("secret.txt"), SECRET).expect("a writable directory");
    apply(place, &[]);
    let host = place.run();
    place.sprag(&["resubmit", "unconfirmed", "--no-wait"]).done();
    host.outcome("unconfirmed", "completed");

    let recorded: Value = read_json(place, "markers.json");
    let markers = recorded["sprag_markers"].as_array().expect("rows");
    let marker = markers.iter().find(|row| row["session"] == "unconfirmed").expect("the event's marker");
    assert_eq!(service.requests_for("unconfirmed", 1)[0].event["spragkey"], marker["marker"]);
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
