//! The keys of a service that the host posted its messages to, which releases up to 0.6.0 had.
//!
//! They are taken out of the TOML tree, so the schema does not know them, and their secrets are never read.

use std::collections::BTreeMap;

use sprag_core::ids::{EventType, HandlerName};
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use crate::document::{Document, RESERVED_KEY};

/// Each of these keys marks a section as a service's.
pub(crate) const KEYS: [&str; 3] = ["url", "secret", "types"];
pub(crate) const REMEDY: &str = "a service's workers now connect to Sprag; run `sprag upgrade` for the steps";

/// A section that `sprag upgrade` has to report. The configuration treats it as if it had `service = true`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PostedService {
    /// The keys that the user has to remove.
    pub keys: Vec<String>,
    /// Its `types`, or `*`.
    pub types: Vec<EventType>,
}

/// Reports each section with such keys, unless the file is read for the upgrade.
pub(crate) fn extract(document: &Document<'_>, root: &mut DeTable<'_>) -> BTreeMap<HandlerName, PostedService> {
    let mut services = BTreeMap::new();
    let Some(DeValue::Table(sections)) = root.get_mut("handler").map(Spanned::get_mut) else { return services };
    for (name, section) in sections.iter_mut() {
        let name: &str = name.get_ref();
        let DeValue::Table(section) = section.get_mut() else { continue };
        let Some(span) = KEYS.iter().find_map(|key| section.get(*key)).map(Spanned::span) else { continue };
        let types = match section.get("types").and_then(|types| types.get_ref().as_array()) {
            Some(types) => types.iter().filter_map(|it| it.get_ref().as_str()).map(EventType::from).collect(),
            None => vec!["*".into()],
        };
        let removed = KEYS.into_iter().chain(["ca_files"]).filter(|key| section.remove(*key).is_some());
        let keys = Vec::from_iter(removed.map(str::to_owned));
        section
            .insert(Spanned::new(span.clone(), "service".into()), Spanned::new(span.clone(), DeValue::Boolean(true)));
        if !document.is_for_upgrade {
            let keys = keys.join("`, `");
            let text = format!("replace `{keys}` in [handler.{name}] with `service = true`, because {REMEDY}");
            document.report_verbatim(span.start, RESERVED_KEY, text);
        }
        services.insert(name.into(), PostedService { keys, types });
    }
    services
}
