//! Separates a component's code from its initial memory, so that the host can supply the memory itself.
//!
//! Owning the memory lets the host restore a used instance, which is much cheaper than creating a new one. Editing a
//! JavaScript or Python handler changes only the snapshot of its interpreter, so all versions share one cache entry.

pub(crate) mod binary;
pub(crate) mod faults;
pub(crate) mod handles;
pub(crate) mod memory;
mod reset;
pub(crate) mod resources;
pub(crate) mod symbols;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use wasm_encoder::{ComponentSectionId, ConstExpr, DataSection, Encode as _, SectionId};
use wasmparser::{
    BinaryReader, CanonicalFunction, DataKind, Instance, Operator, Parser, Payload, TypeRef, ValidPayload, Validator,
    WasmFeatures,
};
use wasmtime::{Result, bail, ensure};

pub(crate) use self::reset::{EXPORT_GLOBALS, IMPORT_GLOBALS, LOAD_GLOBALS, RESET, RESET_WASI, SAVE_GLOBALS, START};
use self::{
    binary::{WASM_PAGE, constant, custom_name, memory_type, sections},
    reset::CoreModule,
};

/// The custom section that maps the lines of a JavaScript bundle to those of its sources.
pub(crate) const LINES_SECTION: &str = "sprag:componentize-js-0.23-lines";

/// Wasmtime's pool instantiates a component with less data faster than a snapshot engine does.
pub(crate) const MIN_DATA: usize = 1 << 20;
/// With these features, running code can change memory and globals but not tables, segments or task state.
const FEATURES: WasmFeatures = WasmFeatures::LIME1.union(WasmFeatures::SIMD).union(WasmFeatures::COMPONENT_MODEL);

/// The initial contents of a linear memory.
#[derive(Default)]
pub(crate) struct Data<'a> {
    size: usize,
    segments: Vec<(usize, &'a [u8])>,
}

impl<'a> Data<'a> {
    pub(crate) fn from_memory(memory: &'a [u8]) -> Self {
        const ZEROS: &[u8] = &[0; 4_096];
        let blocks = (0..).step_by(ZEROS.len()).zip(memory.chunks(ZEROS.len()));
        Self { size: memory.len(), segments: blocks.filter(|(_, block)| *block != ZEROS).collect() }
    }

    /// Returns None for a module that defines no memory.
    fn from_module(module: &'a [u8]) -> Result<Option<Self>> {
        let mut data = None;
        for (id, section) in sections(module)? {
            let reader = BinaryReader::new(section, 0);
            if id == SectionId::Memory as u8 {
                for memory in wasmparser::MemorySectionReader::new(reader)? {
                    let memory = memory?;
                    let is_plain = memory.maximum.is_none() && !memory.memory64 && memory.page_size_log2.is_none();
                    ensure!(is_plain && memory.initial <= 1 << 16 && data.is_none(), "unsupported memory type");
                    data = Some(Self { size: usize::try_from(memory.initial)? * WASM_PAGE, segments: Vec::new() });
                }
            } else if id == SectionId::Data as u8 {
                for segment in wasmparser::DataSectionReader::new(reader)? {
                    let segment = segment?;
                    let (Some(data), DataKind::Active { memory_index: 0, offset_expr }) = (&mut data, segment.kind)
                    else {
                        bail!("a data segment is passive or targets an imported memory");
                    };
                    let Operator::I32Const { value } = constant(&offset_expr)? else { bail!("computed data offset") };
                    let offset = value.cast_unsigned() as usize;
                    ensure!(offset + segment.data.len() <= data.size, "a data segment is out of bounds");
                    data.segments.push((offset, segment.data));
                }
            }
        }
        Ok(data)
    }

    /// Returns the component with this data in place of its own.
    pub(crate) fn write_into(&self, component: &[u8]) -> Result<Vec<u8>> {
        map_modules(component, |module| {
            let sections = sections(module)?;
            if !sections.iter().any(|(id, section)| *id == SectionId::Memory as u8 && *section != [0]) {
                return Ok(module.into());
            }
            let mut output = wasm_encoder::Module::new();
            for (id, data) in sections {
                if id == SectionId::Memory as u8 {
                    output.section(wasm_encoder::MemorySection::new().memory(memory_type(self.size)));
                } else if id != SectionId::Data as u8 && id != SectionId::DataCount as u8 {
                    output.section(&wasm_encoder::RawSection { id, data });
                }
            }
            let mut data = DataSection::new();
            for (offset, bytes) in &self.segments {
                // `DataSection::active` copies byte by byte. Zero marks an active segment of the first memory.
                let mut segment = vec![0];
                ConstExpr::i32_const(u32::try_from(*offset)?.cast_signed()).encode(&mut segment);
                bytes.encode(&mut segment);
                data.raw(&segment);
            }
            output.section(&data);
            Ok(output.finish().into())
        })
    }
}

/// Why a component cannot be given a new snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error(transparent)]
    Load(#[from] crate::LoadError),
    /// The message includes the whole chain of causes, so this variant reports no source.
    #[error("{0:#}")]
    Engine(wasmtime::Error),
}

