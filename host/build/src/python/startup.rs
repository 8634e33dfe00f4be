//! Generates the native code with which a `set` has the same order in every build.
//!
//! CPython reads `PYTHONHASHSEED` when it starts, but componentize-py passes no variables into its sandbox. It does
//! link the shared libraries on the Python path, whose constructors run first. This one sets the variable.
//!
//! It is also an extension module with a view of the interpreter's own memory, through which `_sprag_slots.py` replaces
//! the hash function of built-in types.

use std::fs;
use std::path::Path;

use wasm_encoder::{
    CodeSection, ConstExpr, CustomSection, DataSection, Encode as _, EntityType, ExportKind, ExportSection, Function,
    FunctionSection, GlobalType, ImportSection, MemArg, MemoryType, Module, TypeSection, ValType,
};

use crate::error::Doing;
use crate::{Error, files};

// Offsets in the library's data, which starts with a `PyModuleDef`. All of its fields but the name are zero.
const DEFINITION_NAME: MemArg = MemArg { offset: 20, align: 2, memory_index: 0 };
const MODULE_NAME: i32 = 64;
const ATTRIBUTE_NAME: i32 = 80;
const ASSIGNMENT: i32 = 96;
const STRINGS: [(i32, &str); 3] =
    [(MODULE_NAME, "_sprag_startup"), (ATTRIBUTE_NAME, "memory"), (ASSIGNMENT, "PYTHONHASHSEED=0")];
const DATA_BYTES: usize = 128;

/// The imported functions and their numbers of parameters, in the order of the indices below.
const IMPORTS: [(&str, u32); 4] =
    [("putenv", 1), ("PyModule_Create2", 2), ("PyMemoryView_FromMemory", 3), ("PyModule_Add", 3)];
const PUTENV: u32 = 0;
const CREATE_MODULE: u32 = 1;
const CREATE_VIEW: u32 = 2;
const ADD_ATTRIBUTE: u32 = 3;
const CONSTRUCTOR: u32 = 4;
const INITIALIZER: u32 = 5;

/// Adds the library to a directory on the Python path.
pub(super) fn write_into(directory: &Path) -> Result<(), Error> {
    // `_sprag_extensions.py` takes the libraries in the directory itself for extension modules.
    let directory = directory.join("startup");
    fs::create_dir(&directory).doing(|| format!("creating {}", directory.display()))?;
    files::replace(&directory.join("_sprag_startup.cpython-314-wasm32-wasi.so"), &library())
}

fn library() -> Vec<u8> {
    // Type n takes n integers and returns one.
    let mut types = TypeSection::new();
    for parameters in 0..=3 {
        types.ty().function(vec![ValType::I32; parameters], [ValType::I32]);
    }
    let constructor_type = types.len();
    types.ty().function([], []);

    let mut imports = ImportSection::new();
    let memory = MemoryType { minimum: 1, maximum: None, memory64: false, shared: false, page_size_log2: None };
    imports.import("env", "memory", memory);
    imports.import("env", "__memory_base", GlobalType { val_type: ValType::I32, mutable: false, shared: false });
    for (name, parameters) in IMPORTS {
        imports.import("env", name, EntityType::Function(parameters));
    }

    let mut exports = ExportSection::new();
    exports.export("__wasm_call_ctors", ExportKind::Func, CONSTRUCTOR);
    exports.export("PyInit__sprag_startup", ExportKind::Func, INITIALIZER);

    let mut data = [0; DATA_BYTES];
    for (offset, text) in STRINGS {
        data[offset.cast_unsigned() as usize..][..text.len()].copy_from_slice(text.as_bytes());
    }

    let mut module = Module::new();
    module.section(&CustomSection { name: "dylink.0".into(), data: linking_section().into() });
    module.section(&types);
    module.section(&imports);
    module.section(FunctionSection::new().function(constructor_type).function(0));
    module.section(&exports);
    module.section(CodeSection::new().function(&constructor()).function(&initializer()));
    module.section(DataSection::new().active(0, &ConstExpr::global_get(0), data));
    module.finish()
}

/// `_sprag_hashes.py` checks that the variable has taken effect.
fn constructor() -> Function {
    let mut function = Function::new([]);
    function.instructions().global_get(0).i32_const(ASSIGNMENT).i32_add().call(PUTENV).drop().end();
    function
}

/// Returns the module. If a call fails, it leaves an exception, which the import raises.
fn initializer() -> Function {
    const PYTHON_API_VERSION: i32 = 1013;
    const PYBUF_WRITE: i32 = 0x200;
    let mut function = Function::new([(1, ValType::I32)]);
    let mut code = function.instructions();
    code.global_get(0).global_get(0).i32_const(MODULE_NAME).i32_add().i32_store(DEFINITION_NAME);
    code.global_get(0).i32_const(PYTHON_API_VERSION).call(CREATE_MODULE).local_tee(0);
    code.global_get(0).i32_const(ATTRIBUTE_NAME).i32_add();
    code.i32_const(0).i32_const(i32::MAX).i32_const(PYBUF_WRITE).call(CREATE_VIEW);
    code.call(ADD_ATTRIBUTE).drop().local_get(0).end();
    function
}

/// Asks the linker for memory that holds the data.
fn linking_section() -> Vec<u8> {
    const MEMORY_INFO: u8 = 1;
    let mut sizes = Vec::new();
    DATA_BYTES.encode(&mut sizes);
    // The memory's alignment as a power of two, and the table's size and alignment.
    sizes.extend([3, 0, 0]);
    let mut section = vec![MEMORY_INFO];
    sizes.as_slice().encode(&mut section);
    section
}
