//! A `[handler.NAME]` section with `service = true`, and the endpoints of such a service.

use std::time::Duration;

use sprag_core::ids::HandlerName;
use sprag_runtime::{HandlerConfig, Limits};

use super::endpoint::known_handlers;
use crate::{
    config::Config,
    document::{BAD_VALUE, MISSING, Node},
    units::SERVICE_LIMITS,
};

/// That of a workflow's step.
const DEFAULT_TIME: Duration = Duration::from_secs(300);
const KEYS: [&str; 2] = ["service", "limits"];

pub(super) fn resolve(node: &Node<'_>, name: &str, limits: Limits) -> HandlerConfig {
    let limit_keys = node.get("limits");
    for (table, prefix, allowed) in [(node, "", &KEYS[..]), (&limit_keys, "limits.", &SERVICE_LIMITS)] {
        let others = Vec::from_iter(table.names().into_iter().filter(|key| !allowed.contains(key)));
        table.forbid(&others, |key| {
            format!(
                "`{prefix}{key}` needs a component, but [handler.{name}] is a service, which runs in your application"
            )
        });
    }
    let time = if limit_keys.has("time") { limits.time } else { DEFAULT_TIME };
    HandlerConfig { limits: Limits { time, recording: 0, ..limits }, service: true, ..HandlerConfig::default() }
}

/// A service has its endpoints to itself, because an endpoint takes no messages while its service has no workers.
///
/// An endpoint without `handlers` gets a list with the service, so that no later file or deployment can join it. For
/// the upgrade, endpoints stay as they are written, because its report shows how to split them.
pub(crate) fn assign_endpoints(root: &Node<'_>, config: &mut Config) {
    let nodes = root.get("endpoint").items();
    let services = Vec::from_iter(config.services().cloned());
    if root.document.is_for_upgrade || services.is_empty() {
        return;
    }
    // Among several endpoints, one without a list has already been reported.
    let unlisted = if nodes.len() == 1 { known_handlers(root, config) } else { Vec::new() };
    for (node, endpoint) in nodes.iter().zip(&mut config.endpoints) {
        if endpoint.handlers.is_empty() {
            endpoint.handlers = unlisted.iter().map(|name| HandlerName::from(name.as_str())).collect();
        }
        let Some(service) = endpoint.handlers.iter().find(|name| services.contains(name)) else { continue };
        let others = Vec::from_iter(endpoint.handlers.iter().filter(|it| *it != service).map(HandlerName::as_str));
        if !others.is_empty() {
            let text = format!(
                "the service {service} needs an endpoint to itself, but {} also runs {}; set handlers = {others:?} \
                 here, and add an [[endpoint]] with handlers = [{service:?}]. If this endpoint has already run both, \
                 run `sprag upgrade` for the steps",
                node.label,
                others.join(", ")
            );
            node.get("handlers").report(BAD_VALUE, text);
        }
    }
    for service in &services {
        check_endpoints(&root.get("handler").entry(service.as_str()), service, config);
    }
}

fn check_endpoints(node: &Node<'_>, service: &HandlerName, config: &Config) {
    let mut endpoints = config.endpoints_of(service);
    let Some(first) = endpoints.next() else {
        // Without any endpoint, `sprag dev` stores its messages under the directory's name.
        let name =
            if config.endpoints.is_empty() { crate::folder_name(node.document.base) } else { service.to_string() };
        let fix = format!("add an [[endpoint]] with name = {name:?} and handlers = [{service:?}]");
        return node.report(MISSING, format!("no endpoint runs {service}; {fix}"));
    };
    if let Some(other) = endpoints.find(|other| other.store != first.store) {
        let text = format!(
            "the endpoints {:?} and {:?} have different stores, but the leases of {service} need a single one; give \
             them the same `store`, or give each a service of its own",
            first.name, other.name
        );
        node.report(BAD_VALUE, text);
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use super::*;
    use crate::{PostedService, parse::parse};

    const SERVICE: &str = "endpoint = [{ name = 'jobs' }]\n[handler.billing]\nservice = true\n";
    const TWO_STORES: &str =
        "{ name = 'a', handlers = ['billing'] }, { name = 'b', handlers = ['billing'], store = 'memory' }";

    fn errors(text: &str, base: &Path) -> String {
        Vec::from_iter(parse(text, base).unwrap_err().into_iter().map(|finding| finding.text)).join("\n")
    }

    #[test]
    fn an_endpoint_without_a_list_takes_only_the_service() {
        let directory = tempfile::tempdir().unwrap();
        let config = parse(SERVICE, directory.path()).unwrap();
        assert_eq!(config.endpoints[0].handlers, [HandlerName::from("billing")]);
        assert_eq!(config.handler(&"billing".into()).limits.time, Duration::from_secs(300));

        fs::create_dir(directory.path().join("handlers")).unwrap();
        fs::write(directory.path().join("handlers/orders.wasm"), "").unwrap();
        assert!(errors(SERVICE, directory.path()).contains("also runs orders"));
    }

    #[test]
    fn a_wrong_section_is_refused_with_its_remedy() {
        for (text, part) in [
            (format!("{SERVICE}grant = ['state']"), "`grant` needs a component"),
            (format!("{SERVICE}limits.memory = '1GiB'"), "`limits.memory` needs a component"),
            (format!("{SERVICE}types = ['Paid']"), "replace `types` in [handler.billing]"),
            (format!("{SERVICE}[handler.mail]\nservice = true"), "billing needs an endpoint to itself"),
            ("handler.billing.service = true".to_owned(), "runs billing; add an [[endpoint]] with name = \"config\""),
            (SERVICE.replace("{ name = 'jobs' }", TWO_STORES), "have different stores"),
            (format!("{SERVICE}[handler.orders]"), "set handlers = [\"orders\"] here"),
            (SERVICE.replace("'jobs'", "'jobs', handlers = ['orders', 'billing']"), "with handlers = [\"billing\"]"),
        ] {
            let errors = errors(&text, Path::new("."));
            assert!(errors.contains(part), "{text}: {errors}");
        }
    }

    #[test]
    fn only_the_upgrade_reads_a_service_of_0_6_0() {
        let text = "endpoint = [{ name = 'jobs' }]\nhandler.orders = {}\n[handler.billing]\n\
                    url = 'http://127.0.0.1:5000/hunter2'\nsecret = 'env:UNSET_SECRET'\ntypes = ['Paid']";
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join(crate::FILE);
        fs::write(&file, text).unwrap();
        let errors = errors(text, directory.path());
        assert!(errors.contains("replace `url`, `secret`, `types` in [handler.billing] with `service = true`"));
        assert!(errors.contains("`sprag upgrade`") && !errors.contains("hunter2"), "{errors}");

        let config = Config::load_for_upgrade(&file).unwrap();
        let keys = ["url", "secret", "types"].map(str::to_owned).into();
        let billing = HandlerName::from("billing");
        assert_eq!(config.posted_services[&billing], PostedService { keys, types: vec!["Paid".into()] });
        assert_eq!(Vec::from_iter(config.services()), [&billing]);
        assert!(config.endpoints[0].handlers.is_empty());
    }
}
