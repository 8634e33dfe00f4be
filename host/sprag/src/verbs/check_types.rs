//! Lists the types that block sessions because no handler claims them.

use sprag_assembly::{failure::Failure, pass_rule, resources, upgrade};
use sprag_config::Config;
use sprag_core::{ids::EventType, machine::PassRule};
use sprag_runtime::{Registry, Resolution};

/// One warning for each queue that has received such types.
pub(super) fn warnings(config: &Config, registry: &Registry) -> Result<Vec<String>, Failure> {
    let executor = resources::executor()?;
    let mut warnings = Vec::new();
    for endpoint in &config.endpoints {
        if !config.has_sessions(endpoint) || pass_rule(config, endpoint) != PassRule::Nothing {
            continue;
        }
        let queue = endpoint.source.as_str();
        let mut types = match executor.block_on(upgrade::unclaimed_types(config, endpoint)) {
            Ok(types) => types,
            Err(failure) => {
                warnings.push(format!("cannot list the unsupported types of queue {queue:?}: {}", failure.text));
                continue;
            }
        };
        types.retain(|name, _| {
            !matches!(registry.resolve_first(&endpoint.name, std::slice::from_ref(name)), Resolution::Handler(_))
        });
        if !types.is_empty() {
            let listed = Vec::from_iter(types.iter().map(|(name, count)| describe(name, *count))).join(", ");
            warnings.push(format!(
                "queue {queue:?} has received unsupported types: {listed}; such a message blocks its session, so \
                 handle them, or add a `*` handler that discards them"
            ));
        }
    }
    Ok(warnings)
}

fn describe(name: &EventType, count: u64) -> String {
    let events = if count == 1 { "event" } else { "events" };
    format!("{:?} ({count} {events})", name.as_str())
}
