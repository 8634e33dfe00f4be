//! Lists the files of `tools/javascript` for `src/javascript.rs`, which embeds them.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

const DIRECTORY: &str = "tools/javascript";

fn collect(directory: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() && !path.ends_with("node_modules") {
            collect(&path, files)?;
        } else if path.extension().is_some_and(|extension| ["mjs", "cjs", "js", "json"].iter().any(|e| extension == *e))
        {
            files.push(path);
        }
    }
    Ok(())
}

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed={DIRECTORY}");
    let mut files = Vec::new();
    collect(Path::new(DIRECTORY), &mut files)?;
    files.sort();
    let entries = files.iter().map(|path| {
        let name = path.strip_prefix(DIRECTORY).expect("the file was found in this directory");
        format!("({name:?}, include_str!(concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/\", {path:?}))),\n")
    });
    let output = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR"));
    fs::write(output.join("javascript_files.rs"), format!("&[\n{}]\n", entries.collect::<String>()))
}
