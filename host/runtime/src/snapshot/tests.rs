#![expect(unsafe_code, reason = "the tests inspect and restore memories of instances that are not running")]

use std::sync::Arc;

use wasm_encoder::{
    BlockType, CodeSection, ComponentBuilder, ComponentExportKind, ExportKind, ExportSection, Function,
    FunctionSection, GlobalSection, GlobalType, Instruction, Instruction::*, MemArg, MemorySection, Module,
    PrimitiveValType, RefType, TableSection, TableType, TypeSection, ValType,
};
use wasmtime::{Store, component::Linker};

use super::{
    handles::HandleRange,
    memory::{GuestMemory, Image},
    *,
};
use crate::{Limits, Runtime, RuntimeConfig};

const BYTE: MemArg = MemArg { offset: 0, align: 0, memory_index: 0 };

/// A component that exports `run: func(n: u32) -> u32`, and has a table and a private global that starts at 7.
fn component(memory: &[u8], body: &[Instruction<'_>]) -> Vec<u8> {
    let (mut module, mut types, mut function) = (Module::new(), TypeSection::new(), Function::new([]));
    types.ty().function([ValType::I32], [ValType::I32]);
    for instruction in body.iter().chain([&End]) {
        function.instruction(instruction);
    }
    let table = TableType { element_type: RefType::FUNCREF, table64: false, minimum: 2, maximum: None, shared: false };
    let global = GlobalType { val_type: ValType::I32, mutable: true, shared: false };
    module
        .section(&types)
        .section(FunctionSection::new().function(0))
        .section(TableSection::new().table(table))
        .section(MemorySection::new().memory(memory_type(0)))
        .section(GlobalSection::new().global(global, &ConstExpr::i32_const(7)))
        .section(ExportSection::new().export("run", ExportKind::Func, 0))
        .section(CodeSection::new().function(&function));
    let mut component = ComponentBuilder::default();
    component.core_module(None, &module);
    component.core_instantiate(None, 0, []);
    component.core_alias_export(None, 0, "run", ExportKind::Func);
    component.type_function(None).1.params([("n", PrimitiveValType::U32)]).result(Some(PrimitiveValType::U32.into()));
    component.lift_func(None, 0, 0, []);
    component.export("run", ComponentExportKind::Func, 0, None);
    Data::from_memory(memory).write_into(&component.finish()).unwrap()
}

struct Guest {
    store: Store<()>,
    instance: wasmtime::component::Instance,
    memory: Arc<GuestMemory>,
}

impl Guest {
    async fn new(split: &Split<'_>, image: &Arc<Image>) -> Self {
        let runtime = Runtime::new(RuntimeConfig { max_instances: 1, max_kept: 0, ..RuntimeConfig::default() });
        let engine = runtime.unwrap().snapshot_engine(Limits::default().stack).unwrap();
        let code = wasmtime::component::Component::from_binary(&engine, &split.code).unwrap();
        let mut store = Store::new(&engine, ());
        store.set_epoch_deadline(u32::MAX.into());
        let (instance, memory) =
            image.instantiate(None, Linker::new(&engine).instantiate_async(&mut store, &code)).await.unwrap();
        Self { store, instance, memory }
    }

    fn run(&mut self, argument: usize) -> Result<u32> {
        let run = self.instance.get_typed_func::<(u32,), (u32,)>(&mut self.store, "run")?;
        Ok(run.call(&mut self.store, (argument.try_into()?,))?.0)
    }

    fn save_checkpoint(&mut self) {
        let save = self.instance.get_typed_func::<(), ()>(&mut self.store, SAVE_GLOBALS).unwrap();
        save.call(&mut self.store, ()).unwrap();
        // SAFETY: no call is in progress.
        unsafe { self.memory.save_checkpoint() };
    }

    fn roll_back(&mut self, faults: faults::PageFaults) {
        self.memory.note_faults(faults);
        // SAFETY: no call is in progress, and the function that loads the globals follows.
        unsafe { self.memory.roll_back() }.unwrap();
        let load = self.instance.get_typed_func::<(HandleRange,), (HandleRange,)>(&mut self.store, LOAD_GLOBALS);
        load.unwrap().call(&mut self.store, (HandleRange(0),)).unwrap();
    }

    fn restore(&mut self) {
        // SAFETY: no call is in progress, and the reset function follows.
        unsafe { self.memory.restore(faults::PageFaults::Possible) }.unwrap();
        let reset = self.instance.get_typed_func::<(HandleRange,), (HandleRange,)>(&mut self.store, RESET).unwrap();
        reset.call(&mut self.store, (HandleRange(0),)).unwrap();
    }
}

#[test]
fn code_does_not_depend_on_the_data_or_its_size() {
    let code = |memory: &[u8], result| Split::new(&component(memory, &[I32Const(result)])).unwrap().code;
    assert_eq!(code(&vec![1; MIN_DATA], 0), code(&vec![2; 2 * MIN_DATA], 0));
    assert_ne!(code(&vec![1; MIN_DATA], 0), code(&vec![1; MIN_DATA], 1));
}

#[test]
fn code_that_can_modify_a_table_is_refused() {
    let validate = |last| {
        let body = [I32Const(0), I32Const(0), I32Const(1), I32Const(1), last];
        Split::new(&component(&vec![1; MIN_DATA], &body)).unwrap().validate()
    };
    assert!(validate(MemoryCopy { src_mem: 0, dst_mem: 0 }).is_ok());
    assert!(validate(TableCopy { src_table: 0, dst_table: 0 }).is_err());
}

#[tokio::test]
async fn private_globals_are_reset() {
    let component = component(&vec![1; MIN_DATA], &[GlobalGet(0), LocalGet(0), GlobalSet(0)]);
    let split = Split::new(&component).unwrap();
    let mut guest = Guest::new(&split, &Image::new(&split).unwrap()).await;
    assert_eq!([guest.run(8).unwrap(), guest.run(9).unwrap()], [7, 8]);
    guest.restore();
    assert_eq!(guest.run(0).unwrap(), 7);
}

#[tokio::test]
async fn every_write_is_undone() {
    let original: Vec<u8> = (0..128).map(|page| vec![page % 5; WASM_PAGE]).collect::<Vec<_>>().concat();
    let component = component(&original, &[LocalGet(0), I32Const(255), I32Store8(BYTE), I32Const(0)]);
    let split = Split::new(&component).unwrap();
    let mut guest = Guest::new(&split, &Image::new(&split).unwrap()).await;
    // Few ranges, the same pages again, more ranges than one call of the kernel returns, and every page.
    for stride in [original.len() - 1, 50_000, 50_000, 12_288, 4_096, 70_000] {
        let write = async { (0..original.len()).step_by(stride).try_for_each(|address| guest.run(address).map(drop)) };
        let (written, faults) = faults::watch_faults(write).await;
        written.unwrap();
        // SAFETY: the calls have returned.
        unsafe {
            assert!(guest.memory.contents() != original);
            guest.memory.restore(faults).unwrap();
            assert!(guest.memory.contents() == original, "stride {stride}");
        }
    }
}

#[tokio::test]
async fn scattered_writes_are_undone_in_place() {
    let original = vec![1; 512 * WASM_PAGE];
    let component = component(&original, &[LocalGet(0), I32Const(255), I32Store8(BYTE), I32Const(0)]);
    let split = Split::new(&component).unwrap();
    let mut guest = Guest::new(&split, &Image::new(&split).unwrap()).await;
    // Around the number of ranges that one call of the kernel returns, and as many as a Python ORM job has.
    for count in [499, 500, 501, 1_000, 1_001, 2_700] {
        let addresses = Vec::from_iter((0..original.len()).step_by(12_288).take(count));
        addresses.iter().try_for_each(|address| guest.run(*address).map(drop)).unwrap();
        // SAFETY: the calls have returned.
        unsafe {
            let resident = guest.memory.restore(faults::PageFaults::Possible).unwrap();
            let is_in_place = sprag_platform::current().finds_modified_pages();
            assert_eq!(resident >= count * 4_096, is_in_place, "{count} pages");
            assert!(guest.memory.contents() == original, "{count} pages");
        }
    }
}

#[tokio::test]
async fn a_new_instance_starts_with_copies_of_the_pages_that_a_first_run_has_modified() {
    let original = vec![1; 64 * WASM_PAGE];
    let component = component(&original, &[LocalGet(0), I32Const(255), I32Store8(BYTE), I32Const(0)]);
    let split = Split::new(&component).unwrap();
    let image = Image::new(&split).unwrap();
    let mut first = Guest::new(&split, &image).await;
    // Only the first of these runs counts.
    for pages in [3, 40] {
        (0..pages).try_for_each(|page| first.run(page * WASM_PAGE).map(drop)).unwrap();
        first.restore();
    }
    let second = Guest::new(&split, &image).await;
    // SAFETY: no call is running.
    unsafe {
        assert!(second.memory.contents() == original);
        let copies = if sprag_platform::current().finds_modified_pages() { 3 } else { 0 };
        assert_eq!(second.memory.restore(faults::PageFaults::Possible).unwrap(), copies * 4_096);
    }
}

#[tokio::test]
async fn compaction_releases_modified_pages_and_loses_no_write() {
    let original = vec![1; 128 * WASM_PAGE];
    let component = component(&original, &[LocalGet(0), I32Const(255), I32Store8(BYTE), I32Const(0)]);
    let split = Split::new(&component).unwrap();
    let mut guest = Guest::new(&split, &Image::new(&split).unwrap()).await;
    // The first and the last byte, more ranges than one call of the kernel returns, and several words in every line.
    for stride in [original.len() - 1, 12_289, 29] {
        (0..original.len()).step_by(stride).take(1_000).try_for_each(|address| guest.run(address).map(drop)).unwrap();
        // SAFETY: the calls have returned, and no slice is in use while the memory changes.
        unsafe {
            let written = guest.memory.contents().to_vec();
            let compacted = guest.memory.compact(true).unwrap();
            assert!(guest.memory.contents() == original, "stride {stride}");
            drop(compacted);
            assert!(guest.memory.contents() == written, "stride {stride}");
            guest.restore();
            assert!(guest.memory.contents() == original, "stride {stride}");
        }
    }
}

#[tokio::test]
async fn a_recycled_memory_loses_its_growth() {
    // Grows by one page, then returns and overwrites the addressed byte.
    let body =
        [I32Const(1), MemoryGrow(0), Drop, LocalGet(0), I32Load8U(BYTE), LocalGet(0), I32Const(9), I32Store8(BYTE)];
    let component = component(&vec![1; MIN_DATA], &body);
    let split = Split::new(&component).unwrap();
    let image = Image::new(&split).unwrap();
    for _ in 0..2 {
        let mut guest = Guest::new(&split, &image).await;
        assert_eq!([MIN_DATA, MIN_DATA, 0].map(|address| guest.run(address).unwrap()), [0, 9, 1]);
    }
    let error = Guest::new(&split, &image).await.run(MIN_DATA + WASM_PAGE).unwrap_err();
    assert_eq!(error.downcast_ref(), Some(&wasmtime::Trap::MemoryOutOfBounds));
}

#[tokio::test]
async fn a_restored_instance_loses_its_growth() {
    // Grows by the given pages, then returns the previous size plus the last byte, which it overwrites.
    let last_byte = [MemorySize(0), I32Const(16), I32Shl, I32Const(1), I32Sub];
    let (grow, read, write) = ([LocalGet(0), MemoryGrow(0)], [I32Load8U(BYTE), I32Add], [I32Const(9), I32Store8(BYTE)]);
    let component = component(&vec![0; WASM_PAGE], &[&grow[..], &last_byte, &read, &last_byte, &write].concat());
    let split = Split::new(&component).unwrap();
    let mut guest = Guest::new(&split, &Image::new(&split).unwrap()).await;
    // Less and more growth than stays resident.
    for pages in [2, 2, 0, 40, 40, 2] {
        assert_eq!(guest.run(pages).unwrap(), 1, "{pages} pages");
        guest.restore();
    }
}

#[tokio::test]
async fn a_checkpoint_restores_the_globals() {
    let component = component(&vec![1; WASM_PAGE], &[GlobalGet(0), LocalGet(0), GlobalSet(0)]);
    let split = Split::new(&component).unwrap();
    let mut guest = Guest::new(&split, &Image::new(&split).unwrap()).await;
    guest.run(8).unwrap();
    guest.save_checkpoint();
    for value in [9, 10] {
        assert_eq!(guest.run(value).unwrap(), 8);
        guest.roll_back(faults::PageFaults::Possible);
    }
}

#[tokio::test]
async fn the_globals_can_move_to_another_instance() {
    let component = component(&vec![1; WASM_PAGE], &[GlobalGet(0), LocalGet(0), GlobalSet(0)]);
    let split = Split::new(&component).unwrap();
    let image = Image::new(&split).unwrap();
    let mut globals = vec![0; image.globals_size];
    let mut exchange = |guest: &mut Guest, name| {
        let function = guest.instance.get_typed_func::<(), ()>(&mut guest.store, name).unwrap();
        // SAFETY: no call is in progress.
        unsafe { guest.memory.swap_prefix(&mut globals) };
        function.call(&mut guest.store, ()).unwrap();
        // SAFETY: the call has returned.
        unsafe { guest.memory.swap_prefix(&mut globals) };
    };
    let mut first = Guest::new(&split, &image).await;
    first.run(8).unwrap();
    first.save_checkpoint();
    exchange(&mut first, EXPORT_GLOBALS);
    let mut second = Guest::new(&split, &image).await;
    second.save_checkpoint();
    exchange(&mut second, IMPORT_GLOBALS);
    second.roll_back(faults::PageFaults::Possible);
    assert_eq!(second.run(9).unwrap(), 8);
}

#[tokio::test]
async fn a_checkpoint_restores_the_contents_and_the_size() {
    // Increments the addressed byte, after growing until the memory has it.
    let has_byte = [LocalGet(0), I32Const(16), I32ShrU, MemorySize(0), I32LtU, BrIf(1)];
    let grow = [I32Const(1), MemoryGrow(0), Drop, Br(0), End, End];
    let increment = [LocalGet(0), LocalGet(0), I32Load8U(BYTE), I32Const(1), I32Add, I32Store8(BYTE), I32Const(0)];
    let body = [&[Block(BlockType::Empty), Loop(BlockType::Empty)][..], &has_byte, &grow, &increment].concat();
    let component = component(&vec![1; 96 * WASM_PAGE], &body);
    let split = Split::new(&component).unwrap();
    let mut guest = Guest::new(&split, &Image::new(&split).unwrap()).await;
    // Writes to the image and to growth, in more ranges than one scan returns.
    (0..112 * WASM_PAGE).step_by(12_289).try_for_each(|address| guest.run(address).map(drop)).unwrap();
    // SAFETY: the calls have returned.
    let saved = unsafe { guest.memory.contents() }.to_vec();
    guest.save_checkpoint();
    // The second try causes no page fault. The third grows, and the last two compact the memory as a long wait does.
    for (pages, stride, is_compacted) in
        [(100, 70_000, false), (100, 70_000, false), (140, 9_000, false), (120, 50_000, true), (100, 70_000, true)]
    {
        let write = async {
            (0..pages * WASM_PAGE).step_by(stride).try_for_each(|address| guest.run(address).map(drop)).unwrap();
            if is_compacted {
                // SAFETY: the calls have returned.
                drop(unsafe { guest.memory.compact(true) }.unwrap());
            }
        };
        let ((), faults) = faults::watch_faults(write).await;
        guest.roll_back(faults);
        // SAFETY: the calls have returned.
        assert!(unsafe { guest.memory.contents() } == saved, "{pages} pages, stride {stride}");
    }
    guest.run(139 * WASM_PAGE).unwrap();
    // SAFETY: the call has returned.
    let growth = &unsafe { guest.memory.contents() }[saved.len()..];
    assert_eq!(growth.iter().map(|byte| usize::from(*byte)).sum::<usize>(), 1);
    // SAFETY: the call has returned, and has faulted only beyond the image.
    unsafe {
        guest.memory.restore(faults::PageFaults::None).unwrap();
        assert!(guest.memory.contents() == vec![1; 96 * WASM_PAGE]);
    }
}
