//! Determines where a Rust component's hash maps get their keys, and gives workflows a fixed key where it can.

use sprag_core::ids::Digest;
use wasm_encoder::{ComponentSectionId, Encode as _, Instruction};
use wasmparser::{Parser, Payload};
use wasmtime::Result;

use super::{
    hash_counter::{SIPHASH_CONSTANTS, remove_counter},
    hash_tables::has_other_hasher,
};
use crate::snapshot::{
    binary::{contains, sections},
    map_modules,
};

/// Parts of the names of the functions that seed `foldhash` and `ahash` from addresses. They are never inlined.
const ADDRESS_SEEDERS: [&[u8]; 3] = [b"GlobalSeed9init_slow", b"GlobalSeed::init_slow", b"gen_hasher_seed"];
/// A panic message of `hashbrown`, which implements the maps of the standard library and of most crates.
const TABLE_TEXT: &[u8] = b"Hash table capacity overflow";
/// An error message of every Rust SDK with workflows. It remains when all custom sections are stripped.
const SDK_TEXT: &[u8] = b"the workflow is not polling this step";
/// The standard library's source paths have this prefix, and then the compiler's commit. Stripping keeps them.
const SOURCE_PREFIX: &[u8] = b"/rustc/";
const COMMIT_LENGTH: usize = 40;

/// The source of the hash keys in a Rust component with workflows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HashKeys {
    Unused,
    /// All maps of a workflow have one key, so their order changes only with the compiler, which this identifies.
    Fixed(Digest),
    /// As `Fixed` for the standard maps. Others have no key, so the host cannot tell when they are created.
    Mixed(Digest),
    /// `wasi:random/insecure-seed`, plus the number of earlier maps.
    Counted,
    /// Some hashers have no key and none has a fixed one, and the host cannot tell when a map is created.
    Unkeyed,
    /// Memory addresses or WASI 0.1's `random_get`, whose use the host cannot recognise at run time. A build without
    /// function names may use either.
    Hidden,
}

impl HashKeys {
    /// `None` for other components. Fixed keys come with the rewritten component, which must run in its place.
    pub(crate) fn prepare(component: &[u8]) -> Result<Option<(Self, Option<Vec<u8>>)>> {
        let Some(module) = Module::find_handler(component)? else { return Ok(None) };
        let keys = module.hash_keys();
        if keys != Self::Counted {
            return Ok(Some((keys, None)));
        }
        let is_mixed = has_other_hasher(module.bytes)?;
        let keys = if is_mixed { Self::Unkeyed } else { keys };
        // Release 0.4.0's SDK lacks this import. Its workflows must keep the order that they have started with.
        if !module.imports.contains(&"report") {
            return Ok(Some((keys, None)));
        }
        let rewritten = map_modules(component, |bytes| {
            Ok(if bytes == module.bytes { remove_counter(bytes)?.into() } else { bytes.into() })
        });
        Ok(Some(match rewritten {
            Ok(component) if is_mixed => (Self::Mixed(module.compiler()), Some(component)),
            Ok(component) => (Self::Fixed(module.compiler()), Some(component)),
            Err(reason) => {
                tracing::warn!("a Rust workflow that creates a hash map will not move to another build: {reason:#}");
                (keys, None)
            }
        }))
    }

    /// A value that is equal for two components if a workflow's maps have the same order in both.
    pub(crate) fn hash_order(self, component: Digest) -> Option<String> {
        match self {
            Self::Unused => None,
            Self::Fixed(compiler) | Self::Mixed(compiler) => Some(format!("rust-compiler-{compiler}")),
            Self::Counted | Self::Unkeyed | Self::Hidden => Some(format!("rust-build-{component}")),
        }
    }

    /// Whether an instance may have created a map.
    pub(crate) fn may_have_maps(self, has_drawn_seed: bool) -> bool {
        has_drawn_seed || matches!(self, Self::Mixed(_) | Self::Unkeyed | Self::Hidden)
    }
}

#[derive(Default)]
struct Module<'a> {
    bytes: &'a [u8],
    exports_handle: bool,
    imports: Vec<&'a str>,
    producers: &'a [u8],
    names: &'a [u8],
}

impl<'a> Module<'a> {
    fn find_handler(component: &'a [u8]) -> Result<Option<Self>> {
        for (id, bytes) in sections(component)? {
            if id != ComponentSectionId::CoreModule as u8 {
                continue;
            }
            let module = Self::parse(bytes)?;
            // The JavaScript engine also contains Rust, but its bindings are in C.
            let is_rust = contains(module.producers, b"wit-bindgen-rust")
                || (module.producers.is_empty() && contains(bytes, SDK_TEXT));
            if is_rust && module.exports_handle && module.imports.contains(&"declare") {
                return Ok(Some(module));
            }
        }
        Ok(None)
    }

