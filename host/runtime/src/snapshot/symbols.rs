//! Finds CPython's variables in a Python component.
//!
//! The module that owns the memory exports each library's symbols as `LIBRARY:SYMBOL`, with the address in a global.

use wasm_encoder::{ComponentSectionId, SectionId};
use wasmparser::{BinaryReader, ExportSectionReader, GlobalSectionReader, Operator};
use wasmtime::{Result, bail};

use super::binary::{constant, sections};

/// The address of one of CPython's variables. None for other languages.
pub(crate) fn find_address(component: &[u8], symbol: &str) -> Result<Option<usize>> {
    for (id, module) in sections(component)? {
        if id == ComponentSectionId::CoreModule as u8
            && let Some(global) = find_symbol(module, symbol)?
        {
            return read_address(module, global).map(Some);
        }
    }
    Ok(None)
}

/// The index of the global that has the symbol's address.
fn find_symbol(module: &[u8], symbol: &str) -> Result<Option<u32>> {
    let Some(exports) = find_section(module, SectionId::Export)? else { return Ok(None) };
    for export in ExportSectionReader::new(exports)? {
        let export = export?;
        if export.name.ends_with(symbol) {
            return Ok(Some(export.index));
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

fn find_section(module: &[u8], wanted: SectionId) -> Result<Option<BinaryReader<'_>>> {
    let found = sections(module)?.into_iter().find(|(id, _)| *id == wanted as u8);
    Ok(found.map(|(_, section)| BinaryReader::new(section, 0)))
}
