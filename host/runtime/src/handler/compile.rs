//! Obtains a component's native code, from the cache or from the compiler.

use std::sync::{Arc, Once};

use sprag_clock::Stopwatch;
use sprag_core::ids::{Digest, EndpointName};
use wasmparser::{Validator, WasmFeatures};
use wasmtime::{Engine, component::Component};

use super::{Compile, invalid};
use crate::{
    budget::{BUDGET, RunKind, RunMemory},
    component::LoadError,
    config::{HandlerConfig, Isolation},
    engine::{Mode, Runtime, count_slots, fits_pool},
    snapshot::{Split, memory::Image},
};

/// The compiler's peak memory, relative to its input. For the interpreters, it is 40 to 70 with 2 to 16 threads.
const MEMORY_PER_CODE_BYTE: usize = 64;

pub(super) struct Compiled {
    pub(super) component: Component,
    /// The initial memory, if the component was compiled without it.
    pub(super) image: Option<Arc<Image>>,
    pub(super) cached: bool,
    /// Of one instance. `None` if it does not use the pool.
    pub(super) pool_slots: Option<u32>,
}

/// Whether a component is compiled separately from its initial memory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SnapshotNeed {
    IfFaster,
    /// Without an image, a workflow is replayed after each step, because the step's changes cannot be undone.
    Preferred,
    Required,
}

impl Runtime {
    pub(super) fn compile(
        &self,
        bytes: &[u8],
        config: &HandlerConfig,
        need: SnapshotNeed,
        progress: &dyn Fn(Compile),
    ) -> Result<Compiled, LoadError> {
        let stack = config.limits.stack;
        let engine = self.engine(stack).map_err(|error| LoadError::Limits(error.to_string()))?;
        let announcement = Once::new();
        let announce = || {
            announcement.call_once(|| progress(Compile::Started { bytes: bytes.len() }));
            Ok(())
        };
        if need == SnapshotNeed::Required {
            let compiled = Split::new(bytes).and_then(|split| self.compile_snapshot(&split, stack, announce));
            return compiled.map_err(|error| invalid(&error));
        }
        let is_preferred = need == SnapshotNeed::Preferred;
        // Snapshot memories need as much address space as pool slots do.
        if is_preferred || matches!(self.mode(), Mode::Pool { .. }) {
            let compiled = Split::new(bytes).and_then(|split| {
                let is_useful = is_preferred || split.is_large() || restores_quickly(config);
                wasmtime::ensure!(is_useful, "the instance pool is faster");
                self.compile_snapshot(&split, stack, announce)
            });
            match compiled {
                Ok(compiled) => return Ok(compiled),
                Err(reason) if is_preferred => tracing::warn!(
                    "the workflows of {} will be replayed after each step, because its memory cannot be restored: \
                     {reason:#}",
                    config.name()
                ),
                Err(reason) => tracing::debug!("the component is compiled together with its data: {reason:#}"),
            }
        }
        let key = Digest::of(bytes);
        let general = self.general_engine(stack).map_err(|error| invalid(&error))?;
        // No ordinary component has this key. A cache hit saves a compilation that the pool would refuse again.
        let general_key = Digest::of(format!("general {key}").as_bytes());
        let was_refused = self.inner.cache.as_ref().is_some_and(|cache| cache.contains(&general, general_key));
        if fits_pool(&config.limits) && !was_refused {
            match self.compile_cached(&engine, key, bytes, announce) {
                Ok(compiled) => {
                    let has_pool = matches!(self.mode(), Mode::Pool { .. });
                    return Ok(Compiled { pool_slots: has_pool.then(|| count_slots(&compiled.component)), ..compiled });
                }
                Err(reason) => tracing::debug!("{} runs outside the instance pool: {reason:#}", config.name()),
            }
        }
        let key = if fits_pool(&config.limits) { general_key } else { key };
        self.compile_cached(&general, key, bytes, announce).map_err(|error| explain_refusal(bytes, &error))
    }

    fn compile_snapshot(
        &self,
        split: &Split<'_>,
        stack: usize,
        announce: impl FnOnce() -> wasmtime::Result<()>,
    ) -> wasmtime::Result<Compiled> {
        let image = Some(Image::new(split)?);
        // No ordinary component has this key, so a cache hit proves that the code was validated.
        let key = Digest::of(format!("snapshot {}", Digest::of(&split.code)).as_bytes());
        let _lock = self.inner.cache.as_ref().and_then(|cache| cache.lock(key));
        let on_miss = || split.validate().and_then(|()| announce());
        Ok(Compiled { image, ..self.compile_cached(&self.snapshot_engine(stack)?, key, &split.code, on_miss)? })
    }

    fn compile_cached(
        &self,
        engine: &Engine,
        key: Digest,
        bytes: &[u8],
        on_miss: impl FnOnce() -> wasmtime::Result<()>,
    ) -> wasmtime::Result<Compiled> {
        let cache = self.inner.cache.as_ref();
        if let Some(component) = cache.and_then(|cache| cache.load(engine, key)) {
            return Ok(Compiled { component, image: None, cached: true, pool_slots: None });
        }
        on_miss()?;
        let memory = RunMemory::new(Stopwatch::start());
        let _active = memory.begin(&EndpointName::from(""), RunKind::Uninterrupted);
        let _charge = memory.charge_blocking((bytes.len() * MEMORY_PER_CODE_BYTE).min(BUDGET.max_run()));
        let component = Component::from_binary(engine, bytes)?;
        if let Some(cache) = cache {
            cache.store(engine, key, &component);
        }
        Ok(Compiled { component, image: None, cached: false, pool_slots: None })
    }
}

/// A component that is valid with all proposals uses one that the engine lacks.
fn explain_refusal(component: &[u8], error: &wasmtime::Error) -> LoadError {
    match (invalid(error), Validator::new_with_features(WasmFeatures::all()).validate_all(component)) {
        (LoadError::Invalid(text), Ok(_)) => LoadError::Unsupported(text),
        (invalid, _) => invalid,
    }
}

/// Whether the handler's instances would be restored after each run, without discarding their pages.
fn restores_quickly(config: &HandlerConfig) -> bool {
    config.isolation == Isolation::Message
        && config.folders.is_empty()
        && sprag_platform::current().finds_modified_pages()
}
