//! Writes the C SDK's bindings to the contract in `wit/`. They are committed, so that nobody who writes a handler needs this program; a test of
//! `host/build` fails when they are out of date.

use std::{error::Error, fmt::Write, fs, path::Path};

use sha2::{Digest as _, Sha256};
use wit_bindgen_core::{Files, wit_parser::Resolve};
use wit_component::{StringEncoding, metadata};

/// All that a handler can import. A component imports what it calls.
const WORLD: &str = "
    package sprag:sdk;
    world bindings {
        include sprag:handler/handler@0.1.7;
        import sprag:handler/state@0.1.7;
        import sprag:handler/sql@0.1.7;
        import sprag:handler/config@0.1.7;
    }
";

/// The end of what the generated code includes, and what follows it then.
const INCLUDES: &str = "#include <string.h>\n";
const NO_FREE: &str = "
// The memory of a run is freed all at once: `sprag.c`.
#define free(memory) (void)(memory)
";

fn main() -> Result<(), Box<dyn Error>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR"));
    let contract = Sha256::digest(fs::read(folder.join("wit/handler.wit"))?);
    let mut resolve = Resolve::default();
    resolve.push_path(folder.join("wit"))?;
    let package = resolve.push_str("sdk.wit", WORLD)?;
    let world = resolve.select_world(&[package], None)?;

    let section = metadata::encode(&resolve, world, StringEncoding::UTF8, None)?;
    // The SDK frees what a run has got all at once (`sprag.c`), so it has no use for a function that frees each type.
    let options = wit_bindgen_c::Opts { no_helpers: true, no_object_file: true, ..Default::default() };
    let mut files = Files::default();
    options.build().generate(&mut resolve, world, &mut files)?;
    for (name, content) in files.iter() {
        let mut text = String::from_utf8(content.to_vec())?;
        if name.ends_with(".c") {
            text = text.replacen(INCLUDES, &[INCLUDES, NO_FREE].concat(), 1);
            assert!(text.contains(NO_FREE), "the generated code begins in another way");
            text.push_str(&component_type(&section, &contract)?);
        }
        fs::write(folder.join("../sprag").join(name), text)?;
    }
    Ok(())
}

/// What makes a module that is linked with the bindings a handler: a section that says what its functions mean. `wit-bindgen` would write it as an object
/// file; as text it can be committed, and carried in the binary of `sprag`.
fn component_type(section: &[u8], contract: &[u8]) -> Result<String, Box<dyn Error>> {
    let mut text = String::from("\n// The component's type, of the contract with the SHA-256 ");
    for byte in contract {
        write!(text, "{byte:02x}")?;
    }
    text.push_str(
        "

void __component_type_object_force_link_bindings(void) {}

__asm__(
  \".section \\\".custom_section.component-type:bindings\\\",\\\"\\\",@\\n\"
",
    );
    for line in section.chunks(32) {
        let bytes: Vec<String> = line.iter().map(u8::to_string).collect();
        writeln!(text, "  \".byte {}\\n\"", bytes.join(","))?;
    }
    text.push_str(");\n");
    Ok(text)
}
