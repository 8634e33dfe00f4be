//! Finds workflows that several endpoints serve. Each endpoint keeps its own, so a signal can miss its workflow.

use sprag_runtime::Registry;

use crate::claims::endpoints_of;

/// One warning for each such workflow.
pub fn split_workflows(registry: &Registry) -> Vec<String> {
    let mut warnings = Vec::new();
    for handler in registry.handlers() {
        let name = handler.name();
        let endpoints = Vec::from_iter(endpoints_of(registry, name).iter().map(|it| format!("{:?}", it.as_str())));
        let Some((last, others)) = endpoints.split_last().filter(|(_, others)| !others.is_empty()) else { continue };
        for workflow in &handler.info().workflows {
            let signals = Vec::from_iter(workflow.receives.iter().map(|signal| signal.as_str())).join(", ");
            let effect = if signals.is_empty() {
                "one session can run it at each of them".to_owned()
            } else {
                format!("a signal ({signals}) never reaches a workflow that started at another endpoint")
            };
            let warning = format!(
                "the workflow {} of {name} is served by the endpoints {} and {last}, so {effect}. Use one endpoint: \
                 give a Kafka source `topics = [...]`, or forward the other messages to that endpoint's queue and \
                 list the handler only there",
                workflow.event_type,
                others.join(", ")
            );
            warnings.push(warning);
        }
    }
    warnings
}
