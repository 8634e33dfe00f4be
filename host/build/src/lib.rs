//! Compiles handlers of any supported language into components, and writes the project that a new handler starts from.
//!
//! A handler's author should need their own language and nothing else: no flags, no adapter, no idea of what a component is.
//! So this crate finds out what a folder holds ([`Project`]), brings the pinned compiler for JavaScript, Python or C into a cache folder,
//! finds the Rust toolchain that can compile for WebAssembly here, and says in one line what is missing and how to get it.
//!
//! Start reading at [`build`] and [`new`].
//!
//! *Invariant:* this crate knows the contract in `wit/` and the guests' SDKs. It uses the runtime only for snapshots
//! and marks.

mod c;
mod cargo;
mod cargo_sdk;
mod component;
mod contract;
mod discover;
mod edit;
mod embedded;
mod error;
mod files;
pub mod git;
mod guard;
mod inputs;
mod javascript;
mod npm;
mod progress;
mod project;
mod pypi;
mod python;
mod repository;
mod requirements;
mod rust;
mod scaffold;
mod sdk;
mod sdk_link;
mod sdk_use;
mod shared_sdk;
mod sources;
mod stale_files;
mod stamp;
mod toolbox;
mod uv;
mod workspace;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::component::Compiled;
use crate::error::Doing;
use crate::files::replace;
use crate::inputs::ExternalInputs;
use crate::stamp::Stamp;

pub use discover::{Discovery, discover};
pub use error::Error;
pub use progress::{Progress, Report};
pub use project::{Found, Import, Language, Project};
pub use repository::{Added, add_handler};
pub use scaffold::{new, new_typescript};
pub use stamp::Components;
pub use toolbox::{Toolbox, default_tools_folder};

/// A component that is up to date.
#[derive(Debug, Clone)]
pub struct Built {
    pub name: String,
    pub language: Language,
    /// The component's file.
    pub file: PathBuf,
    pub bytes: u64,
    /// The interfaces it imports, as `sprag:handler/state@0.1.7`: what the endpoint's configuration must grant.
    pub imports: Vec<String>,
    /// Nothing had changed, so nothing was compiled.
    pub unchanged: bool,
    pub took: Duration,
}

/// Compiles every handler at `paths` (each a project's folder, a folder with projects below it, or a `.js` or `.py` file) and
/// puts `NAME.wasm` into `out`. Without `out` it goes into `handlers/` beside the nearest `sprag.toml` upwards, else into the project's folder.
///
/// A file in `out` is replaced as a whole or not at all. Stops at the first handler that does not build.
pub fn build(
    paths: &[PathBuf],
    out: Option<&Path>,
    toolbox: &Toolbox,
    report: Report<'_>,
) -> Result<Vec<Built>, Error> {
    let mut projects = Vec::new();
    for path in paths {
        projects.extend(Project::find(path)?);
    }
    projects.iter().map(|project| build_project(project, out, toolbox, report)).collect()
}

/// Compiles one handler. See [`build`].
pub fn build_project(
    project: &Project,
    out: Option<&Path>,
    toolbox: &Toolbox,
    report: Report<'_>,
) -> Result<Built, Error> {
    let started = sprag_clock::real::instant();
    let file = output_file(project, out);
    guard::check_build(project)?;
    let compiler = Compiler::find(project.language, &project.folder, toolbox)?;
    match &compiler {
        Compiler::Rust(toolchain) => {
            cargo::reject_second_sdk(project)?;
            toolchain.lock_versions(project, toolbox, report)?;
        }
        Compiler::JavaScript(_) => npm::prepare(project, toolbox, report)?,
        Compiler::Python(_) | Compiler::C(_) => {}
    }
    let sources = project.sources_digest()?;
    let tools = [&compiler.version(), embedded::CONTRACT, embedded::WASI_HTTP].join("\0");
    let tools = project::digest(tools.as_bytes());

    if let Some(stamp) = Stamp::for_file(&file, toolbox)
        && (&stamp.project, &stamp.sources, &stamp.tools) == (&project.path, &sources, &tools)
        && (toolbox.prefers_quick_builds || !stamp.is_quick)
        && stamp.external.changes().is_none()
        && let Ok(bytes) = sprag_runtime::read_component(&file)
        && project::digest(&bytes) == stamp.output
    {
        report(Progress::Step(&format!("{}: unchanged", project.name)));
        return Ok(Built {
            name: project.name.clone(),
            language: project.language,
            file,
            bytes: bytes.len() as u64,
            imports: stamp.imports,
            unchanged: true,
            took: started.elapsed(),
        });
    }

    let compile_started = sprag_clock::real::system_time();
    let Compiled { mut component, files_read } =
        compiler.compile(project, toolbox, report).map_err(sdk_use::explain_missing_import)?;
    let external = ExternalInputs::record(files_read, project, toolbox, compile_started)?;
    let imports = component::check(&project.name, &component)?;
    guard::check_imports(project, &imports)?;
    sprag_runtime::mark_rules(&mut component);
    let out = file.parent().expect("the file was joined to a directory");
    fs::create_dir_all(out).doing(|| format!("creating {}", out.display()))?;
    replace(&file, &component)?;
    let output = project::digest(&component);
    let is_quick = toolbox.prefers_quick_builds && project.language == Language::Rust;
    Stamp { project: project.path.clone(), sources, tools, external, output, imports: imports.clone(), is_quick }
        .write(&file, toolbox)?;
    Ok(Built {
        name: project.name.clone(),
        language: project.language,
        file,
        bytes: component.len() as u64,
        imports,
        unchanged: false,
        took: started.elapsed(),
    })
}

