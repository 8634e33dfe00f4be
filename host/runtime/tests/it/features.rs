//! Components that Wasmtime runs by default, but that the SDKs never build.

use sprag_core::run::End;
use sprag_runtime::{HandlerConfig, LoadError, Runtime, RuntimeConfig};
use wasm_encoder::{
    CodeSection, ComponentSection as _, FieldType, Function, FunctionSection, InstanceSection, Instruction,
    MemorySection, MemoryType, Module, ModuleArg, ModuleSection, RefType, StartSection, StorageType, TableSection,
    TableType, TagKind, TagSection, TagType, TypeSection, ValType,
};

use crate::support::{component, run, runtime, shared_cache, untimed};

const MEMORY: MemoryType =
    MemoryType { minimum: 1, maximum: None, memory64: false, shared: false, page_size_log2: None };

/// The handler `noop` with this many instances of a library.
fn compose(library: &Module, instances: usize) -> Vec<u8> {
    let mut bytes = component("noop");
    let index = wasmparser::Validator::new().validate_all(&bytes).unwrap().as_ref().module_count();
    let mut section = InstanceSection::new();
    for _ in 0..instances {
        section.instantiate(index, Vec::<(&str, ModuleArg)>::new());
    }
    ModuleSection(library).append_to_component(&mut bytes);
    section.append_to_component(&mut bytes);
    bytes
}

fn with_memory(memory: MemoryType) -> Module {
    let mut module = Module::new();
    module.section(MemorySection::new().memory(memory));
    module
}

/// Its start function has this body. It has a memory, and with `has_tag` tag 0 and the struct type 1.
fn with_start(body: &[Instruction<'_>], has_tag: bool) -> Module {
    let mut types = TypeSection::new();
    types.ty().function([], []);
    if has_tag {
        types.ty().struct_([FieldType { element_type: StorageType::Val(ValType::I32), mutable: true }]);
    }
    let mut function = Function::new([]);
    for instruction in body.iter().chain([&Instruction::End]) {
        function.instruction(instruction);
    }
    let mut module = Module::new();
    module.section(&types).section(FunctionSection::new().function(0)).section(MemorySection::new().memory(MEMORY));
    if has_tag {
        module.section(TagSection::new().tag(TagType { kind: TagKind::Exception, func_type_idx: 0 }));
    }
    module.section(&StartSection { function_index: 0 }).section(CodeSection::new().function(&function));
    module
}

#[tokio::test]
async fn components_that_do_not_fit_the_pool_run_outside_it() {
    use Instruction::{AtomicFence, Block, Drop, End as EndBlock, StructNewDefault, Throw, TryTable};
    let empty = wasm_encoder::BlockType::Empty;
    let catch = [wasm_encoder::Catch::All { label: 0 }];
    let table = TableType { element_type: RefType::FUNCREF, table64: false, minimum: 1, maximum: None, shared: false };
    let mut with_table = Module::new();
    with_table.section(TableSection::new().table(table));
    let cases = [
        ("memories", with_memory(MEMORY), 4),
        ("instances", Module::new(), 30),
        ("tables", with_table, 12),
        ("a 64-bit memory", with_memory(MemoryType { memory64: true, ..MEMORY }), 1),
        ("garbage collection", with_start(&[StructNewDefault(1), Drop], true), 1),
        (
            "exceptions",
            with_start(&[Block(empty), TryTable(empty, (&catch).into()), Throw(0), EndBlock, EndBlock], true),
            1,
        ),
        ("atomics", with_start(&[AtomicFence], false), 1),
    ];
    let runtime = runtime();
    for (name, library, instances) in cases {
        let loaded = runtime.load(&compose(&library, instances), untimed(HandlerConfig::default()), |_| {});
        let handler = loaded.unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(run(&handler, "").await.end, End::Done, "{name}");
    }
}

#[test]
fn a_missing_feature_is_not_called_invalid() {
    let legacy = [Instruction::Try(wasm_encoder::BlockType::Empty), Instruction::End];
    let load = |body| runtime().load(&compose(&with_start(body, false), 1), HandlerConfig::default(), |_| {}).err();
    assert!(matches!(load(&legacy), Some(LoadError::Unsupported(_))));
    assert!(matches!(load(&[Instruction::Drop]), Some(LoadError::Invalid(_))));
}

#[test]
fn the_marks_of_a_nested_handler_are_not_ignored() {
    let load = |mark: &dyn Fn(&mut Vec<u8>)| {
        let mut nested = wasm_encoder::Component::new().finish();
        mark(&mut nested);
        let mut bytes = component("noop");
        wasm_encoder::RawSection { id: wasm_encoder::ComponentSectionId::Component as u8, data: &nested }
            .append_to_component(&mut bytes);
        runtime().load(&bytes, HandlerConfig::default(), |_| {}).err()
    };
    assert!(matches!(load(&|bytes| sprag_runtime::mark_initialization(bytes, true)), Some(LoadError::Unsupported(_))));
    assert_eq!(load(&|bytes| sprag_runtime::mark_initialization(bytes, false)), None);
}

/// Kept instances hold their places in the pool, as waiting runs do.
#[tokio::test]
async fn instances_with_several_memories_never_find_the_pool_full() {
    let runtime = Runtime::new(RuntimeConfig { max_instances: 40, cache_dir: shared_cache(), ..Default::default() });
    let config = HandlerConfig { isolation: sprag_runtime::Isolation::Session, ..HandlerConfig::default() };
    let handler = runtime.unwrap().load(&compose(&with_memory(MEMORY), 3), untimed(config), |_| {}).unwrap();
    for number in 0..50 {
        let session = Some(number.to_string().into());
        assert_eq!(handler.run(sprag_runtime::RunInput { session, ..crate::support::input("") }).await.end, End::Done);
    }
}
