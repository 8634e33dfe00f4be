//! Gives every prepared interpreter the same hash seed, so that a `set` has the same order in every build.
//!
//! CPython reads `PYTHONHASHSEED` when it starts, but componentize-py passes no variables into its sandbox. It does
//! link the shared libraries on the Python path, whose constructors run first. This one sets the variable.

use std::fs;
use std::path::Path;

use wasm_encoder::{
    CodeSection, ConstExpr, CustomSection, DataSection, Encode as _, EntityType, ExportKind, ExportSection, Function,
    FunctionSection, GlobalType, ImportSection, MemoryType, Module, TypeSection, ValType,
};

use crate::error::Doing;
use crate::{Error, files};

const ASSIGNMENT: &[u8] = b"PYTHONHASHSEED=0\0";

/// Adds the library to a directory on the Python path.
pub(super) fn write_into(directory: &Path) -> Result<(), Error> {
    // `_sprag_extensions.py` takes the libraries in the directory itself for extension modules.
    let directory = directory.join("startup");
    fs::create_dir(&directory).doing(|| format!("creating {}", directory.display()))?;
    files::replace(&directory.join("hash_seed.cpython-314-wasm32-wasi.so"), &library())
}

/// A shared library with `void __wasm_call_ctors(void) { putenv(ASSIGNMENT); }`.
fn library() -> Vec<u8> {
    let mut types = TypeSection::new();
    types.ty().function([ValType::I32], [ValType::I32]);
    types.ty().function([], []);

    let mut imports = ImportSection::new();
    let memory = MemoryType { minimum: 1, maximum: None, memory64: false, shared: false, page_size_log2: None };
    imports.import("env", "memory", memory);
    imports.import("env", "__memory_base", GlobalType { val_type: ValType::I32, mutable: false, shared: false });
    imports.import("env", "putenv", EntityType::Function(0));

    // `_sprag_hashes.py` checks that the variable has taken effect.
    let mut constructor = Function::new([]);
    constructor.instructions().global_get(0).call(0).drop().end();

    let mut module = Module::new();
    module.section(&CustomSection { name: "dylink.0".into(), data: linking_section().into() });
    module.section(&types);
    module.section(&imports);
    module.section(FunctionSection::new().function(1));
    module.section(ExportSection::new().export("__wasm_call_ctors", ExportKind::Func, 1));
    module.section(CodeSection::new().function(&constructor));
    module.section(DataSection::new().active(0, &ConstExpr::global_get(0), ASSIGNMENT.iter().copied()));
    module.finish()
}

/// Asks the linker for memory that holds the assignment.
fn linking_section() -> Vec<u8> {
    const MEMORY_INFO: u8 = 1;
    let mut sizes = Vec::new();
    ASSIGNMENT.len().encode(&mut sizes);
    // The memory's alignment, and the table's size and alignment.
    sizes.extend([0, 0, 0]);
    let mut section = vec![MEMORY_INFO];
    sizes.as_slice().encode(&mut section);
    section
}
