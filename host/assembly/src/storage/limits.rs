//! The `storage` health check: warns before the embedded engine, one of its queues or its disk is full.

use bytesize::ByteSize;
use sprag_api::view::HealthCheck;
use sprag_embedded::{Engine, FULL_ADVICE, Usage};

pub(super) const WARN_AT_PERCENT: u64 = 80;
const MIN_FREE_DISK: u64 = 256 << 20;

const ENTITY_ADVICE: &str = "Process its messages, drop its dead letters, or raise its `max_size`";

pub(crate) fn check(engine: &Engine) -> HealthCheck {
    let capacity = engine.capacity();
    let entities = capacity.entities.iter().map(|(name, usage)| warning(name.as_str(), usage, ENTITY_ADVICE));
    let warnings: Vec<String> = capacity
        .engine
        .iter()
        .map(|usage| warning("the engine", usage, FULL_ADVICE))
        .chain(entities)
        .chain([disk_warning(engine)])
        .flatten()
        .collect();
    let reason = (!warnings.is_empty()).then(|| warnings.join(". Also, "));
    // The host stays ready: a load balancer that removed it would cut off the consumers and operators who free space.
    HealthCheck { name: "storage".to_owned(), ok: reason.is_none(), needed: false, reason }
}

fn warning(subject: &str, usage: &Usage, advice: &str) -> Option<String> {
    let percent = usage.used.saturating_mul(100) / usage.limit.max(1);
    let state = match (usage.is_full, percent) {
        (true, _) => "full and refuses sends",
        (false, WARN_AT_PERCENT..) => "nearly full",
        (false, _) => return None,
    };
    let [used, limit] = [usage.used, usage.limit].map(|bytes| ByteSize(bytes).display().iec());
    Some(format!("{subject} is {state}: {used} of {limit} in use ({percent}%). {advice}"))
}

pub(super) fn free_disk_space(engine: &Engine) -> std::io::Result<u64> {
    let disk = rustix::fs::statvfs(engine.directory())?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

fn disk_warning(engine: &Engine) -> Option<String> {
    let free = match free_disk_space(engine) {
        Ok(free) => free,
        Err(error) => return Some(format!("the data directory's free space cannot be read: {error}")),
    };
    (free < MIN_FREE_DISK).then(|| {
        let free = ByteSize(free).display().iec();
        format!("the data directory's disk has only {free} free. The engine stops writing when the disk is full")
    })
}
