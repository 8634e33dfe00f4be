//! Reads the components of a deployment.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use sprag_assembly::failure::Failure;
use sprag_console::MAX_DEPLOYMENT;

use crate::verbs::replay::read_component;

#[derive(Default)]
pub(super) struct Bundle {
    pub names: Vec<String>,
    pub sizes: Vec<usize>,
    /// The components, concatenated.
    pub bytes: Vec<u8>,
}

impl Bundle {
    pub(super) fn read(paths: &[PathBuf], name: Option<&str>) -> Result<Self, Failure> {
        let files = paths.iter().map(|path| expand(path)).collect::<Result<Vec<_>, _>>()?.concat();
        if name.is_some() && files.len() > 1 {
            return Err(Failure::usage(format!("--name needs a single component, but there are {}", files.len())));
        }
        let mut bundle = Self::default();
        for file in &files {
            let component = read_component(file)?;
            let name = name.or_else(|| file.file_stem()?.to_str()).filter(|name| !name.contains(','));
            let Some(name) = name else {
                return Err(Failure::usage(format!("cannot deploy {} under this name", file.display()))
                    .help("a handler's name must be UTF-8 without commas; choose one with --name"));
            };
            if let Some(index) = bundle.names.iter().position(|other| other == name) {
                let first = files[index].display();
                let second = file.display();
                return Err(Failure::usage(format!("{first} and {second} are both the handler {name}; deploy one")));
            }
            if bundle.bytes.len() + component.len() > MAX_DEPLOYMENT {
                let text = format!("the components exceed the limit of {} MiB per deployment", MAX_DEPLOYMENT >> 20);
                return Err(Failure::usage(text).help("deploy them in several steps"));
            }
            bundle.names.push(name.to_owned());
            bundle.sizes.push(component.len());
            bundle.bytes.extend(component);
        }
        Ok(bundle)
    }
}

fn is_component_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().as_encoded_bytes();
    name.ends_with(b".wasm") && !name.starts_with(b".") && !path.is_dir()
}

/// A directory stands for the files that a host would load from it.
fn expand(path: &Path) -> Result<Vec<PathBuf>, Failure> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = fs::read_dir(path)
        .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>())
        .map_err(|error| Failure::usage(format!("cannot read {}: {error}", path.display())))?;
    files.retain(|file| is_component_file(file));
    if files.is_empty() {
        return Err(Failure::usage(format!("{} has no .wasm files", path.display()))
            .help("build the handlers with `sprag build --out dist`, then run `sprag deploy dist`"));
    }
    files.sort();
    Ok(files)
}
