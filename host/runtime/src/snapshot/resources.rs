//! The host's side of an instance's handles.

use wasmtime::{
    Result,
    component::{Linker, Resource, ResourceTable, ResourceTableError, ResourceType},
};
use wasmtime_wasi::{
    WasiView,
    p2::{
        DynInputStream, DynOutputStream, DynPollable,
        bindings::io::{poll, streams},
    },
};

/// The most resources that the table has held at a time.
pub(crate) fn peak_resources(table: &mut ResourceTable) -> u32 {
    let capacity = table.max_capacity();
    table.set_max_capacity(0);
    // Without capacity, a push succeeds only by reusing a freed entry.
    let fillers: Vec<_> = std::iter::from_fn(|| table.push(()).ok()).collect();
    table.set_max_capacity(capacity);
    let peak = table.iter_mut().count();
    for filler in fillers.into_iter().rev() {
        table.delete(filler).expect("a filler has no children");
    }
    u32::try_from(peak).unwrap_or(u32::MAX)
}

/// Makes [`peak_resources`] return at least `peak`.
pub(crate) fn raise_peak(table: &mut ResourceTable, peak: u32) -> Result<()> {
    let fillers: Result<Vec<_>, _> = (0..peak).map(|_| table.push(())).collect();
    for filler in fillers?.into_iter().rev() {
        table.delete(filler)?;
    }
    Ok(())
}

/// The indices of the table's resources.
pub(crate) fn list_resources(table: &mut ResourceTable, peak: u32) -> Vec<u32> {
    (0..peak).filter(|index| table.get_any_mut(*index).is_ok()).collect()
}

/// Deletes resources of any type, children first. The others must not be their children.
pub(crate) fn delete_resources(table: &mut ResourceTable, mut indices: Vec<u32>) -> Result<()> {
    while !indices.is_empty() {
        let count = indices.len();
        // The table removes an entry before it checks the type, so `WrongType` is a success.
        indices.retain(|index| {
            matches!(table.delete(Resource::<()>::new_own(*index)), Err(ResourceTableError::HasChildren))
        });
        wasmtime::ensure!(indices.len() < count, "a resource has a child that must be kept");
    }
    Ok(())
}

/// Whether a step can use the function's resource without changing what the function observes. Without a request
/// or a file beside them, streams are standard input and output.
pub(crate) fn is_stateless(table: &mut ResourceTable, index: u32) -> bool {
    table.get_any_mut(index).is_ok_and(|resource| {
        resource.is::<DynOutputStream>() || resource.is::<DynInputStream>() || resource.is::<DynPollable>()
    })
}

/// Replaces the destructors of the [stateless](is_stateless) types with ones that spare the pinned resources. The
/// versions must be those that `wasmtime-wasi` links.
pub(crate) fn add_to_linker<T: WasiView + Send>(
    linker: &mut Linker<T>,
    is_pinned: fn(&T, u32) -> bool,
) -> wasmtime::Result<()> {
    let mut interface = linker.instance("wasi:io/poll@0.2.12")?;
    interface.resource("pollable", ResourceType::host::<DynPollable>(), move |mut store, index| {
        if is_pinned(store.data(), index) {
            return Ok(());
        }
        poll::HostPollable::drop(store.data_mut().ctx().table, Resource::new_own(index))
    })?;
    let mut interface = linker.instance("wasi:io/streams@0.2.12")?;
    interface.resource_async("input-stream", ResourceType::host::<DynInputStream>(), move |mut store, index| {
        Box::new(async move {
            if is_pinned(store.data(), index) {
                return Ok(());
            }
            streams::HostInputStream::drop(store.data_mut().ctx().table, Resource::new_own(index)).await
        })
    })?;
    interface.resource_async("output-stream", ResourceType::host::<DynOutputStream>(), move |mut store, index| {
        Box::new(async move {
            if is_pinned(store.data(), index) {
                return Ok(());
            }
            streams::HostOutputStream::drop(store.data_mut().ctx().table, Resource::new_own(index)).await
        })
    })
}
