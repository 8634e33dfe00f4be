//! Adds functions to a component that reach into its core instances, which Wasmtime does not expose to the host.

use std::borrow::Cow;

use wasm_encoder::{
    Alias, CanonicalFunctionSection, CodeSection, ComponentAliasSection, ComponentExportKind, ComponentExportSection,
    ComponentSection as _, ComponentTypeSection, ComponentValType, ConstExpr, Encode as _, EntityType, ExportKind,
    ExportSection, Function, FunctionSection, GlobalSection, GlobalType, ImportSection, InstanceSection, Instruction,
    MemArg, Module, ModuleArg, ModuleSection, RawSection, SectionId, TypeSection, ValType,
};
use wasmparser::{BinaryReader, Operator, Parser, Payload, TypeRef, types::TypesRef};
use wasmtime::{Result, bail};

use super::binary::{constant, memory_type, sections};

/// Sets every mutable global to its initial value, and makes Wasmtime read the memory's size again. Returns its
/// argument, whose conversions empty the handle table (see `HandleRange`).
pub(crate) const RESET: &str = "sprag-reset";
/// Copies every mutable global to a spare one.
pub(crate) const SAVE_GLOBALS: &str = "sprag-save-globals";
/// As [`RESET`], but with the values that [`SAVE_GLOBALS`] has copied.
pub(crate) const LOAD_GLOBALS: &str = "sprag-load-globals";
/// Writes the spare globals to the beginning of the memory, which is the host's only way to read them.
pub(crate) const EXPORT_GLOBALS: &str = "sprag-export-globals";
/// Reads the spare globals from there.
pub(crate) const IMPORT_GLOBALS: &str = "sprag-import-globals";
/// The bytes that each global takes there.
const GLOBAL_SIZE: usize = size_of::<u64>();
/// Runs the start function, if there is one.
pub(crate) const START: &str = "sprag-start";
/// Makes wasi-libc and the preview 1 adapter forget their handles, which are not valid in another instance.
pub(crate) const RESET_WASI: &str = "sprag-reset-wasi";
/// The added functions in their order, each with whether it takes and returns a handle.
const FUNCTIONS: [(&str, bool); 7] = [
    (RESET, true),
    (RESET_WASI, false),
    (START, false),
    (SAVE_GLOBALS, false),
    (LOAD_GLOBALS, true),
    (EXPORT_GLOBALS, false),
    (IMPORT_GLOBALS, false),
];
const WASI_HOOKS: [&str; 2] = ["reset_adapter_state", "__wasilibc_reset_preopens"];
const PLACEHOLDER: &str = "sprag-placeholder";
const MEMORY_EXPORT: &str = "sprag:memory";
const START_EXPORT: &str = "sprag:start";

struct MutableGlobal {
    index: u32,
    val_type: ValType,
    initial: Instruction<'static>,
}

impl MutableGlobal {
    fn export_name(&self) -> String {
        format!("sprag:global{}", self.index)
    }
}

#[derive(Default)]
pub(super) struct CoreModule<'a> {
    globals: Vec<MutableGlobal>,
    wasi_hooks: Vec<&'a str>,
    defines_memory: bool,
    pub(super) start: Option<u32>,
}

impl<'a> CoreModule<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self> {
        let (mut module, mut imported) = (Self::default(), 0);
        for payload in Parser::new(0).parse_all(bytes) {
            match payload? {
                Payload::ImportSection(imports) => {
                    for import in imports.into_imports() {
                        imported += u32::from(matches!(import?.ty, TypeRef::Global(_)));
                    }
                }
                Payload::GlobalSection(globals) => {
                    for (index, global) in (imported..).zip(globals) {
                        let global = global?;
                        if global.ty.mutable {
                            let (val_type, initial) = match constant(&global.init_expr)? {
                                Operator::I32Const { value } => (ValType::I32, Instruction::I32Const(value)),
                                Operator::I64Const { value } => (ValType::I64, Instruction::I64Const(value)),
                                _ => bail!("a mutable global does not start as an integer constant"),
                            };
                            module.globals.push(MutableGlobal { index, val_type, initial });
                        }
                    }
                }
                Payload::ExportSection(exports) => {
                    for export in exports {
                        module.wasi_hooks.extend(Some(export?.name).filter(|name| WASI_HOOKS.contains(name)));
                    }
                }
                Payload::MemorySection(memories) => module.defines_memory = memories.count() > 0,
                Payload::StartSection { func, .. } => module.start = Some(func),
                Payload::CodeSectionStart { .. } => break,
                _ => {}
            }
        }
        Ok(module)
    }
}

