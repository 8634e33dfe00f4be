//! The tests that run real compilers and the components that they produce. One binary, so that Wasmtime is linked once.

mod conformance;
mod shared_sdk;

#[path = "."]
mod builds {
    pub(crate) mod intl;
    pub(crate) mod new_and_build;
    pub(crate) mod node;
}
