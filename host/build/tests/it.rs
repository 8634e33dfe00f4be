//! The tests that run real compilers and the components that they produce. One binary, so that Wasmtime is linked once.

mod conformance;
mod intl;
mod new_and_build;
mod node;
mod shared_sdk;
