//! The contract and the SDKs, carried in the binary: nothing is published anywhere, so what a new project needs comes from here.

use crate::Language;

/// `wit/handler.wit`.
pub(crate) const CONTRACT: &str = include_str!("../../../wit/handler.wit");
/// How [`CONTRACT`] and the SDKs that need it spell its version.
pub(crate) const VERSION: &str = "@0.1.7";

/// The part of WASI that requests over HTTP need.
pub(crate) const WASI_HTTP: &str = include_str!("../templates/wasi-http.wit");

/// Where they lie in a project's `wit/`.
pub(crate) const CONTRACT_FILE: &str = "deps/sprag-handler/handler.wit";
pub(crate) const WASI_HTTP_FILE: &str = "deps/wasi-http/wasi-http.wit";

/// A file of an SDK: its path in the SDK's folder, and its text.
pub(crate) type File = (&'static str, &'static str);

// build.rs lists these files. They include each SDK's test host.
const RUST: &[File] = include!(concat!(env!("OUT_DIR"), "/rust_sdk.rs"));
const JAVASCRIPT: &[File] = include!(concat!(env!("OUT_DIR"), "/javascript_sdk.rs"));
const PYTHON: &[File] = include!(concat!(env!("OUT_DIR"), "/python_sdk.rs"));
const C: &[File] = include!(concat!(env!("OUT_DIR"), "/c_sdk.rs"));

/// A new Rust project starts from the dependency versions that the SDK is tested with. Cargo adds the project itself.
pub(crate) const RUST_LOCK: &str = include_str!("../../../guests/rust/Cargo.lock");

/// The file of an SDK that names the version of its contract.
pub(crate) fn contract_file(language: Language) -> &'static str {
    match language {
        Language::Rust => "wit/handler.wit",
        Language::JavaScript => "index.js",
        Language::Python => "__init__.py",
        Language::C => "bindings.c",
    }
}

pub(crate) fn sdk_files(language: Language) -> impl Iterator<Item = File> {
    let files = match language {
        Language::Rust => RUST,
        Language::JavaScript => JAVASCRIPT,
        Language::Python => PYTHON,
        Language::C => C,
    };
    files.iter().copied()
}

pub(crate) fn import_line(import: crate::Import) -> String {
    match import {
        crate::Import::Http => "import wasi:http/outgoing-handler@0.2.0;".to_owned(),
        own => format!("import sprag:handler/{own}{VERSION};"),
    }
}

/// A world of its own: the handler's, and these imports.
pub(crate) fn world(world: &str, package: &str, imports: &[crate::Import]) -> String {
    let imports: String = imports.iter().map(|import| format!("  {}\n", import_line(*import))).collect();
    format!(
        "package handlers:{};\n\nworld {world} {{\n  include sprag:handler/handler{VERSION};\n{imports}}}\n",
        wit_name(package)
    )
}

/// WIT wants words that begin with a letter, joined by single hyphens. Names of folders may be anything.
fn wit_name(name: &str) -> String {
    let words: Vec<String> = name
        .split(|letter: char| !letter.is_ascii_alphanumeric())
        .filter(|word| word.starts_with(|first: char| first.is_ascii_alphabetic()))
        .map(str::to_ascii_lowercase)
        .collect();
    // The `%` lets a word be a keyword.
    if words.is_empty() { "unnamed".to_owned() } else { format!("%{}", words.join("-")) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    /// Every file of the SDKs is carried: a forgotten one would only be missed by a user of `sprag new`.
    #[test]
    fn every_file_of_the_sdks_is_embedded() {
        let guests = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../guests");
        for (root, folder, embedded) in [
            ("rust", "src", RUST),
            ("javascript/sprag", "", JAVASCRIPT),
            ("python/sprag", "", PYTHON),
            ("c/sprag", "", C),
        ] {
            let root = guests.join(root);
            let mut files = crate::sources::source_files(&root.join(folder)).unwrap();
            files.extend(crate::sources::source_files(&root.join(folder).join("testing")).unwrap());
            let there: BTreeSet<&Path> = files.iter().map(|file| file.strip_prefix(&root).unwrap()).collect();
            let carried = embedded.iter().map(|(path, _)| Path::new(path)).filter(|path| path.starts_with(folder));
            assert_eq!(carried.collect::<BTreeSet<_>>(), there, "{}", root.display());
        }
    }

    #[test]
    fn the_generated_bindings_are_of_this_contract() {
        for (sdk, file) in [(C, "bindings.c"), (RUST, "src/bindings.rs")] {
            let (_, bindings) = sdk.iter().find(|(path, _)| *path == file).unwrap();
            let digest = crate::project::digest(CONTRACT.as_bytes());
            assert!(bindings.contains(&digest), "{file} is out of date; run `cargo run` in guests/bindings");
        }
    }

    #[test]
    fn a_world_is_named_whatever_the_folder_is_called() {
        for name in ["orders", "My Orders 2", "interface", "2024", "a--b_c"] {
            let text = world("guest", name, &crate::Import::ALL);
            let mut resolve = wit_parser::Resolve::default();
            resolve.push_str("handler.wit", CONTRACT).unwrap();
            resolve.push_str("wasi-http.wit", WASI_HTTP).unwrap();
            resolve.push_str("world.wit", &text).unwrap_or_else(|error| panic!("{name}: {error:#}\n{text}"));
        }
    }
}