/// Returns `component` with the memory of `module`, which must be another snapshot of the same interpreter.
pub fn replace_snapshot(component: &[u8], module: &[u8]) -> Result<Vec<u8>, SnapshotError> {
    let replace = || match Data::from_module(module)? {
        Some(data) => data.write_into(component),
        None => bail!("the snapshot has no memory"),
    };
    replace().map_err(SnapshotError::Engine)
}

/// A component, separated into code and data.
pub(crate) struct Split<'a> {
    /// A component that does not depend on the data or its size. It also exports the reset functions.
    pub(crate) code: Vec<u8>,
    /// The memory size that `code` declares.
    pub(crate) declared_size: usize,
    pub(crate) data: Data<'a>,
    /// Whether instantiation ends with a start function, which a restored instance must run again.
    pub(crate) has_start: bool,
    /// The bytes that [`EXPORT_GLOBALS`] writes.
    pub(crate) globals_size: usize,
}

impl<'a> Split<'a> {
    /// Fails for a component that has state that a restore would miss.
    pub(crate) fn new(component: &'a [u8]) -> Result<Self> {
        let (mut memories, mut modules, mut instances) = (Vec::new(), Vec::new(), Vec::new());
        for (id, section) in sections(component)? {
            if id == ComponentSectionId::CoreModule as u8 {
                memories.extend(Data::from_module(section)?.map(|data| (modules.len(), data)));
                modules.push(CoreModule::parse(section)?);
            } else if id == ComponentSectionId::CoreInstance as u8 {
                for instance in wasmparser::InstanceSectionReader::new(BinaryReader::new(section, 0))? {
                    instances.push(match instance? {
                        Instance::Instantiate { module_index, .. } => Some(module_index as usize),
                        Instance::FromExports(_) => None,
                    });
                }
            }
        }
        let Ok([(owner, data)]) = <[_; 1]>::try_from(memories) else { bail!("not exactly one memory") };
        ensure!(instances.iter().filter(|module| **module == Some(owner)).count() == 1, "not exactly one memory");

        let (types, declared_size) = inspect(component)?;
        ensure!(types.module_count() == modules.len(), "a module is imported or aliased");
        let stripped = Data { size: declared_size, ..Data::default() }.write_into(component)?;
        let mut code = map_modules(&stripped, reset::export_state)?;
        let instances: Vec<_> =
            (0..).zip(instances).filter_map(|(index, module)| Some((index, &modules[module?]))).collect();
        // An earlier start function sees tables that later modules have not filled yet, which cannot be repeated.
        let start = instances.iter().position(|(_, module)| module.start.is_some());
        ensure!(start.is_none_or(|start| start + 1 == instances.len()), "a start function precedes another module");
        reset::append_functions(&mut code, types.as_ref(), &instances);
        Ok(Self {
            code,
            declared_size,
            data,
            has_start: start.is_some(),
            globals_size: reset::globals_size(&instances),
        })
    }

    /// Whether the component has as much data as an interpreter.
    pub(crate) fn is_large(&self) -> bool {
        self.data.segments.iter().map(|(_, bytes)| bytes.len()).sum::<usize>() >= MIN_DATA
    }

    /// Checks the function bodies, which `new` skips because cached code has already passed.
    pub(crate) fn validate(&self) -> Result<()> {
        Validator::new_with_features(FEATURES).validate_all(&self.code)?;
        Ok(())
    }
}

/// Validates the component's structure. Returns its types and the least memory size that satisfies all importers.
fn inspect(component: &[u8]) -> Result<(wasmparser::types::Types, usize)> {
    let mut validator = Validator::new_with_features(FEATURES);
    let (mut depth, mut size) = (0, 0);
    for payload in Parser::new(0).parse_all(component) {
        let payload = payload?;
        match validator.payload(&payload)? {
            ValidPayload::Parser(_) => depth += 1,
            ValidPayload::End(types) if depth == 0 => return Ok((types, size)),
            ValidPayload::End(_) => depth -= 1,
            ValidPayload::Ok | ValidPayload::Func(..) => {}
        }
        match payload {
            Payload::InstanceSection(_) if depth > 0 => bail!("a nested component has core instances"),
            Payload::ComponentCanonicalSection(functions) => {
                for function in functions {
                    ensure!(!matches!(function?, CanonicalFunction::ResourceNew { .. }), "guest-defined resources");
                }
            }
            Payload::ImportSection(imports) => {
                for import in imports.into_imports() {
                    if let TypeRef::Memory(memory) = import?.ty {
                        size = size.max(usize::try_from(memory.initial)? * WASM_PAGE);
                    }
                }
            }
            _ => {}
        }
    }
    bail!("the component is truncated")
}

/// Leaves out the marks and the source lines, which differ between builds that share their code.
fn map_modules(component: &[u8], map: impl Fn(&[u8]) -> Result<Cow<'_, [u8]>>) -> Result<Vec<u8>> {
    let mut output = wasm_encoder::Component::new();
    for (id, section) in sections(component)? {
        if custom_name(id, section).is_some_and(|name| name.starts_with("sprag:")) {
            continue;
        }
        let data = if id == ComponentSectionId::CoreModule as u8 { map(section)? } else { section.into() };
        output.section(&wasm_encoder::RawSection { id, data: &data });
    }
    Ok(output.finish())
}
