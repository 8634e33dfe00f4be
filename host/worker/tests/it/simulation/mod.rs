//! Real hosts under seeded faults, on virtual time. `docs/internals/testing.md` is the manual.
//!
//! Each family of scenarios draws a plan from the seed and has its own checks. The [`driver`] runs a scenario on a
//! [`cluster`] of hosts with injected [`faults`], and the [`runner`] gives each seed its own process.

mod canaries;
mod cluster;
mod conflicts;
mod connector;
mod determinism;
mod driver;
mod erasure;
mod faults;
pub(crate) mod faulty_engine;
mod logs;
mod model;
mod ordering;
mod random;
mod repairs;
mod requests;
mod retention;
mod runner;
mod schedules;
mod services;
pub(crate) mod storage;
mod trace;
mod workflows;

use self::{
    canaries::Canaries, cluster::Topology, conflicts::Conflicts, erasure::Erasure, model::Model, ordering::Ordering,
    repairs::Repairs, requests::Requests, retention::Retention, runner::Suite, schedules::Schedules,
    services::ServiceJobs, workflows::Workflows,
};

/// Each row is a test: its family, its topology, and its number of seeds in CI and in the soak.
macro_rules! suites {
    ($($name:ident: $family:ty, $topology:ident, $short:literal, $soak:literal;)*) => {
        const SUITES: &[Suite] = &[$(Suite::new::<$family>(stringify!($name), Topology::$topology, $short, $soak)),*];
        $(#[test]
        fn $name() {
            Suite::new::<$family>(stringify!($name), Topology::$topology, $short, $soak).test();
        })*
    };
}

suites! {
    ordering_embedded: Ordering, Embedded, 8, 600;
    ordering_service_bus: Ordering, ServiceBus, 8, 500;
    requests_embedded: Requests, Embedded, 8, 600;
    requests_shared: Requests, Shared, 10, 800;
    requests_service_bus: Requests, ServiceBus, 4, 300;
    erasure_embedded: Erasure, Embedded, 4, 300;
    erasure_shared: Erasure, Shared, 5, 400;
    canaries_embedded: Canaries, Embedded, 3, 100;
    canaries_shared: Canaries, Shared, 3, 150;
    schedules_shared: Schedules, Shared, 4, 250;
    retention_embedded: Retention, Embedded, 3, 50;
    retention_shared: Retention, Shared, 3, 50;
    retention_service_bus: Retention, ServiceBus, 4, 100;
    workflows_embedded: Workflows, Embedded, 6, 300;
    workflows_shared: Workflows, Shared, 6, 400;
    conflicts_embedded: Conflicts, Embedded, 3, 150;
    conflicts_shared: Conflicts, Shared, 3, 150;
    model_embedded: Model, Embedded, 15, 10_000;
    model_shared: Model, Shared, 15, 10_000;
    repairs_embedded: Repairs, Embedded, 3, 150;
    repairs_shared: Repairs, Shared, 3, 150;
    ordering_connector: Ordering, Connector, 4, 300;
    workflows_connector: Workflows, Connector, 3, 300;
    services_embedded: ServiceJobs, Embedded, 4, 300;
    services_shared: ServiceJobs, Shared, 6, 400;
    services_service_bus: ServiceJobs, ServiceBus, 3, 300;
    services_connector: ServiceJobs, Connector, 2, 100;
}

mod stress {
    use super::*;

    /// The short form checks a sample of the suites.
    #[test]
    fn a_seed_repeats_exactly() {
        for suite in SUITES.iter().step_by(crate::waiting::soak_size(4, 1)) {
            suite.assert_repeatable();
        }
    }
}
