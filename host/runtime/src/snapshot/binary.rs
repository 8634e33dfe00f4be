//! Parts of WebAssembly's binary format.

use wasm_encoder::ComponentSectionId;
use wasmparser::{BinaryReader, CustomSectionReader, Operator};
use wasmtime::{Result, ensure};

pub(super) const WASM_PAGE: usize = 64 << 10;
const HEADER: usize = 8;

pub(super) fn memory_type(size: usize) -> wasm_encoder::MemoryType {
    let minimum = (size / WASM_PAGE) as u64;
    wasm_encoder::MemoryType { minimum, maximum: None, memory64: false, shared: false, page_size_log2: None }
}

/// The id and contents of each top-level section of a module or component.
pub(crate) fn sections(binary: &[u8]) -> Result<Vec<(u8, &[u8])>> {
    let mut reader = BinaryReader::new(binary, 0);
    reader.read_bytes(HEADER)?;
    let mut sections = Vec::new();
    while !reader.eof() {
        let id = reader.read_u8()?;
        let size = reader.read_var_u32()?;
        sections.push((id, reader.read_bytes(size as usize)?));
    }
    Ok(sections)
}

/// The contents of a component's section, if it is a custom one of this name.
pub(crate) fn custom_section<'a>(name: &str, id: u8, section: &'a [u8]) -> Option<&'a [u8]> {
    read_custom(id, section).filter(|custom| custom.name() == name).map(|custom| custom.data())
}

/// The name of a component's section, if it is a custom one.
pub(super) fn custom_name(id: u8, section: &[u8]) -> Option<&str> {
    read_custom(id, section).map(|custom| custom.name())
}

fn read_custom(id: u8, section: &[u8]) -> Option<CustomSectionReader<'_>> {
    let is_custom = id == ComponentSectionId::CoreCustom as u8;
    is_custom.then(|| CustomSectionReader::new(BinaryReader::new(section, 0)).ok()).flatten()
}

/// The only operator of a constant expression.
pub(super) fn constant<'a>(expression: &wasmparser::ConstExpr<'a>) -> Result<Operator<'a>> {
    let mut reader = expression.get_operators_reader();
    let operator = reader.read()?;
    ensure!(matches!(reader.read()?, Operator::End), "computed constant");
    Ok(operator)
}

/// The first section that `select` accepts, also in nested components. A composed handler is one of those.
pub(crate) fn find_nested(component: &[u8], select: fn(u8, &[u8]) -> Option<&[u8]>) -> Result<Option<&[u8]>> {
    let mut components = vec![component];
    while let Some(component) = components.pop() {
        for (id, section) in sections(component)? {
            if let Some(found) = select(id, section) {
                return Ok(Some(found));
            }
            components.extend((id == wasm_encoder::ComponentSectionId::Component as u8).then_some(section));
        }
    }
    Ok(None)
}
