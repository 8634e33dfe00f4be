//! Identifies the order in which a component iterates over its hash sets.
//!
//! CPython chooses its hash seed when it starts, so the seed is part of a Python component's initial memory. A workflow
//! that moved to a component with another seed would give its recorded results to other members of a set.

use sprag_core::ids::Digest;
use wasm_encoder::{ComponentSectionId, SectionId};
use wasmparser::{BinaryReader, ExportSectionReader, GlobalSectionReader, Operator, Parser};
use wasmtime::{Result, bail, ensure};

use super::{
    Data,
    binary::{constant, sections},
};

/// The module that owns the memory exports each library's symbols as `LIBRARY:SYMBOL`, with the address in a global.
const SEED_SYMBOL: &str = ":_Py_HashSecret";
const SEED_BYTES: usize = 24;

/// Equal for Python components with the same version of CPython and the same seed. None for other languages.
pub(crate) fn hash_order(component: &[u8]) -> Result<Option<String>> {
    if !Parser::is_component(component) {
        return Ok(None);
    }
    for (id, module) in sections(component)? {
        if id != ComponentSectionId::CoreModule as u8 {
            continue;
        }
        let Some((library, global)) = find_symbol(module, SEED_SYMBOL)? else { continue };
        let digest = match read_seed(module, global) {
            Ok(seed) => Digest::of(&seed),
            Err(reason) => {
                tracing::warn!("cannot read a Python component's hash seed, so no workflow moves to it: {reason:#}");
                Digest::of(component)
            }
        };
        return Ok(Some(format!("{library}:{digest}")));
    }
    Ok(None)
}

/// The address of one of CPython's variables. None for other languages.
pub(crate) fn find_address(component: &[u8], symbol: &str) -> Result<Option<usize>> {
    for (id, module) in sections(component)? {
        if id == ComponentSectionId::CoreModule as u8
            && let Some((_, global)) = find_symbol(module, symbol)?
        {
            return read_address(module, global).map(Some);
        }
    }
    Ok(None)
}

/// The interpreter's library name, and the index of the global that has the symbol's address.
fn find_symbol<'a>(module: &'a [u8], symbol: &str) -> Result<Option<(&'a str, u32)>> {
    let Some(exports) = find_section(module, SectionId::Export)? else { return Ok(None) };
    for export in ExportSectionReader::new(exports)? {
        let export = export?;
        if let Some(library) = export.name.strip_suffix(symbol) {
            return Ok(Some((library, export.index)));
        }
    }
    Ok(None)
}

fn read_address(module: &[u8], index: u32) -> Result<usize> {
    let Some(globals) = find_section(module, SectionId::Global)? else { bail!("its module has no globals") };
    // This module is instantiated first, so it imports no globals that would shift the index.
    let Some(global) = GlobalSectionReader::new(globals)?.into_iter().nth(index as usize) else {
        bail!("its module has no global {index}");
    };
    let Operator::I32Const { value } = constant(&global?.init_expr)? else { bail!("its address is computed") };
    Ok(value.cast_unsigned() as usize)
}

fn read_seed(module: &[u8], index: u32) -> Result<[u8; SEED_BYTES]> {
    let start = read_address(module, index)?;
    let Some(data) = Data::from_module(module)? else { bail!("its module has no memory") };
    ensure!(start != 0 && start + SEED_BYTES <= data.size, "its address {start} is invalid");

    // A snapshot omits runs of zeros, so the seed can be in any number of segments.
    let mut seed = [0; SEED_BYTES];
    for (offset, bytes) in data.segments {
        let first = start.max(offset);
        let end = (start + SEED_BYTES).min(offset + bytes.len());
        if first < end {
            seed[first - start..end - start].copy_from_slice(&bytes[first - offset..end - offset]);
        }
    }
    Ok(seed)
}

fn find_section(module: &[u8], wanted: SectionId) -> Result<Option<BinaryReader<'_>>> {
    let found = sections(module)?.into_iter().find(|(id, _)| *id == wanted as u8);
    Ok(found.map(|(_, section)| BinaryReader::new(section, 0)))
}

#[cfg(test)]
mod tests {
    use wasm_encoder::{
        Component, ConstExpr, DataSection, ExportKind, ExportSection, GlobalSection, GlobalType, MemorySection, Module,
        ModuleSection, ValType,
    };

    use super::hash_order;
    use crate::snapshot::binary::{WASM_PAGE, memory_type};

    const PYTHON: &str = "libpython3.14.so:_Py_HashSecret";

    fn order(symbol: &str, address: i32, segments: &[(i32, &str)]) -> Option<String> {
        let global = GlobalType { val_type: ValType::I32, mutable: true, shared: false };
        let mut data = DataSection::new();
        for (offset, text) in segments {
            data.active(0, &ConstExpr::i32_const(*offset), text.bytes());
        }
        let mut module = Module::new();
        module.section(MemorySection::new().memory(memory_type(WASM_PAGE)));
        module.section(GlobalSection::new().global(global, &ConstExpr::i32_const(address)));
        module.section(ExportSection::new().export(symbol, ExportKind::Global, 0));
        module.section(&data);
        hash_order(Component::new().section(&ModuleSection(&module)).as_slice()).expect("the component is valid")
    }

    #[test]
    fn depends_only_on_the_seed_and_the_version_of_python() {
        let data = [(98, "..ab\0c")];
        let first = order(PYTHON, 100, &data);
        assert_eq!(first, order(PYTHON, 200, &[(200, "ab"), (203, "c")]));
        assert_ne!(first, order(PYTHON, 100, &[(98, "..ab\0d")]));
        assert_ne!(first, order("libpython3.15.so:_Py_HashSecret", 100, &data));
        assert_eq!(order("other", 100, &data), None);
    }

    #[test]
    fn an_unreadable_seed_equals_no_other() {
        assert_ne!(order(PYTHON, 0, &[]), order(PYTHON, 0, &[(500, "a")]));
    }
}
