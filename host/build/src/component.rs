//! The component around a handler: its WIT folder before the compiler runs, the wrapping of a core module, and the check afterwards.

use std::fs;
use std::path::{Path, PathBuf};

use sprag_runtime::{LoadError, OPTIONAL_IMPORTS};
use wasi_preview1_component_adapter_provider::{
    WASI_SNAPSHOT_PREVIEW1_ADAPTER_NAME as PREVIEW1, WASI_SNAPSHOT_PREVIEW1_REACTOR_ADAPTER as ADAPTER,
};
use wit_component::{ComponentEncoder, WitPrinter};
use wit_parser::{Resolve, World, WorldKey};

use crate::error::Doing;
use crate::files::write;
use crate::{Error, Import, Project, embedded, sdk};

/// The generated world that adds the optional interfaces to a project's own world.
const COMPLETE_WORLD: &str = "sprag-complete";

pub(crate) struct Compiled {
    pub(crate) component: Vec<u8>,
    pub(crate) files_read: Vec<PathBuf>,
}

/// A WIT folder that is complete, and the world in it. That world has the optional interfaces too, so that handlers
/// with different imports share one prepared interpreter.
pub(crate) struct Wit {
    pub(crate) folder: PathBuf,
    pub(crate) world: &'static str,
    /// The optional interfaces that the project's own world lacks, as `sprag:handler/sql`.
    pub(crate) unused_imports: Vec<&'static str>,
    pub(crate) has_wasi_http: bool,
    /// Equal for worlds that can share a prepared interpreter.
    pub(crate) fingerprint: String,
}

/// Copies the project's `wit/` into `scratch` and adds what it lacks: the contract, WASI's part for HTTP, and without any world of its own one that is just
/// `handler`. So a project needs a `wit/` only to ask for more imports, and never has an outdated copy of the contract by accident.
pub(crate) fn prepare_wit(project: &Project, scratch: &Path) -> Result<Wit, Error> {
    let folder = scratch.join("wit");
    let own = project.folder.join("wit");
    if own.is_dir() {
        copy_folder(&own, &folder)?;
        // The interpreters ignore the last number of an import's version, so one contract serves every supported SDK.
        sdk::update_wit(&folder)?;
    } else {
        write(&folder.join("world.wit"), &embedded::world("guest", &project.name, &[]))?;
    }
    let texts = texts(&folder)?;
    // A project's own copy of a WASI package would collide with the same package in this file.
    let has_room = !texts.contains("package wasi:");
    if has_room || texts.contains("wasi:http/") && !texts.contains("package wasi:http") {
        write(&folder.join(embedded::WASI_HTTP_FILE), embedded::WASI_HTTP)?;
    }
    let not_a_handler = |reason: String| Error::NotAHandler { handler: project.name.clone(), reason };
    let parse = || {
        let mut resolve = Resolve::default();
        let (package, _) = resolve.push_dir(&folder).map_err(|error| not_a_handler(format!("its WIT: {error:#}")))?;
        Ok::<_, Error>((resolve, package))
    };
    // The contract may lie in `deps` under any name, so the question is whether it resolves.
    let (resolve, package) = parse()
        .or_else(|_| write(&folder.join(embedded::CONTRACT_FILE), embedded::CONTRACT).and_then(|()| parse()))?;
    let own = resolve
        .select_world(&[package], None)
        .map_err(|error| not_a_handler(format!("its WIT must have one world: {error:#}")))?;
    let own = &resolve.worlds[own];
    let declares = |name: &str| interfaces(&resolve, own).any(|interface| interface.starts_with(&format!("{name}@")));
    let declares_wasi_http = declares("wasi:http/outgoing-handler");
    // The SDKs use the contract's own HTTP interface. It needs the same grant as `wasi:http`, so such worlds get both.
    let is_used = |name: &str| declares(name) || name == "sprag:handler/http" && declares_wasi_http;
    let unused_imports = OPTIONAL_IMPORTS.into_iter().filter(|name| !is_used(name)).collect();

    let optional = ["state", "sql", "config", "http", "compute"];
    let mut imports = optional.map(|name| format!("import sprag:handler/{name}{};", embedded::VERSION)).to_vec();
    imports.extend(has_room.then(|| embedded::import_line(Import::Http)));
    let complete = format!("world {COMPLETE_WORLD} {{\n  {}\n  include %{};\n}}\n", imports.join("\n  "), own.name);
    write(&folder.join(format!("{COMPLETE_WORLD}.wit")), &complete)?;
    let (resolve, package) = parse()?;
    let world = &resolve.worlds[resolve.packages[package].worlds[COMPLETE_WORLD]];
    let items = world.imports.keys().chain(world.exports.keys());
    let mut parts: Vec<_> = items.map(|key| resolve.name_world_key(key)).collect();
    for (dependency, _) in resolve.packages.iter().filter(|(id, _)| *id != package) {
        let mut printer = WitPrinter::default();
        printer.print(&resolve, dependency, &[]).map_err(|error| not_a_handler(format!("its WIT: {error:#}")))?;
        parts.push(printer.output.to_string());
    }
    parts.sort();
    let has_wasi_http = has_room || declares_wasi_http;
    Ok(Wit { folder, world: COMPLETE_WORLD, unused_imports, has_wasi_http, fingerprint: parts.join("\n") })
}

