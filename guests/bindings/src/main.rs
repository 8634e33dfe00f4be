//! Writes the bindings of the C and Rust SDKs to the contract in `wit/`. They are committed, so that a handler's build
//! does not have to compile a generator. A test of `host/build` fails when they are out of date.

mod c;
mod rust;

use std::{error::Error, fs, path::Path};

use sha2::{Digest as _, Sha256};
use wit_bindgen_core::wit_parser::{Resolve, WorldId};

/// All that a handler can import. A component imports only what it calls.
const IMPORTS: &str = "
    include sprag:handler/handler@0.1.7;
    import sprag:handler/state@0.1.7;
    import sprag:handler/sql@0.1.7;
    import sprag:handler/config@0.1.7;
";

fn main() -> Result<(), Box<dyn Error>> {
    let guests = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let contract = guests.join("../wit/handler.wit");
    let digest = format!("{:x}", Sha256::digest(fs::read(&contract)?));
    let (resolve, world) = load(&contract, "bindings")?;
    c::write(resolve, world, &digest, &guests.join("c/sprag"))?;
    let (resolve, world) = load(&contract, "guest")?;
    rust::write(resolve, world, &digest, &guests.join("rust/src/bindings.rs"))
}

/// The world's name is part of the generated names.
fn load(contract: &Path, world: &str) -> Result<(Resolve, WorldId), Box<dyn Error>> {
    let mut resolve = Resolve::default();
    resolve.push_path(contract)?;
    let package = resolve.push_str("sdk.wit", &format!("package sprag:sdk; world {world} {{ {IMPORTS} }}"))?;
    let world = resolve.select_world(&[package], None)?;
    Ok((resolve, world))
}