fn output_file(project: &Project, out: Option<&Path>) -> PathBuf {
    out.map_or_else(|| project.default_out(), Path::to_owned).join(format!("{}.wasm", project.name))
}

/// Makes the next build of this project compile even if no input has changed.
pub fn invalidate(project: &Project, out: Option<&Path>, toolbox: &Toolbox) -> Result<(), Error> {
    if project.language == Language::Python {
        let (directory, _lock) = toolbox.python_build_directory(&project.path)?;
        fs::remove_dir_all(&directory).doing(|| format!("removing {}", directory.display()))?;
    }
    let stamp = Stamp::path(&output_file(project, out), toolbox);
    if stamp.exists() { fs::remove_file(&stamp).doing(|| format!("removing {}", stamp.display())) } else { Ok(()) }
}

/// Changes with the project's sources and with the other files that its last build read.
pub fn watch_digest(project: &Project, out: Option<&Path>, toolbox: &Toolbox) -> Result<String, Error> {
    let stamp = Stamp::for_file(&output_file(project, out), toolbox);
    Ok(project.sources_digest()? + &stamp.and_then(|stamp| stamp.external.changes()).unwrap_or_default())
}

/// The existing directories in which a change can alter [`watch_digest`], without their subdirectories.
pub fn watch_directories(project: &Project, out: Option<&Path>, toolbox: &Toolbox) -> Result<BTreeSet<PathBuf>, Error> {
    let stamp = Stamp::for_file(&output_file(project, out), toolbox);
    let mut files = Vec::from_iter(stamp.iter().flat_map(|stamp| stamp.external.files()).map(PathBuf::from));
    for path in project.source_paths()? {
        files.extend(if path.is_dir() { sources::source_files(&path)? } else { vec![path] });
    }
    let parents = BTreeSet::from_iter(files.iter().filter_map(|file| file.parent()));
    Ok(parents.into_iter().filter_map(|parent| fs::canonicalize(parent).ok()).collect())
}

/// Overwrites the project's SDK with the current one. In a repository, a project without a copy gets the shared SDK.
pub fn update_sdk(project: &Project) -> Result<(), Error> {
    guard::check_update(project)?;
    if repository::update_shared_sdk(project)? {
        return Ok(());
    }
    match project.language {
        Language::Rust => cargo_sdk::update_sdk(project),
        Language::Python => sdk::update_sdk(project).and_then(|()| scaffold::add_conftest(&project.folder)),
        Language::JavaScript | Language::C => sdk::update_sdk(project),
    }
}

/// What [`build`] would compile handlers of this language with, in this folder; else what is missing.
pub fn compiler(language: Language, folder: &Path, toolbox: &Toolbox) -> Result<String, Error> {
    match Compiler::find(language, folder, toolbox)? {
        Compiler::Rust(toolchain) => Ok(toolchain.describe()),
        Compiler::JavaScript(componentizer) => componentizer.describe(toolbox),
        Compiler::Python(componentizer) => componentizer.describe(toolbox),
        Compiler::C(clang) => clang.describe(toolbox),
    }
}

enum Compiler {
    Rust(rust::Toolchain),
    JavaScript(javascript::Componentizer),
    Python(python::Componentizer),
    C(c::Clang),
}

impl Compiler {
    fn find(language: Language, folder: &Path, toolbox: &Toolbox) -> Result<Compiler, Error> {
        Ok(match language {
            Language::Rust => Compiler::Rust(rust::Toolchain::find(folder)?),
            Language::JavaScript => Compiler::JavaScript(javascript::Componentizer::find()?),
            Language::Python => Compiler::Python(python::Componentizer::find()?),
            Language::C => Compiler::C(c::Clang::find(toolbox)?),
        })
    }

    /// Everything about the compiler that may change what it makes.
    fn version(&self) -> String {
        match self {
            Compiler::Rust(toolchain) => toolchain.version(),
            Compiler::JavaScript(componentizer) => componentizer.version(),
            Compiler::Python(componentizer) => componentizer.version(),
            Compiler::C(clang) => clang.version(),
        }
    }

    fn compile(&self, project: &Project, toolbox: &Toolbox, report: Report<'_>) -> Result<Compiled, Error> {
        match self {
            Compiler::Rust(toolchain) => toolchain.compile(project, toolbox, report),
            Compiler::JavaScript(componentizer) => componentizer.compile(project, toolbox, report),
            Compiler::Python(componentizer) => componentizer.compile(project, toolbox, report),
            Compiler::C(clang) => clang.compile(project, toolbox, report),
        }
    }
}
