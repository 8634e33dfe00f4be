//! Compiles handlers of any supported language into components, and writes the project that a new handler starts from.
//!
//! A handler's author should need their own language and nothing else: no flags, no adapter, no idea of what a component is.
//! So this crate finds out what a folder holds ([`Project`]), brings the pinned compiler for JavaScript, Python or C into a cache folder,
//! finds the Rust toolchain that can compile for WebAssembly here, and says in one line what is missing and how to get it.
//!
//! Start reading at [`build`] and [`new`].
//!
//! *Invariant:* this crate knows the contract in `wit/` and the guests' SDKs. It uses the runtime only for snapshots.

mod c;
mod component;
mod embedded;
mod inputs;
mod javascript;
mod project;
mod pypi;
mod python;
mod rust;
mod scaffold;
mod sdk;
mod toolbox;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};
use std::{fs, io};

use serde::{Deserialize, Serialize};

use crate::inputs::ExternalInputs;

pub use project::{Found, Import, Language, Project};
pub use scaffold::{new, new_typescript};
pub use sdk::update_sdk;
pub use toolbox::{Toolbox, default_tools_folder};

/// Why there is no component, or no project.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "there is no handler in {0}: expected a directory with Cargo.toml, package.json, handler.js, handler.py or handler.c, or a .js or .py file"
    )]
    NoProject(PathBuf),
    /// The whole text a user needs: what is missing, what for, how to get it.
    #[error("{tool} is missing, which {needed_for} need. {get}")]
    MissingTool { tool: &'static str, needed_for: &'static str, get: String },
    #[error("{step} failed\n{output}")]
    Step { step: String, output: String },
    #[error("{handler} is not a valid handler: {reason}")]
    NotAHandler { handler: String, reason: String },
    #[error("{0}")]
    Unsupported(String),
    #[error("{name:?} cannot be a handler's name: {reason}")]
    Name { name: String, reason: &'static str },
    #[error("{0} exists and is not empty")]
    NotEmpty(PathBuf),
    #[error("{doing}: {source}")]
    Io { doing: String, source: io::Error },
}

/// Adds what was being done to an I/O error.
pub(crate) trait Doing<T> {
    fn doing(self, what: impl FnOnce() -> String) -> Result<T, Error>;
}

impl<T> Doing<T> for io::Result<T> {
    fn doing(self, what: impl FnOnce() -> String) -> Result<T, Error> {
        self.map_err(|source| Error::Io { doing: what(), source })
    }
}

