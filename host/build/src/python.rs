//! Python: made a component by componentize-py.
//!
//! componentize-py compiles the interpreter each time it runs, so it only prepares one for all handlers. A build resumes that
//! interpreter in the runtime, which caches native code, imports the handler, and saves the memory.

mod extensions;
mod packages;
mod startup;
mod unavailable;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;
use sprag_runtime::{Folder, HandlerConfig, Limits, Runtime, RuntimeConfig};

use self::extensions::{Extensions, NativeModule};
use self::packages::{Requirements, TIME_ZONES};
use self::unavailable::UnavailablePackages;
use crate::component::{self, Compiled, Wit};
use crate::error::Doing;
use crate::files::{self, read_binary};
use crate::project::digest;
use crate::pypi::Package;
use crate::requirements::site_packages;
use crate::sources::copy_sources;
use crate::toolbox::run;
use crate::{Error, Progress, Project, Report, Toolbox, embedded, sdk_use};

/// Wall time. It only ends an endless loop: compiling a large application takes minutes on a busy machine.
const IMPORT_TIME: Duration = Duration::from_secs(1800);
/// The file overlay comes first, because some standard modules keep their own reference to `open`. Without a search
/// path, `zoneinfo` would prefer a `tzdata` among the project's packages, which can be older than the host's database.
const START: &str = r#"import _sprag_files
import zoneinfo
zoneinfo.reset_tzpath(["/3/tzdata/zoneinfo"])
from _sprag_main import WitWorld
"#;
const BUNDLER: [embedded::File; 24] = [
    ("_sprag_start.py", START),
    ("_sprag_bundle.py", include_str!("../tools/python/_sprag_bundle.py")),
    ("_sprag_bytecode.py", include_str!("../tools/python/_sprag_bytecode.py")),
    ("_sprag_environment.py", include_str!("../tools/python/_sprag_environment.py")),
    ("_sprag_extensions.py", include_str!("../tools/python/_sprag_extensions.py")),
    ("_sprag_files.py", include_str!("../tools/python/_sprag_files.py")),
    ("_sprag_freeze.py", include_str!("../tools/python/_sprag_freeze.py")),
    ("_sprag_guards.py", include_str!("../tools/python/_sprag_guards.py")),
    ("_sprag_hashes.py", include_str!("../tools/python/_sprag_hashes.py")),
    ("_sprag_libraries.py", include_str!("../tools/python/_sprag_libraries.py")),
    ("_sprag_listed.py", include_str!("../tools/python/_sprag_listed.py")),
    ("_sprag_main.py", include_str!("../tools/python/_sprag_main.py")),
    ("_sprag_network.py", include_str!("../tools/python/_sprag_network.py")),
    ("_sprag_packages.py", include_str!("../tools/python/_sprag_packages.py")),
    ("_sprag_placeholders.py", include_str!("../tools/python/_sprag_placeholders.py")),
    ("_sprag_refusals.py", include_str!("../tools/python/_sprag_refusals.py")),
    ("_sprag_scan.py", include_str!("../tools/python/_sprag_scan.py")),
    ("_sprag_skipped_names.py", include_str!("../tools/python/_sprag_skipped_names.py")),
    ("_sprag_slots.py", include_str!("../tools/python/_sprag_slots.py")),
    ("_sprag_stdlib.py", include_str!("../tools/python/_sprag_stdlib.py")),
    ("_sprag_survey.py", include_str!("../tools/python/_sprag_survey.py")),
    ("_sprag_top_level.py", include_str!("../tools/python/_sprag_top_level.py")),
    ("_sprag_unavailable.py", include_str!("../tools/python/_sprag_unavailable.py")),
    ("_sprag_workflows.py", include_str!("../tools/python/_sprag_workflows.py")),
];

pub(crate) struct Componentizer(Package);

impl Componentizer {
    pub(crate) fn find() -> Result<Componentizer, Error> {
        Package::find("componentize-py==0.25.1", "handlers in Python").map(Componentizer)
    }

    pub(crate) fn version(&self) -> String {
        format!("{} {TIME_ZONES} {}", self.0.version(), digest(BUNDLER.map(|(_, text)| text).concat().as_bytes()))
    }

    pub(crate) fn describe(&self, toolbox: &Toolbox) -> Result<String, Error> {
        self.0.describe(toolbox)
    }

