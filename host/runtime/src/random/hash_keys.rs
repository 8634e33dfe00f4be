//! Finds the Rust components whose hash maps get their keys without `wasi:random/insecure-seed`.
//!
//! Rust's standard library draws a key for its first hash map, and adds 1 to it for each further map. A map in a step
//! therefore changes the order of the function's later maps, but not in a replay, where the step does not run. So an
//! instance that may have such a key must not continue after a step.

use sprag_core::ids::Digest;
use wasm_encoder::{Encode as _, Instruction};
use wasmparser::{Parser, Payload, Result};

/// The first word of SipHash's initial state. The linker keeps it only if the module hashes something.
const SIPHASH_CONSTANT: i64 = 0x736f_6d65_7073_6575;

/// A source of hash keys whose use the host cannot recognise at run time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HiddenHashKeys {
    /// WASI 0.1's `random_get`, which older compilers also use for `wasm32-wasip2`.
    RandomBytes,
    /// A stack address and a heap address, on `wasm32-unknown-unknown`.
    Addresses,
}

impl HiddenHashKeys {
    /// Inspects the module that exports `handle`.
    pub(crate) fn find(component: &[u8]) -> Result<Option<Self>> {
        let mut module = Module::default();
        for payload in Parser::new(0).parse_all(component) {
            match payload? {
                Payload::ImportSection(section) => {
                    for import in section.into_imports() {
                        module.imports.push(import?.name);
                    }
                }
                Payload::ExportSection(section) => {
                    for export in section {
                        module.is_handler |= export?.name == "handle";
                    }
                }
                Payload::CodeSectionEntry(body) => module.functions.push(body.as_bytes()),
                // The JavaScript engine also contains Rust, but its bindings are in C.
                Payload::CustomSection(section) if section.name() == "producers" => {
                    module.is_rust |= contains(section.data(), b"wit-bindgen-rust");
                }
                Payload::End(_) if module.is_handler && module.is_rust => return Ok(module.hidden_hash_keys()),
                Payload::End(_) => module = Module::default(),
                _ => {}
            }
        }
        Ok(None)
    }

    /// A value that is equal for two components if a workflow gets the same keys in both.
    pub(crate) fn hash_order(self, component: Digest) -> String {
        match self {
            Self::RandomBytes => "rust-random-bytes".to_owned(),
            Self::Addresses => format!("rust-addresses-{component}"),
        }
    }
}

#[derive(Default)]
struct Module<'a> {
    is_handler: bool,
    is_rust: bool,
    imports: Vec<&'a str>,
    functions: Vec<&'a [u8]>,
}

impl Module<'_> {
    fn hidden_hash_keys(&self) -> Option<HiddenHashKeys> {
        let mut constant = Vec::new();
        Instruction::I64Const(SIPHASH_CONSTANT).encode(&mut constant);
        if self.imports.contains(&"insecure-seed") || !self.functions.iter().any(|code| contains(code, &constant)) {
            return None;
        }
        if self.imports.contains(&"random_get") {
            return Some(HiddenHashKeys::RandomBytes);
        }
        // Only a standard library for WASI reads the environment. Without a source of keys, its hashers are unkeyed.
        let is_wasi = self.imports.contains(&"environ_get") || self.imports.contains(&"get-environment");
        (!is_wasi).then_some(HiddenHashKeys::Addresses)
    }
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

#[cfg(test)]
mod tests {
    use wasm_encoder::{
        CodeSection, Component, EntityType, ExportKind, ExportSection, Function, FunctionSection, ImportSection,
        Module, ModuleSection, ProducersField, ProducersSection,
    };

    use super::{HiddenHashKeys, Instruction, SIPHASH_CONSTANT};

    fn module(export: &str, bindings: &str, import: &str, constant: i64) -> Module {
        let mut tools = ProducersField::new();
        tools.value(&format!("wit-bindgen-{bindings}"), "1");
        let mut module = Module::new();
        module.section(ImportSection::new().import("host", import, EntityType::Function(0)));
        module.section(FunctionSection::new().function(0));
        module.section(ExportSection::new().export(export, ExportKind::Func, 1));
        module.section(CodeSection::new().function(Function::new([]).instruction(&Instruction::I64Const(constant))));
        module.section(ProducersSection::new().field("processed-by", &tools));
        module
    }

    #[test]
    fn only_rust_handlers_that_hash_without_the_seed_import_have_hidden_keys() {
        for (bindings, import, constant, expected) in [
            ("rust", "next", SIPHASH_CONSTANT, Some(HiddenHashKeys::Addresses)),
            ("rust", "random_get", SIPHASH_CONSTANT, Some(HiddenHashKeys::RandomBytes)),
            ("rust", "insecure-seed", SIPHASH_CONSTANT, None),
            ("rust", "get-environment", SIPHASH_CONSTANT, None),
            ("rust", "random_get", 1, None),
            ("c", "random_get", SIPHASH_CONSTANT, None),
        ] {
            let mut component = Component::new();
            component.section(&ModuleSection(&module("adapt", "rust", "insecure-seed", 0)));
            component.section(&ModuleSection(&module("handle", bindings, import, constant)));
            assert_eq!(HiddenHashKeys::find(&component.finish()).unwrap(), expected, "{bindings} with {import}");
        }
    }
}