/// Exports the module's mutable globals, memory and start function.
pub(super) fn export_state(bytes: &[u8]) -> Result<Cow<'_, [u8]>> {
    let module = CoreModule::parse(bytes)?;
    let mut added: Vec<_> =
        module.globals.iter().map(|global| (global.export_name(), ExportKind::Global, global.index)).collect();
    added.extend(module.defines_memory.then(|| (MEMORY_EXPORT.to_owned(), ExportKind::Memory, 0)));
    added.extend(module.start.map(|index| (START_EXPORT.to_owned(), ExportKind::Func, index)));
    if added.is_empty() {
        return Ok(bytes.into());
    }
    let mut sections = sections(bytes)?;
    let from_exports = SectionId::Export as u8..=SectionId::DataCount as u8;
    let position = sections.iter().position(|(id, _)| from_exports.contains(id)).unwrap_or(sections.len());
    let has_exports = sections.get(position).is_some_and(|(id, _)| *id == SectionId::Export as u8);
    let existing: &[u8] = if has_exports { sections.remove(position).1 } else { &[0] };

    let (mut reader, mut exports) = (BinaryReader::new(existing, 0), Vec::new());
    (reader.read_var_u32()? as usize + added.len()).encode(&mut exports);
    exports.extend(&existing[reader.current_position()..]);
    for (name, kind, index) in added {
        name.encode(&mut exports);
        kind.encode(&mut exports);
        index.encode(&mut exports);
    }
    sections.insert(position, (SectionId::Export as u8, &exports));
    let mut output = Module::new();
    for (id, data) in sections {
        output.section(&RawSection { id, data });
    }
    Ok(output.finish().into())
}

/// Appends the exports in [`FUNCTIONS`]. Appending leaves all existing indices valid.
pub(super) fn append_functions(component: &mut Vec<u8>, types: TypesRef<'_>, instances: &[(u32, &CoreModule<'_>)]) {
    ModuleSection(&reset_module(instances)).append_to_component(component);
    let arguments = instances.iter().map(|(index, _)| (index.to_string(), ModuleArg::Instance(*index)));
    InstanceSection::new().instantiate(types.module_count(), arguments).append_to_component(component);

    let [resource, exported, handle, reset_type, plain_type] =
        [0, 1, 2, 3, 4].map(|offset| types.component_type_count() + offset);
    ComponentTypeSection::new().resource(ValType::I32, None).append_to_component(component);
    ComponentExportSection::new()
        .export(PLACEHOLDER, ComponentExportKind::Type, resource, None)
        .append_to_component(component);
    let (mut signatures, handle) = (ComponentTypeSection::new(), ComponentValType::Type(handle));
    signatures.defined_type().own(exported);
    signatures.function().params([("handles", handle)]).result(Some(handle));
    signatures.function().params::<_, ComponentValType>([]).result(None);
    signatures.append_to_component(component);

    let mut exports = ComponentExportSection::new();
    for (offset, (name, has_handle)) in (0..).zip(FUNCTIONS) {
        let signature = if has_handle { reset_type } else { plain_type };
        let alias = Alias::CoreInstanceExport { instance: types.core_instance_count(), kind: ExportKind::Func, name };
        ComponentAliasSection::new().alias(alias).append_to_component(component);
        CanonicalFunctionSection::new()
            .lift(types.function_count() + offset, signature, [])
            .append_to_component(component);
        exports.export(name, ComponentExportKind::Func, types.component_function_count() + offset, None);
    }
    exports.append_to_component(component);
}