    pub(crate) fn compile(&self, project: &Project, toolbox: &Toolbox, report: Report<'_>) -> Result<Compiled, Error> {
        let tools = self.0.installed(toolbox, report)?;

        let name = &project.name;
        let step = format!("{name}: compiling Python");
        let scratch = tempfile::tempdir().doing(|| "creating a temporary directory".to_owned())?;
        let wit = component::prepare_wit(project, scratch.path())?;
        let entry = project.entry.as_ref().expect("a Python project has an entry");
        let module = entry.file_stem().expect("an entry is a file").to_string_lossy().into_owned();
        // The module runs in a sandbox that follows no link out of its folders.
        let [sources, empty] = ["sources", "empty"].map(|it| scratch.path().join(it));
        let (build, _lock) = toolbox.python_build_directory(&project.path)?;
        keep_only_bytecode(&build)?;
        copy_sources(&project.folder, &sources)?;
        // The project's directory is first on the module path, so its `sprag` is the only one that is ever imported.
        if let Some(shared) = sdk_use::shared(project) {
            copy_sources(&shared.sources(), &sources.join("sprag"))?;
        }
        // An SDK of contract 0.1.6 preloads this package for edition 2026 if it is present, as it can be in a shared one.
        let frozen = sources.join("sprag/_edition2026");
        if frozen.is_dir() {
            fs::remove_dir_all(&frozen).doing(|| format!("removing {}", frozen.display()))?;
        }
        // The project's own packages, if it has some; never those that happen to be installed on this machine.
        let own_packages = project.folder.join(".venv");
        let installed = site_packages(&own_packages);
        let mut files_read = vec![installed.clone().unwrap_or(own_packages)];

        let unavailable = UnavailablePackages::listed_by(project)?;
        let declared = Requirements::declared_by(project, !wit.unused_imports.contains(&"sprag:handler/sql"))?;
        let packages = declared.install(project, &tools, toolbox, report)?;
        files_read.extend(declared.files);
        fs::create_dir(&empty).doing(|| format!("creating {}", empty.display()))?;
        let installed = installed.unwrap_or_else(|| empty.clone());
        let mut extensions = Extensions::find(project, toolbox, [&sources, &packages, &installed], &unavailable)?;
        let mut pass = Pass::Import;
        let mut needs_hashes = false;
        let mut missing = Vec::new();
        loop {
            let key = digest((self.version() + &wit.fingerprint + &extensions.fingerprint()).as_bytes());
            let interpreter = toolbox.installed(&format!("python-interpreter-{}", &key[..16]), |folder| {
                let time_zones = Requirements::time_zones().install(project, &tools, toolbox, report)?;
                let once = "once per set of extensions";
                report(Progress::Step(&format!("{name}: preparing the Python interpreter ({once})")));
                let bundler = scratch.path().join(&key);
                BUNDLER.iter().try_for_each(|(name, text)| files::write(&bundler.join(name), text))?;
                extensions.write_into(&bundler)?;
                startup::write_into(&bundler)?;
                // The bundler relies on this order. The empty directories reserve the paths that a build mounts.
                let path = [&empty, &empty, &empty, &time_zones, &bundler];
                let mut command = componentize(&tools, &wit, &path, folder);
                run(toolbox, &format!("{name}: componentize-py"), command.env("VIRTUAL_ENV", &tools), report).map(drop)
            });
            let mut interpreter = read_binary(&interpreter.map_err(without_backtrace)?.join("component.wasm"))?;
            sprag_runtime::mark_unused_imports(&mut interpreter, &wit.unused_imports);

            if pass == Pass::Import {
                report(Progress::Step(&step));
            }
            let request = json!({
                "entry": module,
                "pass": pass,
                "native_generators": extensions.with_generators(),
                "needs_hashes": needs_hashes,
                "unavailable": unavailable,
                "unused_imports": wit.unused_imports,
            });
            files::write(&build.join("request.json"), &request.to_string())?;
            files::write(&build.join("report.json"), "{}")?;
            let component = import_handler(name, &interpreter, [&sources, &packages, &installed, &build], toolbox);
            let found: ImportReport = serde_json::from_slice(&read_binary(&build.join("report.json"))?)
                .map_err(|error| Error::Step { step: step.clone(), output: format!("its import report: {error}") })?;
            if found.needs_hashes {
                needs_hashes = true;
                continue;
            }
            missing.extend(found.missing);
            let mut unlisted = found.unimportable;
            let is_avoidable = !missing.is_empty() || !unlisted.is_empty() || found.environment_read.is_some();
            if pass == Pass::Import && !found.is_survey && component.is_err() && is_avoidable {
                pass = Pass::Survey;
                continue;
            }
            // The other errors may follow from the lack of these extensions.
            if extensions.compile(std::mem::take(&mut missing), &mut unlisted, &tools, report)? {
                extensions.remember()?;
                pass = Pass::Import;
                continue;
            }
            unavailable.check(project, &unlisted)?;
            if pass != Pass::Defer && component.is_ok() && extensions.remove_unused(&found.loaded) {
                continue;
            }
            extensions.remember()?;
            let failed = |output| without_backtrace(Error::Step { step: step.clone(), output });
            let mut component = component.map_err(|error| failed(error.to_string()))?;
            for warning in found.warnings {
                report(Progress::Warning(&format!("{name}: {warning}")));
            }
            if let Some(read) = &found.environment_read {
                report(Progress::Step(&format!("{name}: {read}, so top-level code runs when the handler is loaded")));
            }
            if found.is_survey {
                pass = Pass::Defer;
                continue;
            }
            sprag_runtime::mark_utc(&mut component);
            sprag_runtime::mark_unused_imports(&mut component, &wit.unused_imports);
            sprag_runtime::mark_initialization(&mut component, pass == Pass::Defer || found.has_refusals);
            return Ok(Compiled { component, files_read });
        }
    }
}

