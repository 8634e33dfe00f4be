//! The stored jobs that `jobs.py` left in the data of 0.5.0 and later.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use sprag_tests::host::{PATIENCE, Place, until};

use super::{
    fixtures::{Postgres, Release, read_json},
    operator::assert_includes,
    upgrading::apply,
};

/// The release accepted a batch of 200 events, and was killed before it accepted the last event.
const EVENTS: usize = 201;

fn resume(place: &Place) {
    apply(place, &[]);
    let host = place.run();
    let finished: BTreeMap<String, Value> = read_json(place, "recorded.json");
    for id in ["skipped", "erased"] {
        assert_includes(&host.get(&format!("/api/jobs/{id}?result=true")), &finished[id], id);
    }

    let job = until("the interrupted job has ended", PATIENCE, || {
        let job = host.get("/api/jobs/interrupted?result=true");
        job["ended_at"].is_string().then_some(job)
    });
    // A job that repeated its first batch would have those events refused, because their actions are still open.
    let result = json!({ "count": EVENTS, "accepted": EVENTS, "refused": [] });
    let expected = json!({ "state": "completed", "done": EVENTS, "actions": { "open": EVENTS }, "result": result });
    assert_includes(&job, &expected, "interrupted");
    assert_eq!(host.items("/api/jobs").len(), 3);
    assert_eq!(host.items("/api/audit?verb=resubmit-group").len(), 1);

    place.sprag(&["endpoints", "resume", "orders"]).done();
    until("all actions are applied", PATIENCE, || {
        (host.get("/api/jobs/interrupted")["actions"]["applied"] == EVENTS).then_some(())
    });
    until("all events are completed", PATIENCE, || {
        (host.all_items("/api/events?outcome=completed").len() == EVENTS).then_some(())
    });
}

#[test]
fn jobs_resume_from_a_0_5_0_data_directory() {
    resume(&Release::V0_5.unpack_with_orders("jobs", "embedded"));
}

#[test]
fn jobs_resume_from_a_0_5_0_postgresql_engine() {
    let place = Release::V0_5.unpack_with_orders("jobs", "postgres");
    let _postgres = Postgres::restore(&place);
    resume(&place);
}

mod variants {
    use super::*;

    #[test]
    fn jobs_resume_from_a_0_6_0_data_directory() {
        resume(&Release::V0_6.unpack_with_orders("jobs", "embedded"));
    }

    #[test]
    fn jobs_resume_from_a_0_6_0_postgresql_engine() {
        let place = Release::V0_6.unpack_with_orders("jobs", "postgres");
        let _postgres = Postgres::restore(&place);
        resume(&place);
    }
}