    fn parse(bytes: &'a [u8]) -> Result<Self> {
        let mut module = Self { bytes, ..Self::default() };
        for payload in Parser::new(0).parse_all(bytes) {
            match payload? {
                Payload::ImportSection(section) => {
                    for import in section.into_imports() {
                        module.imports.push(import?.name);
                    }
                }
                Payload::ExportSection(section) => {
                    for export in section {
                        module.exports_handle |= export?.name == "handle";
                    }
                }
                Payload::CustomSection(section) if section.name() == "producers" => module.producers = section.data(),
                Payload::CustomSection(section) if section.name() == "name" => module.names = section.data(),
                _ => {}
            }
        }
        Ok(module)
    }

    fn hash_keys(&self) -> HashKeys {
        let has_tables = contains(self.bytes, TABLE_TEXT);
        let is_stripped = !contains(self.names, b"sprag_handler") && !contains(self.names, b"hashbrown");
        if (has_tables && is_stripped) || ADDRESS_SEEDERS.iter().any(|name| contains(self.names, name)) {
            return HashKeys::Hidden;
        }
        if self.imports.contains(&"insecure-seed") {
            return HashKeys::Counted;
        }
        // Only a standard library for WASI reads the environment. Without a source of keys, its hashers are unkeyed.
        let is_wasi = self.imports.contains(&"environ_get") || self.imports.contains(&"get-environment");
        let has_keys = !is_wasi || self.imports.contains(&"random_get");
        let mut constant = Vec::new();
        Instruction::I64Const(SIPHASH_CONSTANTS[0]).encode(&mut constant);
        let forms = [&constant[..], &SIPHASH_CONSTANTS[0].to_le_bytes()];
        if has_keys && forms.iter().any(|it| contains(self.bytes, it)) {
            return HashKeys::Hidden;
        }
        if has_tables { HashKeys::Unkeyed } else { HashKeys::Unused }
    }

    /// An unknown compiler equals no other.
    fn compiler(&self) -> Digest {
        let paths = self.bytes.windows(SOURCE_PREFIX.len() + COMMIT_LENGTH);
        let mut commits = paths.filter_map(|path| path.strip_prefix(SOURCE_PREFIX));
        let commit = commits.find(|commit| commit.iter().all(u8::is_ascii_hexdigit));
        // A distribution's compiler has other paths.
        let versions = contains(self.producers, b"rustc").then_some(self.producers);
        Digest::of(commit.or(versions).unwrap_or(self.bytes))
    }
}

#[cfg(test)]
mod tests {
    use wasm_encoder::{
        CodeSection, Component, CustomSection, EntityType, ExportKind, ExportSection, Function, FunctionSection,
        ImportSection, Module, ModuleSection, NameMap, NameSection, TypeSection, ValType,
    };
    use wasmtime::{Engine, Instance, Store};

    use super::{Digest, HashKeys, Instruction, SDK_TEXT, SIPHASH_CONSTANTS, TABLE_TEXT, remove_counter};
    use crate::random::hash_counter::MARKED_KEY;

    const RUST: &str = "rustc wit-bindgen-rust";

    /// Its function applies `operator` to its argument and each constant in turn.
    fn module(producers: &str, imports: &[&str], constants: &[i64], operator: &Instruction<'_>) -> Module {
        let mut types = TypeSection::new();
        types.ty().function([ValType::I64], [ValType::I64]);
        let mut section = ImportSection::new();
        for name in imports {
            section.import("host", name, EntityType::Function(0));
        }
        let mut function = Function::new([]);
        function.instructions().local_get(0);
        for constant in constants {
            function.instruction(&Instruction::I64Const(*constant)).instruction(operator);
        }
        let mut module = Module::new();
        module.section(&types).section(&section).section(FunctionSection::new().function(0));
        module.section(ExportSection::new().export("handle", ExportKind::Func, section.len()));
        module.section(CodeSection::new().function(function.instruction(&Instruction::End)));
        module.section(&CustomSection { name: "producers".into(), data: producers.as_bytes().into() });
        module
    }

    fn keys_of(module: &Module) -> Option<HashKeys> {
        let prepared = HashKeys::prepare(Component::new().section(&ModuleSection(module)).as_slice());
        prepared.expect("the component is valid").map(|(keys, _)| keys)
    }

