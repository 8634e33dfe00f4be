//! The bindings of the C SDK.

use std::{error::Error, fmt::Write, fs, path::Path};

use wit_bindgen_core::{
    Files,
    wit_parser::{Resolve, WorldId},
};
use wit_component::{StringEncoding, metadata};

/// The end of what the generated code includes, and what follows it then.
const INCLUDES: &str = "#include <string.h>\n";
const NO_FREE: &str = "
// The memory of a run is freed all at once: `sprag.c`.
#define free(memory) (void)(memory)
";

/// `contract` is the digest of the contract's file.
pub(crate) fn write(mut resolve: Resolve, world: WorldId, contract: &str, sdk: &Path) -> Result<(), Box<dyn Error>> {
    let section = metadata::encode(&resolve, world, StringEncoding::UTF8, None, false)?;
    // The SDK frees what a run has got all at once (`sprag.c`), so it has no use for a function that frees each type.
    let options = wit_bindgen_c::Opts { no_helpers: true, no_object_file: true, ..Default::default() };
    let mut files = Files::default();
    options.build().generate(&mut resolve, world, &mut files)?;
    for (name, content) in files.iter() {
        let mut text = String::from_utf8(content.to_vec())?;
        if name.ends_with(".c") {
            text = text.replacen(INCLUDES, &[INCLUDES, NO_FREE].concat(), 1);
            assert!(text.contains(NO_FREE), "the generated code begins in another way");
            text.push_str(&component_type(&section, contract)?);
        }
        fs::write(sdk.join(name), text)?;
    }
    Ok(())
}

/// What makes a module that is linked with the bindings a handler: a section that says what its functions mean. `wit-bindgen` would write it as an object
/// file; as text it can be committed, and carried in the binary of `sprag`.
fn component_type(section: &[u8], contract: &str) -> Result<String, Box<dyn Error>> {
    let mut text = format!("\n// The component's type, of the contract with the SHA-256 {contract}");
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
