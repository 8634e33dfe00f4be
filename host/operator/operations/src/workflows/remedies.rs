//! The commands that resolve a failed workflow.

use sprag_api::view::Remedy;
use sprag_core::{ids::EndpointName, shell::quote, workflow::Workflow};

pub(super) fn list(endpoint: &EndpointName, workflow: &Workflow, has_repaired_call: bool) -> Vec<Remedy> {
    let mut remedies = Vec::new();
    if workflow.failure.is_none() {
        return remedies;
    }
    let endpoint = quote(endpoint.as_str());
    let mut add = |text: &str, arguments: String| {
        remedies.push(Remedy { text: text.to_owned(), command: format!("sprag {arguments} --endpoint {endpoint}") });
    };
    if let Some(signal) = &workflow.suspect_signal {
        let signal = quote(signal.as_str());
        add("Correct the signal", format!("resubmit {signal} --body BODY"));
        add("Drop the signal", format!("skip {signal} --reason TEXT"));
    }
    let selection =
        format!("--session {} --type {}", quote(workflow.session.as_str()), quote(workflow.event_type.as_str()));
    let retry = if has_repaired_call { "Continue after the repair" } else { "Retry after a fix" };
    add(retry, format!("workflows retry {selection} --yes"));
    if workflow.can_be_interrupted() && workflow.upgrade_hold().is_none() {
        add("Cancel with compensation", format!("workflows cancel {selection} --reason TEXT --yes"));
    } else {
        add("End without compensation", format!("workflows cancel {selection} --force --reason TEXT --yes"));
    }
    remedies
}
