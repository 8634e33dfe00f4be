//! Lists the files that the binary embeds: the JavaScript build tools for `src/javascript.rs`, and the SDKs for
//! `src/embedded.rs`.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

/// Files below `root` that are embedded under their paths relative to it.
struct Listing {
    /// The generated file, in `OUT_DIR`.
    output: &'static str,
    root: &'static str,
    /// Files and directories, relative to `root`.
    paths: &'static [&'static str],
    extensions: &'static [&'static str],
}

const LISTINGS: [Listing; 5] = [
    Listing {
        output: "javascript_files.rs",
        root: "tools/javascript",
        paths: &[""],
        extensions: &["mjs", "cjs", "js", "json"],
    },
    Listing {
        output: "rust_sdk.rs",
        root: "../../guests/rust",
        paths: &["Cargo.toml", "src", "wit/handler.wit"],
        extensions: &["rs", "toml", "wit"],
    },
    Listing {
        output: "javascript_sdk.rs",
        root: "../../guests/javascript/sprag",
        paths: &[""],
        extensions: &["js", "mjs", "ts", "sql"],
    },
    Listing { output: "python_sdk.rs", root: "../../guests/python/sprag", paths: &[""], extensions: &["py", "sql"] },
    Listing { output: "c_sdk.rs", root: "../../guests/c/sprag", paths: &[""], extensions: &["c", "h"] },
];

fn collect(path: &Path, extensions: &[&str], files: &mut Vec<PathBuf>) -> io::Result<()> {
    if path.is_dir() && !path.ends_with("node_modules") {
        for entry in fs::read_dir(path)? {
            collect(&entry?.path(), extensions, files)?;
        }
    } else if path.extension().is_some_and(|extension| extensions.iter().any(|wanted| extension == *wanted)) {
        files.push(path.to_owned());
    }
    Ok(())
}

/// Returns an expression of the type `&[(&str, &str)]`, with the path and the text of each file.
fn generate(listing: &Listing) -> io::Result<String> {
    let mut files = Vec::new();
    for path in listing.paths {
        let path = Path::new(listing.root).join(path);
        println!("cargo::rerun-if-changed={}", path.display());
        collect(&path, listing.extensions, &mut files)?;
    }
    files.sort();
    let entries = files.iter().map(|path| {
        let name = path.strip_prefix(listing.root).expect("the file was found in this directory");
        format!("({name:?}, include_str!(concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/\", {path:?}))),\n")
    });
    Ok(format!("&[\n{}]\n", entries.collect::<String>()))
}

fn main() -> io::Result<()> {
    let directory = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR"));
    for listing in &LISTINGS {
        fs::write(directory.join(listing.output), generate(listing)?)?;
    }
    Ok(())
}
