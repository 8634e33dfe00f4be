//! Tests of `sprag-store` and `sprag-split` that need the kit, which depends on those crates.

mod inbox_beside;
mod memory_store;
mod split;
