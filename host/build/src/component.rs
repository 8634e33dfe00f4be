//! The component around a handler: its WIT folder before the compiler runs, the wrapping of a core module, and the check afterwards.

use std::fs;
use std::path::{Path, PathBuf};

use wasi_preview1_component_adapter_provider::{
    WASI_SNAPSHOT_PREVIEW1_ADAPTER_NAME as PREVIEW1, WASI_SNAPSHOT_PREVIEW1_REACTOR_ADAPTER as ADAPTER,
};
use wit_component::{ComponentEncoder, DecodedWasm, WitPrinter};
use wit_parser::{Resolve, World, WorldItem, WorldKey};

use crate::error::Doing;
use crate::files::write;
use crate::{Error, Project, embedded, sdk};

/// The generated world that adds the contract's HTTP interface to a project's own world.
const HTTP_WORLD: &str = "sprag-with-http";
const COMPUTE_WORLD: &str = "sprag-with-compute";

pub(crate) struct Compiled {
    pub(crate) component: Vec<u8>,
    pub(crate) files_read: Vec<PathBuf>,
}

/// A WIT folder that is complete, and the world in it.
pub(crate) struct Wit {
    pub(crate) folder: PathBuf,
    pub(crate) world: String,
    /// The world has requests over HTTP.
    pub(crate) has_http: bool,
    pub(crate) has_sql: bool,
    /// Equal for worlds that differ only in name, which can share a prepared interpreter.
    pub(crate) fingerprint: String,
}

impl Wit {
    /// Adds the `compute` interface to the world, for the build's own scripts.
    pub(crate) fn import_compute(&mut self) -> Result<(), Error> {
        let interface = format!("sprag:handler/compute{}", embedded::VERSION);
        let world = format!("world {COMPUTE_WORLD} {{\n  include %{};\n  import {interface};\n}}\n", self.world);
        write(&self.folder.join(format!("{COMPUTE_WORLD}.wit")), &world)?;
        COMPUTE_WORLD.clone_into(&mut self.world);
        self.fingerprint = format!("{}\n{interface}", self.fingerprint);
        Ok(())
    }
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
    if texts.contains("wasi:http/") && !texts.contains("package wasi:http") {
        write(&folder.join(embedded::WASI_HTTP_FILE), embedded::WASI_HTTP)?;
    }
    let mut resolve = Resolve::default();
    // The contract may lie in `deps` under any name, so the question is whether it resolves.
    let mut parsed = resolve.push_dir(&folder);
    if parsed.is_err() {
        write(&folder.join(embedded::CONTRACT_FILE), embedded::CONTRACT)?;
        resolve = Resolve::default();
        parsed = resolve.push_dir(&folder);
    }
    let not_a_handler = |reason: String| Error::NotAHandler { handler: project.name.clone(), reason };
    let (package, _) = parsed.map_err(|error| not_a_handler(format!("its WIT: {error:#}")))?;
    let world = resolve
        .select_world(&[package], None)
        .map_err(|error| not_a_handler(format!("its WIT must have one world: {error:#}")))?;
    let world = &resolve.worlds[world];
    let has_http = interfaces(&resolve, world).any(|interface| interface.starts_with("wasi:http/outgoing-handler@"));
    let has_sql = interfaces(&resolve, world).any(|interface| interface.starts_with("sprag:handler/sql@"));
    let items = world.imports.keys().chain(world.exports.keys());
    let mut parts: Vec<_> = items.map(|key| resolve.name_world_key(key)).collect();
    for (dependency, _) in resolve.packages.iter().filter(|(id, _)| *id != package) {
        let mut printer = WitPrinter::default();
        printer.print(&resolve, dependency, &[]).map_err(|error| not_a_handler(format!("its WIT: {error:#}")))?;
        parts.push(printer.output.to_string());
    }
    let mut name = world.name.clone();
    // The SDKs use the contract's own HTTP interface. It needs the same grant as `wasi:http`, so such worlds get both.
    let interface = format!("sprag:handler/http{}", embedded::VERSION);
    if has_http && interfaces(&resolve, world).all(|imported| imported != interface) {
        let extended = format!("world {HTTP_WORLD} {{\n  include %{name};\n  import {interface};\n}}\n");
        write(&folder.join(format!("{HTTP_WORLD}.wit")), &extended)?;
        HTTP_WORLD.clone_into(&mut name);
        parts.push(interface);
    }
    parts.sort();
    Ok(Wit { folder, world: name, has_http, has_sql, fingerprint: parts.join("\n") })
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
    let not_a_handler = |reason: String| Error::NotAHandler { handler: name.to_owned(), reason };
    let decoded = wit_component::decode(component).map_err(|error| not_a_handler(format!("{error:#}")))?;
    let DecodedWasm::Component(resolve, world) = decoded else {
        return Err(not_a_handler("the compiler produced a WIT package, not a component".to_owned()));
    };
    let world = &resolve.worlds[world];
    for export in ["describe", "handle"] {
        let found = world.exports.get(&WorldKey::Name(export.to_owned()));
        if !matches!(found, Some(WorldItem::Function(_))) {
            return Err(not_a_handler(format!("it exports no `{export}`")));
        }
    }
    Ok(interfaces(&resolve, world).collect())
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
    use crate::{Import, Language};

    fn fingerprint(folder: &Path) -> String {
        let scratch = tempfile::tempdir().unwrap();
        prepare_wit(&Project::find(folder).unwrap()[0], scratch.path()).unwrap().fingerprint
    }

    #[test]
    fn a_copy_of_the_contract_does_not_need_another_interpreter() {
        for import in [Import::State, Import::Http] {
            let parent = tempfile::tempdir().unwrap();
            let folder = crate::new(parent.path(), "orders", Language::Python, &[import]).unwrap();
            let with_copy = fingerprint(&folder);
            fs::remove_dir_all(folder.join("wit/deps")).unwrap();
            assert_eq!(fingerprint(&folder), with_copy);
        }
    }
}
