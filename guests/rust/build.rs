//! Sets `cfg(edition2026)` if this copy of the SDK has that edition's workflows. A project of edition 2027 lacks them.

fn main() {
    println!("cargo::rerun-if-changed=src");
    println!("cargo::rustc-check-cfg=cfg(edition2026)");
    if std::path::Path::new("src/edition2026/mod.rs").is_file() {
        // Projects can share a target directory, in which a copy without this file must not reuse this result.
        println!("cargo::rerun-if-changed=src/edition2026/mod.rs");
        println!("cargo::rustc-cfg=edition2026");
    }
}