    #[test]
    fn the_imports_and_the_code_show_the_source_of_keys() {
        let both = &SIPHASH_CONSTANTS[..];
        for (producers, imports, constants, expected) in [
            (RUST, "declare report insecure-seed", both, Some(HashKeys::Fixed(Digest::of(RUST.as_bytes())))),
            (RUST, "declare report insecure-seed", &both[..1], Some(HashKeys::Counted)),
            (RUST, "declare next insecure-seed", both, Some(HashKeys::Counted)),
            (RUST, "declare report", both, Some(HashKeys::Hidden)),
            (RUST, "declare environ_get random_get", both, Some(HashKeys::Hidden)),
            (RUST, "declare get-environment", both, Some(HashKeys::Unused)),
            (RUST, "declare random_get", &[], Some(HashKeys::Unused)),
            (RUST, "insecure-seed", both, None),
            ("wit-bindgen-c", "declare random_get", both, None),
        ] {
            let module = module(producers, &Vec::from_iter(imports.split(' ')), constants, &Instruction::I64Xor);
            assert_eq!(keys_of(&module), expected, "{producers} with {imports}");
        }
    }

    #[test]
    fn unknown_code_and_other_hashers_are_not_rewritten() {
        let imports = ["declare", "report", "insecure-seed"];
        let mut module = module(RUST, &imports, &SIPHASH_CONSTANTS, &Instruction::LocalSet(0));
        assert_eq!(keys_of(&module), Some(HashKeys::Counted));
        let name = b"_ZN8foldhash4seed6global10GlobalSeed9init_slow";
        module.section(&CustomSection { name: "name".into(), data: name.into() });
        assert_eq!(keys_of(&module), Some(HashKeys::Hidden));
    }

    #[test]
    fn a_map_with_an_unknown_hasher_is_noticed_with_and_without_symbols() {
        for (producers, names, table, expected) in [
            (RUST, "hashbrown", TABLE_TEXT, HashKeys::Unkeyed),
            (RUST, "", TABLE_TEXT, HashKeys::Hidden),
            ("", "", TABLE_TEXT, HashKeys::Hidden),
            ("", "", &[][..], HashKeys::Unused),
        ] {
            let mut module = module(producers, &["declare", "get-environment"], &[], &Instruction::I64Xor);
            module.section(&CustomSection { name: "name".into(), data: names.as_bytes().into() });
            module.section(&CustomSection { name: "texts".into(), data: [SDK_TEXT, table].concat().into() });
            assert_eq!(keys_of(&module), Some(expected), "{producers:?} with {names:?}");
        }
    }

    #[test]
    fn a_table_that_grows_without_the_key_has_another_hasher() {
        let compiler = Digest::of(RUST.as_bytes());
        // Only function 3 uses the key.
        for (import, grower, expected) in [
            ("report", 3, HashKeys::Fixed(compiler)),
            ("report", 0, HashKeys::Mixed(compiler)),
            ("next", 3, HashKeys::Counted),
            ("next", 0, HashKeys::Unkeyed),
        ] {
            let imports = ["declare", import, "insecure-seed"];
            let mut module = module(RUST, &imports, &SIPHASH_CONSTANTS, &Instruction::I64Xor);
            let mut functions = NameMap::new();
            functions.append(grower, "hashbrown::raw::RawTable<T,A>::reserve_rehash");
            let mut names = NameSection::new();
            names.functions(&functions);
            assert_eq!(keys_of(module.section(&names)), Some(expected), "{import} with {grower}");
            assert_eq!(expected.may_have_maps(false), grower == 0);
        }
    }

    #[test]
    fn only_a_marked_key_loses_its_counter() {
        let rewritten = remove_counter(module(RUST, &[], &SIPHASH_CONSTANTS, &Instruction::I64Xor).as_slice()).unwrap();
        let mut store = Store::new(&Engine::default(), ());
        let module = wasmtime::Module::from_binary(store.engine(), &rewritten).unwrap();
        let instance = Instance::new(&mut store, &module, &[]).unwrap();
        let function = instance.get_typed_func::<i64, i64>(&mut store, "handle").unwrap();
        for (key, used) in [(MARKED_KEY + 70_000, MARKED_KEY), (MARKED_KEY - 1, MARKED_KEY - 1), (7, 7)] {
            assert_eq!(function.call(&mut store, key).unwrap(), used ^ SIPHASH_CONSTANTS[0] ^ SIPHASH_CONSTANTS[1]);
        }
    }
}
