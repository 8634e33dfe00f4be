//! Prints the workers of service handlers.

use std::collections::BTreeMap;

use sprag_api::view::{Endpoint, Worker};
use sprag_assembly::failure::Failure;

use crate::output::{self, Column, cell, id_cell, time};

/// Prints nothing if there is no worker.
pub(super) fn print_table(endpoints: &[Endpoint]) -> Result<(), Failure> {
    let services = endpoints.iter().filter_map(|endpoint| endpoint.service.as_ref()?.workers.as_ref());
    // Several endpoints can have one service.
    let unique = BTreeMap::from_iter(services.flatten().map(|it| ((&it.handler, &it.name, &it.id), it.clone())));
    if unique.is_empty() {
        return Ok(());
    }
    let columns: &[Column<Worker>] = &[
        ("SERVICE", |worker| id_cell(&worker.handler)),
        ("WORKER", |worker| id_cell(label(worker))),
        ("STATE", |worker| cell(worker.state.name())),
        ("HOST", |worker| id_cell(&worker.host)),
        ("CONCURRENCY", |worker| cell(worker.concurrency)),
        ("JOBS", |worker| cell(worker.jobs)),
        ("STALLS", |worker| cell(worker.stalls)),
        ("SEEN", |worker| time(worker.seen_at)),
        ("TYPES", |worker| cell(types(worker))),
    ];
    output::line("")?;
    output::table(&Vec::from_iter(unique.into_values()), columns)
}

/// One sentence with everything but the handler.
pub(super) fn describe(worker: &Worker) -> String {
    let Worker { host, concurrency, jobs, stalls, .. } = worker;
    format!(
        "{} is {}; host: {host}, concurrency: {concurrency}, jobs: {jobs}, stalls: {stalls}, types: {}",
        sprag_assembly::terminal::id(label(worker)),
        worker.state.name(),
        types(worker)
    )
}

fn label(worker: &Worker) -> &str {
    worker.name.as_deref().unwrap_or(&worker.id)
}

fn types(worker: &Worker) -> String {
    Vec::from_iter(worker.types.iter().map(ToString::to_string)).join(" ")
}