/// The interfaces that a world imports, as `sprag:handler/state@0.1.7`.
fn interfaces(resolve: &Resolve, world: &World) -> impl Iterator<Item = String> {
    world.imports.keys().filter_map(|key| match key {
        WorldKey::Interface(interface) => resolve.id_of(*interface),
        WorldKey::Name(_) => None,
    })
}

/// The WIT files in this folder and below, without line comments, which can name packages that no world uses.
fn texts(folder: &Path) -> Result<String, Error> {
    let doing = || format!("reading {}", folder.display());
    let mut all = String::new();
    for entry in fs::read_dir(folder).doing(doing)? {
        let path = entry.doing(doing)?.path();
        if path.is_dir() {
            all.push_str(&texts(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "wit") {
            let text = fs::read_to_string(&path).doing(|| format!("reading {}", path.display()))?;
            all.extend(text.split_inclusive('\n').filter(|line| !line.trim_start().starts_with("//")));
        }
    }
    Ok(all)
}

/// Makes a component of a core module that carries component type information. What is a component already stays as it is. A C library that prints or
/// looks at the time imports WASI preview 1, which the adapter translates.
pub(crate) fn wrap(name: &str, module: Vec<u8>) -> Result<Vec<u8>, Error> {
    // Bytes 4 to 8 of the header: version and layer, where 1 is the component layer.
    if module.get(4..8) == Some(&[0x0d, 0, 1, 0]) {
        return Ok(module);
    }
    ComponentEncoder::default()
        .validate(true)
        .module(&module)
        .and_then(|encoder| encoder.adapter(PREVIEW1, ADAPTER)?.encode())
        .map_err(|error| Error::NotAHandler { handler: name.to_owned(), reason: format!("{error:#}") })
}

/// Refuses what Sprag could not load, and answers the interfaces that the component imports.
pub(crate) fn check(name: &str, component: &[u8]) -> Result<Vec<String>, Error> {
    sprag_runtime::handler_imports(component).map_err(|error| {
        let reason = match error {
            LoadError::MissingExport(export) => format!("it exports no `{export}`"),
            error => error.to_string(),
        };
        Error::NotAHandler { handler: name.to_owned(), reason }
    })
}

fn copy_folder(from: &Path, to: &Path) -> Result<(), Error> {
    let doing = || format!("copying {}", from.display());
    fs::create_dir_all(to).doing(doing)?;
    for entry in fs::read_dir(from).doing(doing)? {
        let entry = entry.doing(doing)?;
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_folder(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target).doing(doing)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Language;

    fn prepare(folder: &Path) -> Wit {
        let scratch = tempfile::tempdir().unwrap();
        prepare_wit(&Project::find(folder).unwrap()[0], scratch.path()).unwrap()
    }

    #[test]
    fn no_import_and_no_copy_of_the_contract_needs_another_interpreter() {
        let mut fingerprints = std::collections::BTreeSet::new();
        for (imports, used) in [(&[][..], 0), (&[Import::State], 1), (&[Import::Http], 3), (&Import::ALL, 6)] {
            let parent = tempfile::tempdir().unwrap();
            let folder = crate::new(parent.path(), "orders", Language::Python, imports).unwrap();
            let wit = prepare(&folder);
            assert_eq!(wit.unused_imports.len(), OPTIONAL_IMPORTS.len() - used, "{imports:?}");
            fs::remove_dir_all(folder.join("wit/deps")).unwrap();
            fingerprints.extend([wit.fingerprint, prepare(&folder).fingerprint]);
        }
        assert_eq!(fingerprints.len(), 1);
    }
}
