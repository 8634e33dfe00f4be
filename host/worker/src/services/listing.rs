//! Lists the workers of all hosts, for operators.

use futures_util::future::try_join_all;
use sprag_core::{
    ids::{EventType, HandlerName},
    time::Timestamp,
};
use sprag_store::{Error, Store};

use super::{frames::WELCOME_TIMEOUT, records::Records};

/// A worker that holds a lease, as of its last renewal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerInfo {
    pub id: String,
    pub name: Option<String>,
    /// The id of the host that has its latest connection.
    pub host: String,
    pub types: Vec<EventType>,
    /// 0 while it stops.
    pub concurrency: u32,
    pub running: u32,
    /// The running jobs that are past their time limit.
    pub stalled: u32,
    pub connected_at: Timestamp,
    pub renewed_at: Timestamp,
    /// It has renewed its lease within the last 5 s.
    pub is_connected: bool,
}

/// In the order of their ids.
pub async fn list_workers(store: &dyn Store, handler: &HandlerName) -> Result<Vec<WorkerInfo>, Error> {
    let records = Records { store, handler };
    let now = store.now().await?;
    let leases = records.leases().await?;
    let registrations = try_join_all(leases.iter().map(|lease| records.registration(lease.name()))).await?;
    let mut workers = Vec::new();
    for (row, registration) in leases.iter().zip(registrations) {
        let (Some(lease), Some(registration)) = (row.value, registration.value) else { continue };
        workers.push(WorkerInfo {
            id: row.name().to_owned(),
            name: registration.name,
            host: registration.host,
            types: Vec::from_iter(registration.types),
            concurrency: lease.concurrency,
            running: lease.running,
            stalled: lease.stalled,
            connected_at: registration.connected_at,
            renewed_at: lease.renewed_at,
            is_connected: now.since(lease.renewed_at) < WELCOME_TIMEOUT,
        });
    }
    Ok(workers)
}