/// What a build says while it runs.
#[derive(Debug, Clone, Copy)]
pub enum Progress<'a> {
    /// A step begins: worth a line of its own.
    Step(&'a str),
    /// A tool said something meanwhile: worth showing while it is the newest.
    Detail(&'a str),
}

/// Where to report progress to.
pub type Report<'a> = &'a mut dyn FnMut(Progress<'_>);

/// A component that is up to date.
#[derive(Debug, Clone)]
pub struct Built {
    pub name: String,
    pub language: Language,
    /// The component's file.
    pub file: PathBuf,
    pub bytes: u64,
    /// The interfaces it imports, as `sprag:handler/state@0.1.0`: what the endpoint's configuration must grant.
    pub imports: Vec<String>,
    /// Nothing had changed, so nothing was compiled.
    pub unchanged: bool,
    pub took: Duration,
}

/// Compiles every handler at `paths` (each a project's folder, a folder with projects in it or in its `src`, or a `.js` or `.py` file) and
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
    let started = Instant::now();
    let file = output_file(project, out);
    let compiler = Compiler::find(project.language, &project.folder, sdk::is_current(project), toolbox)?;
    match &compiler {
        Compiler::Rust(toolchain) => toolchain.lock_versions(project, toolbox, report)?,
        Compiler::JavaScript(_) => javascript::install_dependencies(project, toolbox, report)?,
        Compiler::Python(_) | Compiler::C(_) => {}
    }
    let inputs = project.inputs_digest(&compiler.version())?;

    let stamp_file = toolbox.stamp_file(&project.folder, &file);
    if let Some(stamp) = Stamp::read(&stamp_file).filter(|stamp| stamp.inputs == inputs)
        && stamp.external.changes().is_none()
        && let Ok(bytes) = fs::read(&file)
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

    let compile_started = SystemTime::now();
    let Compiled { component, files_read } =
        compiler.compile(project, toolbox, report).map_err(|error| sdk::explain_missing_import(project, error))?;
    let external = ExternalInputs::record(files_read, project, toolbox, compile_started)?;
    let imports = component::check(&project.name, &component)?;
    let out = file.parent().expect("the file was joined to a directory");
    fs::create_dir_all(out).doing(|| format!("creating {}", out.display()))?;
    replace(&file, &component)?;
    Stamp { inputs, external, output: project::digest(&component), imports: imports.clone() }.write(&stamp_file)?;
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
    let stamp = toolbox.stamp_file(&project.folder, &output_file(project, out));
    if stamp.exists() { fs::remove_file(&stamp).doing(|| format!("removing {}", stamp.display())) } else { Ok(()) }
}

/// Changes with the project's sources and with the other files that its last build read.
pub fn watch_digest(project: &Project, out: Option<&Path>, toolbox: &Toolbox) -> Result<String, Error> {
    let stamp = Stamp::read(&toolbox.stamp_file(&project.folder, &output_file(project, out)));
    project.inputs_digest(&stamp.and_then(|stamp| stamp.external.changes()).unwrap_or_default())
}

/// What [`build`] would compile handlers of this language with, in this folder; else what is missing.
pub fn compiler(language: Language, folder: &Path, toolbox: &Toolbox) -> Result<String, Error> {
    match Compiler::find(language, folder, true, toolbox)? {
        Compiler::Rust(toolchain) => Ok(toolchain.describe()),
        Compiler::JavaScript(componentizer) => componentizer.describe(toolbox),
        Compiler::Python(componentizer) => componentizer.describe(toolbox),
        Compiler::C(clang) => clang.describe(toolbox),
    }
}

struct Compiled {
    component: Vec<u8>,
    files_read: Vec<PathBuf>,
}

enum Compiler {
    Rust(rust::Toolchain),
    JavaScript(javascript::Componentizer),
    Python(python::Componentizer),
    C(c::Clang),
}

impl Compiler {
    fn find(language: Language, folder: &Path, current_sdk: bool, toolbox: &Toolbox) -> Result<Compiler, Error> {
        Ok(match language {
            Language::Rust => Compiler::Rust(rust::Toolchain::find(folder, current_sdk)?),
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

/// What a component was built from. Kept in the toolbox, so that `handlers/` holds handlers only.
#[derive(Serialize, Deserialize)]
struct Stamp {
    inputs: String,
    external: ExternalInputs,
    output: String,
    imports: Vec<String>,
}

impl Stamp {
    /// A stamp that cannot be read only costs a build.
    fn read(file: &Path) -> Option<Stamp> {
        serde_json::from_slice(&fs::read(file).ok()?).ok()
    }

    fn write(&self, file: &Path) -> Result<(), Error> {
        let folder = file.parent().expect("stamp files lie in the toolbox");
        fs::create_dir_all(folder).doing(|| format!("creating {}", folder.display()))?;
        replace(file, &serde_json::to_vec(self).expect("a stamp is plain data"))
    }
}

/// Writes beside the file and renames, so that whoever watches it sees the old content or the new, never a part.
fn replace(file: &Path, content: &[u8]) -> Result<(), Error> {
    let name = file.file_name().expect("a file's path ends in its name").to_string_lossy();
    let beside = file.with_file_name(format!(".{name}.{}.part", std::process::id()));
    let written = fs::File::create(&beside)
        .and_then(|mut part| part.write_all(content).and_then(|()| part.sync_all()))
        .and_then(|()| fs::rename(&beside, file));
    if written.is_err() {
        // The first error is the one to tell; a part that stays behind is hidden and harmless.
        drop(fs::remove_file(&beside));
    }
    written.doing(|| format!("writing {}", file.display()))
}
