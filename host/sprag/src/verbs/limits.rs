//! The table of keys that limits hold back, below `sprag endpoints`.

use sprag_api::view::{Endpoint, LimitKind};
use sprag_assembly::failure::Failure;

use crate::output::{self, cell, empty_cell, id_cell, time};

pub(super) fn print_held(endpoints: &[Endpoint]) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for Endpoint { endpoint, limits, .. } in endpoints {
        let Some(limits) = limits else { continue };
        for held in &limits.held {
            let key = match (&held.key, held.limit) {
                (Some(key), _) => id_cell(key),
                (None, LimitKind::Rate) => cell("(all)"),
                (None, _) => cell("(no key)"),
            };
            let limit = match held.limit {
                LimitKind::Rate => format!("rate {}", limits.rate.as_deref().unwrap_or("-")),
                LimitKind::KeyRate => format!("per-key rate {}", limits.key_rate.as_deref().unwrap_or("-")),
                LimitKind::KeyConcurrency => format!("per-key concurrency {}", limits.key_concurrency.unwrap_or(0)),
            };
            rows.push(vec![id_cell(endpoint), key, cell(limit), cell(held.waiting), time(held.since)]);
        }
        let others = limits.waiting.saturating_sub(limits.held.iter().map(|held| held.waiting).sum());
        if others > 0 {
            rows.push(vec![id_cell(endpoint), cell("(other keys)"), empty_cell(), cell(others), empty_cell()]);
        }
    }
    if rows.is_empty() {
        return Ok(());
    }
    let table = output::format_table(&["ENDPOINT", "HELD BACK", "LIMIT", "WAITING", "SINCE"], rows);
    output::line(&format!("\n{}", table.trim_end()))
}
