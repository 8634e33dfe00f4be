//! Adds functions to a component that reach into its core instances, which Wasmtime does not expose to the host.

use std::borrow::Cow;

use wasm_encoder::{
    Alias, CanonicalFunctionSection, CodeSection, ComponentAliasSection, ComponentExportKind, ComponentExportSection,
    ComponentSection as _, ComponentTypeSection, ComponentValType, Encode as _, EntityType, ExportKind, ExportSection,
    Function, FunctionSection, GlobalType, ImportSection, InstanceSection, Instruction, Module, ModuleArg,
    ModuleSection, RawSection, SectionId, TypeSection, ValType,
};
use wasmparser::{BinaryReader, Operator, Parser, Payload, TypeRef, types::TypesRef};
use wasmtime::{Result, bail};

use super::{constant, sections};

/// Sets every mutable global to its initial value.
pub(crate) const RESET_GLOBALS: &str = "sprag-reset-globals";
/// Makes wasi-libc and the preview 1 adapter forget their handles, which are not valid in another instance.
pub(crate) const RESET_WASI: &str = "sprag-reset-wasi";
const WASI_HOOKS: [&str; 2] = ["reset_adapter_state", "__wasilibc_reset_preopens"];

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
                Payload::CodeSectionStart { .. } => break,
                _ => {}
            }
        }
        Ok(module)
    }
}

/// Adds the module's mutable globals to its export section. Without such a section, validation fails later.
pub(super) fn export_globals(module: &[u8]) -> Result<Cow<'_, [u8]>> {
    let globals = CoreModule::parse(module)?.globals;
    if globals.is_empty() {
        return Ok(module.into());
    }
    let mut output = Module::new();
    for (id, data) in sections(module)? {
        if id != SectionId::Export as u8 {
            output.section(&RawSection { id, data });
            continue;
        }
        let (mut reader, mut exports) = (BinaryReader::new(data, 0), Vec::new());
        (reader.read_var_u32()? as usize + globals.len()).encode(&mut exports);
        exports.extend(&data[reader.current_position()..]);
        for global in &globals {
            global.export_name().encode(&mut exports);
            ExportKind::Global.encode(&mut exports);
            global.index.encode(&mut exports);
        }
        output.section(&RawSection { id, data: &exports });
    }
    Ok(output.finish().into())
}

/// Appends the exports [`RESET_GLOBALS`] and [`RESET_WASI`]. Appending leaves all existing indices valid.
pub(super) fn append_functions(component: &mut Vec<u8>, types: TypesRef<'_>, instances: &[(u32, &CoreModule<'_>)]) {
    ModuleSection(&reset_module(instances)).append_to_component(component);
    let arguments = instances.iter().map(|(index, _)| (index.to_string(), ModuleArg::Instance(*index)));
    InstanceSection::new().instantiate(types.module_count(), arguments).append_to_component(component);
    let mut signature = ComponentTypeSection::new();
    signature.function().params::<_, ComponentValType>([]).result(None);
    signature.append_to_component(component);

    let mut exports = ComponentExportSection::new();
    for (offset, name) in (0..).zip([RESET_GLOBALS, RESET_WASI]) {
        let alias = Alias::CoreInstanceExport { instance: types.core_instance_count(), kind: ExportKind::Func, name };
        ComponentAliasSection::new().alias(alias).append_to_component(component);
        CanonicalFunctionSection::new()
            .lift(types.function_count() + offset, types.component_type_count(), [])
            .append_to_component(component);
        exports.export(name, ComponentExportKind::Func, types.component_function_count() + offset, None);
    }
    exports.append_to_component(component);
}

fn reset_module(instances: &[(u32, &CoreModule<'_>)]) -> Module {
    let mut imports = ImportSection::new();
    let (mut reset_globals, mut reset_wasi) = (Function::new([]), Function::new([]));
    let (mut globals, mut functions) = (0, 0);
    for (index, module) in instances {
        for global in &module.globals {
            let global_type = GlobalType { val_type: global.val_type, mutable: true, shared: false };
            imports.import(&index.to_string(), &global.export_name(), global_type);
            reset_globals.instruction(&global.initial).instruction(&Instruction::GlobalSet(globals));
            globals += 1;
        }
        for hook in &module.wasi_hooks {
            imports.import(&index.to_string(), hook, EntityType::Function(0));
            reset_wasi.instruction(&Instruction::Call(functions));
            functions += 1;
        }
    }
    let (mut types, mut exports, mut code) = (TypeSection::new(), ExportSection::new(), CodeSection::new());
    types.ty().function([], []);
    for (index, (name, mut body)) in (functions..).zip([(RESET_GLOBALS, reset_globals), (RESET_WASI, reset_wasi)]) {
        exports.export(name, ExportKind::Func, index);
        code.function(body.instruction(&Instruction::End));
    }
    let mut module = Module::new();
    module.section(&types).section(&imports).section(FunctionSection::new().function(0).function(0));
    module.section(&exports).section(&code);
    module
}
