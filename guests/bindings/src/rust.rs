//! The bindings of the Rust SDK.

use std::{error::Error, fs, path::Path};

use wit_bindgen_core::{
    Files, WorldGenerator as _,
    wit_parser::{Resolve, WorldId},
};

const ATTRIBUTES: &str = r#"#![cfg_attr(rustfmt, rustfmt::skip)]
#![allow(missing_docs, clippy::all, reason = "generated")]"#;

/// `contract` is the digest of the contract's file.
pub(crate) fn write(mut resolve: Resolve, world: WorldId, contract: &str, file: &Path) -> Result<(), Box<dyn Error>> {
    let options = wit_bindgen_rust::Opts {
        generate_all: true,
        pub_export_macro: true,
        export_macro_name: Some("export_bindings".to_owned()),
        default_bindings_module: Some("sprag_handler::bindings".to_owned()),
        runtime_path: Some("::sprag_handler::__wit_bindgen::rt".to_owned()),
        ..Default::default()
    };
    let mut files = Files::default();
    options.build().generate(&mut resolve, world, &mut files)?;
    let (_, code) = files.iter().next().ok_or("wit-bindgen has generated no file")?;
    let code = str::from_utf8(code)?;
    Ok(fs::write(file, format!("// For the contract with the SHA-256 {contract}\n{ATTRIBUTES}\n{code}"))?)
}
