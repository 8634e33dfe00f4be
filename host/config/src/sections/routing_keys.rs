//! `routing_keys` of an endpoint.

use schemars::JsonSchema;
use serde::Deserialize;
use sprag_core::ids::EventType;
use sprag_worker::nimbus::routing_keys::RoutingKey;

use crate::document::{BAD_VALUE, DUPLICATE, MISSING, Node};

#[derive(Deserialize, JsonSchema)]
pub(crate) struct RoutingKeySection {
    /// Event types that have this key.
    #[schemars(length(min = 1), example = ["CustomerCreated"])]
    types: Vec<String>,
    /// JSON path to the key in the payload. Published events get it as their `RoutingKey` property. Default: only that
    /// property is checked, and handlers set it themselves.
    #[schemars(example = &"$.ErpInstance")]
    from: Option<String>,
    /// Keys that this endpoint handles. Events with other keys are dead-lettered. Default: all.
    #[schemars(length(min = 1), example = ["01", "02"])]
    accept: Option<Vec<String>>,
}

pub(crate) fn resolve(sections: Vec<RoutingKeySection>, list: &Node<'_>) -> Vec<RoutingKey> {
    let mut keys = Vec::new();
    for (section, node) in sections.into_iter().zip(list.items()) {
        keys.push(section.resolve(&node, &keys));
    }
    keys
}

impl RoutingKeySection {
    fn resolve(mut self, node: &Node<'_>, earlier: &[RoutingKey]) -> RoutingKey {
        if !node.has("from") && !node.has("accept") {
            node.report(MISSING, "an entry of `routing_keys` needs `from`, `accept` or both");
        }
        let types: Vec<EventType> = self.types.into_iter().map(Into::into).collect();
        for name in &types {
            if name.as_str().contains('*') {
                node.reject("types", "`types` has no wildcard; list each type");
            } else if earlier.iter().any(|key| key.types.contains(name)) {
                node.get("types").report(DUPLICATE, format!("{name} is in two entries of `routing_keys`; remove one"));
            }
        }
        if let Some(path) = self.from.take_if(|path| !path.starts_with("$.") && !path.starts_with("$[")) {
            node.reject("from", format!("`from` must be a JSON path into the payload, such as \"$.{path}\""));
        }
        if let Some(keys) = &mut self.accept {
            keys.sort();
            for key in keys.iter().filter(|key| !is_valid(key)) {
                let rule = "NimBus allows 1 to 64 letters, digits, `_`, `.` and `-`";
                node.reject("accept", format!("{key:?} is not a routing key; {rule}"));
            }
        }
        let from = self.from.and_then(|path| node.get("from").check(BAD_VALUE, path.parse()));
        RoutingKey { types, from, accept: self.accept }
    }
}

fn is_valid(key: &str) -> bool {
    (1..=64).contains(&key.len()) && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
}