/// The passes of one build share the other files of its directory.
fn keep_only_bytecode(build: &Path) -> Result<(), Error> {
    let doing = || format!("emptying {}", build.display());
    for entry in fs::read_dir(build).doing(doing)? {
        let path = entry.doing(doing)?.path();
        if !path.is_dir() {
            fs::remove_file(&path).doing(doing)?;
        } else if !path.ends_with("bytecode") {
            fs::remove_dir_all(&path).doing(doing)?;
        }
    }
    Ok(())
}

/// One run of the interpreter. Each starts from the prepared memory, and most builds need only the first.
#[derive(Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Pass {
    /// Runs top-level code. Its memory is the component's. Becomes a survey if that code reads the environment.
    Import,
    /// Runs top-level code past its errors, to find everything that it needs.
    Survey,
    /// Saves the files and bytecode that the earlier passes found, and leaves top-level code for the load.
    Defer,
}

/// What `_sprag_main.py` found while it imported the handler, whether or not the import succeeded.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ImportReport {
    warnings: Vec<String>,
    missing: Vec<NativeModule>,
    /// The linked extension modules that were imported.
    loaded: Vec<String>,
    /// A package or a dynamic import has loaded `sprag.workflow`, too late for repeatable hashes to be installed.
    needs_hashes: bool,
    /// The packages that reject the platform or need a system library, each with its error.
    unimportable: BTreeMap<String, String>,
    /// The pass was a survey, or became one, so its memory is not the component's.
    is_survey: bool,
    /// Top-level code has done something that fails the load, unless the handler's `ignore_refusals` accepts it.
    has_refusals: bool,
    /// One place where top-level code depends on a variable.
    environment_read: Option<String>,
}

/// The command that writes `component.wasm` into `out`.
fn componentize(tools: &Path, wit: &Wit, python_path: &[&PathBuf], out: &Path) -> Command {
    let mut command = Command::new(tools.join("bin/componentize-py"));
    command.arg("-d").arg(&wit.folder).args(["-w", wit.world]);
    // WASI has `types`, too, and then neither would be called so.
    command.arg("--import-interface-name").arg(format!("sprag:handler/types{}=types", embedded::VERSION));
    command.args(["componentize", "_sprag_start", "-o"]).arg(out.join("component.wasm"));
    for directory in python_path {
        command.arg("-p").arg(directory);
    }
    command.env("PYTHONDONTWRITEBYTECODE", "1").current_dir(out);
    command
}

fn import_handler(
    name: &str,
    interpreter: &[u8],
    mounts: [&Path; 4],
    toolbox: &Toolbox,
) -> Result<Vec<u8>, Box<dyn std::error::Error>> {
    let mount = |(guest, path): (&str, &Path)| Folder {
        path: path.to_owned(),
        guest: guest.to_owned(),
        write: guest == "/build",
    };
    let config = HandlerConfig {
        folders: ["/0", "/1", "/2", "/build"].into_iter().zip(mounts).map(mount).collect(),
        limits: Limits { time: IMPORT_TIME, memory: usize::MAX, ..Limits::default() },
        ..HandlerConfig::named(name)
    };
    // This is the host's cache, and the finished handler has the same code, so the host need not compile it again.
    let cache_dir = sprag_runtime::default_cache_dir();
    let runtime = Runtime::new(RuntimeConfig { cache_dir, max_instances: 4, max_kept: 0, ..RuntimeConfig::default() });
    Ok(runtime?.preinitialize(interpreter, config, || toolbox.is_over())?)
}

/// Keeps the handler's own traceback. componentize-py wraps it in its own, repeats it, and adds a native backtrace.
fn without_backtrace(error: Error) -> Error {
    let Error::Step { step, output } = error else { return error };
    let mut text = output.split("Stack backtrace:").next().unwrap_or_default();
    if let Some((_, inner)) = text.split_once("AssertionError: ").filter(|(_, inner)| inner.contains("Traceback")) {
        text = inner.split("\nCaused by:").next().unwrap_or_default();
    }
    let mut is_bundler_frame = false;
    let lines = text.trim_end().lines().filter(|line| {
        if !line.starts_with("    ") {
            is_bundler_frame = line.starts_with("  File ") && (line.contains("/_sprag_") || line.contains("importlib"));
        }
        !is_bundler_frame
    });
    Error::Step { step, output: lines.collect::<Vec<_>>().join("\n").replace("File \"/0/", "File \"") }
}
