//! The settings of a loaded handler, which all its runs share.

use std::sync::Arc;

use sprag_core::ids::HandlerName;

use crate::{
    config::HandlerConfig,
    http::Outbound,
    recording::{Redactor, SecretMask},
};

/// The bytes that a guest may pass in one call in addition to a body: properties, ids, or a state value of 1 MiB.
const CALL_EXTRA: usize = 2 << 20;

pub(crate) struct Shared {
    pub(crate) name: HandlerName,
    pub(crate) config: HandlerConfig,
    pub(crate) imports_wasi: bool,
    /// Set only if the component imports `http` or `wasi:http`.
    pub(crate) http: Option<Outbound>,
    pub(crate) redactor: Redactor,
    pub(crate) mask: Option<Arc<SecretMask>>,
    pub(crate) settings: sprag_core::workflow::Settings,
    /// The component gets its variables when it is loaded, and not through WASI.
    pub(crate) is_initialized: bool,
    /// The component has no other local time, whatever its `TZ`.
    pub(crate) requires_utc: bool,
    /// It is an interpreter whose contract cannot report which variables a workflow's function reads.
    pub(crate) hides_variable_reads: bool,
    /// It imports `wasi:random/insecure-seed`.
    pub(crate) imports_hash_seed: bool,
    /// The address of CPython's state, in a Python component.
    pub(crate) python_runtime: Option<usize>,
    /// In a JavaScript component, the table from the lines of its bundle to those of its sources.
    pub(crate) source_lines: Option<Arc<[u8]>>,
}

impl Shared {
    pub(crate) fn hostcall_bytes(&self) -> usize {
        self.config.limits.body.saturating_add(CALL_EXTRA)
    }
}
