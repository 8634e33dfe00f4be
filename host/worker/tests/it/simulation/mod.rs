//! Real workers under seeded faults, on virtual time. `docs/internals/testing.md` is the manual.
//!
//! A seed becomes a [`plan`]. [`driver`] carries it out on a [`cluster`] of hosts, with the [`handler`], the
//! [`operator`] and the injected [`faults`]. They all write to one [`record`], which [`checks`] compares with the end
//! state.

mod checks;
mod cluster;
mod driver;
mod faults;
mod faulty_engine;
mod handler;
mod logs;
mod operator;
mod plan;
mod record;

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use self::{
    plan::{Plan, Topology},
    record::Record,
};
use crate::waiting::soak_size;

/// Tests per topology. They divide the seeds between them.
const SHARDS: u64 = 2;

/// Runs one seed and returns how often each kind of fault, result and action occurred.
fn run_seed(topology: Topology, seed: u64) -> BTreeMap<&'static str, u32> {
    let record = Arc::new(Record::default());
    let _capture = logs::capture(&record);
    let result = catch_unwind(AssertUnwindSafe(|| {
        sprag_clock::simulate(seed, async { driver::run(Arc::new(Plan::draw(topology)), Arc::clone(&record)).await })
    }));
    let mut violations = result.unwrap_or_default();
    violations.extend(logs::take_panics());
    assert!(
        violations.is_empty(),
        "{trace}\nseed {seed} failed:\n- {violations}\nrerun it with: SPRAG_SEED={seed} ./x test simulation::{test}",
        trace = record.trace(),
        violations = violations.join("\n- "),
        test = topology.name(),
    );
    if sprag_testkit::seed().is_some() {
        println!("{}", record.trace());
    }
    record.occurrences()
}

fn run_shard(topology: Topology, shard: u64) {
    if let Some(seed) = sprag_testkit::seed() {
        run_seed(topology, seed);
        return;
    }
    let mut totals = BTreeMap::<_, u32>::new();
    for seed in (0..soak_size(100, 10_000)).filter(|seed| seed % SHARDS == shard) {
        for (kind, count) in run_seed(topology, seed) {
            *totals.entry(kind).or_default() += count;
        }
    }
    println!("{totals:#?}");
    let expected = topology.fault_names().into_iter().chain(handler::OCCURRENCES).chain(checks::OCCURRENCES);
    let missing: Vec<_> = expected.filter(|kind| !totals.contains_key(kind)).collect();
    assert!(missing.is_empty(), "no seed produced {missing:?}");
}

#[test]
fn embedded_even_seeds() {
    run_shard(Topology::Embedded, 0);
}

#[test]
fn embedded_odd_seeds() {
    run_shard(Topology::Embedded, 1);
}

#[test]
fn service_bus_even_seeds() {
    run_shard(Topology::ServiceBus, 0);
}

#[test]
fn service_bus_odd_seeds() {
    run_shard(Topology::ServiceBus, 1);
}
