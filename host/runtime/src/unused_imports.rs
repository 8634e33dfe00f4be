//! The mark of a component that imports interfaces which it never calls.
//!
//! All JavaScript handlers share one interpreter, and so do all Python handlers, so that its native code is compiled
//! once. That interpreter imports every interface that needs a grant. The mark names those that are not in the
//! handler's own world. They need no grant, and the host links them as traps, so a false mark gains nothing.

use wasm_encoder::{ComponentSection as _, CustomSection};
use wasmtime::component::{Component, Linker, ResourceType, types::ComponentItem};

pub(crate) const SECTION: &str = "sprag:unused-imports";

/// Marks a finished component. `interfaces` have no versions, as in `sprag:handler/sql`.
pub fn mark_unused_imports(component: &mut Vec<u8>, interfaces: &[&str]) {
    let data = interfaces.join("\n").into_bytes();
    CustomSection { name: SECTION.into(), data: data.into() }.append_to_component(component);
}

/// What a component and those inside it say about their imports.
#[derive(Default)]
pub(crate) struct Marks {
    marked: Vec<String>,
    nested_imports: Vec<String>,
}

impl Marks {
    pub(crate) fn add_section(&mut self, data: &[u8]) {
        self.marked.extend(String::from_utf8_lossy(data).lines().map(str::to_owned));
    }

    pub(crate) fn add_nested_import(&mut self, import: &str) {
        self.nested_imports.push(without_version(import).to_owned());
    }

    /// In a composed handler, every part that imports the interface must have marked it.
    pub(crate) fn is_unused(&self, import: &str) -> bool {
        let count = |names: &[String]| names.iter().filter(|name| *name == without_version(import)).count();
        is_optional(import) && count(&self.marked) >= count(&self.nested_imports).max(1)
    }
}

fn without_version(import: &str) -> &str {
    import.split_once('@').map_or(import, |(name, _)| name)
}

/// The host links the other interfaces for every component.
fn is_optional(import: &str) -> bool {
    OPTIONAL_IMPORTS.contains(&without_version(import))
}

/// The interfaces that need a grant or a setting.
pub const OPTIONAL_IMPORTS: [&str; 6] = [
    "sprag:handler/state",
    "sprag:handler/sql",
    "sprag:handler/config",
    "sprag:handler/http",
    "wasi:http/types",
    "wasi:http/outgoing-handler",
];

/// Defines the `unused` imports of a component as traps.
pub(crate) fn link_as_traps<T: 'static>(
    linker: &mut Linker<T>,
    component: &Component,
    unused: &[String],
) -> wasmtime::Result<()> {
    let engine = component.engine();
    // An interface can name the resources of earlier ones, which must not be defined a second time.
    let mut resources = Vec::new();
    for (import, item) in component.component_type().imports(engine) {
        let ComponentItem::ComponentInstance(interface) = item.ty else { continue };
        let mut stub = unused.iter().any(|name| name == import).then(|| linker.instance(import)).transpose()?;
        for (name, member) in interface.exports(engine) {
            match (member.ty, &mut stub) {
                (ComponentItem::Resource(resource), stub) if !resources.contains(&resource) => {
                    resources.push(resource);
                    if let Some(stub) = stub {
                        stub.resource(name, ResourceType::host::<()>(), |_, _| Ok(()))?;
                    }
                }
                (ComponentItem::ComponentFunc(_), Some(stub)) => {
                    let text = format!("the handler calls `{import}`, which is not in its world");
                    stub.func_new(name, move |_, _, _, _| wasmtime::bail!("{text}"))?;
                }
                _ => {}
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SQL: &str = "sprag:handler/sql@0.1.7";

    #[test]
    fn an_import_is_unused_only_if_every_part_that_has_it_says_so() {
        let mut marks = Marks::default();
        assert!(!marks.is_unused(SQL));
        marks.add_section(b"sprag:handler/sql\nsprag:handler/log");
        assert!(marks.is_unused(SQL));
        assert!(!marks.is_unused("sprag:handler/state@0.1.7"));
        assert!(!marks.is_unused("sprag:handler/log@0.1.7"));
        marks.add_nested_import(SQL);
        assert!(marks.is_unused(SQL));
        marks.add_nested_import(SQL);
        assert!(!marks.is_unused(SQL));
    }
}