/// The bytes that [`EXPORT_GLOBALS`] writes.
pub(super) fn globals_size(instances: &[(u32, &CoreModule<'_>)]) -> usize {
    instances.iter().map(|(_, module)| module.globals.len() * GLOBAL_SIZE).sum()
}

fn reset_module(instances: &[(u32, &CoreModule<'_>)]) -> Module {
    let mut imports = ImportSection::new();
    let (mut reset, mut reset_wasi, mut start) = (Function::new([]), Function::new([]), Function::new([]));
    let (mut globals, mut functions) = (0, 0);
    let mut save = Function::new([]);
    let mut load = Function::new([]);
    let mut export = Function::new([]);
    let mut import = Function::new([]);
    let mut spares = GlobalSection::new();
    // The module's own globals are numbered after the imported ones.
    let first_spare = instances.iter().map(|(_, module)| module.globals.len() as u32).sum::<u32>();
    for (index, module) in instances {
        let instance = index.to_string();
        for global in &module.globals {
            let global_type = GlobalType { val_type: global.val_type, mutable: true, shared: false };
            imports.import(&instance, &global.export_name(), global_type);
            reset.instruction(&global.initial).instruction(&Instruction::GlobalSet(globals));
            spares.global(global_type, &ConstExpr::extended([global.initial.clone()]));
            save.instructions().global_get(globals).global_set(first_spare + globals);
            load.instructions().global_get(first_spare + globals).global_set(globals);
            let spare = first_spare + globals;
            let slot = MemArg { offset: u64::from(globals) * GLOBAL_SIZE as u64, align: 0, memory_index: 0 };
            if global.val_type == ValType::I32 {
                export.instructions().i32_const(0).global_get(spare).i32_store(slot);
                import.instructions().i32_const(0).i32_load(slot).global_set(spare);
            } else {
                export.instructions().i32_const(0).global_get(spare).i64_store(slot);
                import.instructions().i32_const(0).i64_load(slot).global_set(spare);
            }
            globals += 1;
        }
        if module.defines_memory {
            imports.import(&instance, MEMORY_EXPORT, memory_type(0));
            // Wasmtime caches the size, and refreshes it after every `memory.grow`, even one by zero pages.
            reset.instructions().i32_const(0).memory_grow(0).drop();
            load.instructions().i32_const(0).memory_grow(0).drop();
        }
        let mut add_call = |caller: &mut Function, name: &str| {
            imports.import(&instance, name, EntityType::Function(0));
            caller.instruction(&Instruction::Call(functions));
            functions += 1;
        };
        for hook in &module.wasi_hooks {
            add_call(&mut reset_wasi, hook);
        }
        if module.start.is_some() {
            add_call(&mut start, START_EXPORT);
        }
    }
    reset.instruction(&Instruction::LocalGet(0));
    load.instruction(&Instruction::LocalGet(0));

    let (mut types, mut exports, mut code) = (TypeSection::new(), ExportSection::new(), CodeSection::new());
    types.ty().function([], []);
    types.ty().function([ValType::I32], [ValType::I32]);
    let mut signatures = FunctionSection::new();
    let bodies = [reset, reset_wasi, start, save, load, export, import];
    for (index, ((name, has_handle), mut body)) in (functions..).zip(FUNCTIONS.into_iter().zip(bodies)) {
        signatures.function(has_handle.into());
        exports.export(name, ExportKind::Func, index);
        code.function(body.instruction(&Instruction::End));
    }
    let mut module = Module::new();
    module.section(&types).section(&imports).section(&signatures).section(&spares);
    module.section(&exports).section(&code);
    module
}
