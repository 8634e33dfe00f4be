//! C: a core module by Clang, wrapped here. The Clang on the `PATH` if it has a C library for WebAssembly, else the one in Zig.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::component::{self, Compiled};
use crate::error::Doing;
use crate::pypi::Package;
use crate::sources::source_files;
use crate::toolbox::{find_program, run};
use crate::{Error, Progress, Project, Report, Toolbox, sdk_use};

pub(crate) enum Clang {
    /// The one on the `PATH`, with the first line of what it says about itself.
    Own(String),
    Zig(Package),
}

/// What is almost never meant ends the build: nobody reads the warnings of one that succeeds. Zig would leave out each `assert`.
const LANGUAGE: [&str; 7] =
    ["-std=gnu17", "-Os", "-UNDEBUG", "-Wall", "-Werror=return-type", "-Werror=format", "-Werror=format-security"];
/// A library whose functions the host calls. The stack as Rust has it; it lies before the data, so one that runs over ends the run.
const MODULE: [&str; 3] = ["-mexec-model=reactor", "-s", "-Wl,-z,stack-size=1048576"];
/// What goes without saying for Zig. The last one: without it, the C library's `printf` brings files along, to say on stderr what it lacks.
const CLANG: [&str; 3] = ["--target=wasm32-wasi", "-Wl,--stack-first", "-lc-printscan-long-double"];

impl Clang {
    pub(crate) fn find(toolbox: &Toolbox) -> Result<Clang, Error> {
        if let Some(version) = clang(toolbox)? {
            return Ok(Clang::Own(version));
        }
        let zig = Package::find("ziglang==0.17.1", "handlers in C").map_err(|error| match error {
            Error::MissingTool { tool, needed_for, get } => {
                let get = format!("{get} Or install Clang for WebAssembly: {DEBIAN}.");
                Error::MissingTool { tool, needed_for, get }
            }
            other => other,
        })?;
        Ok(Clang::Zig(zig))
    }

    pub(crate) fn version(&self) -> String {
        let version = match self {
            Clang::Own(version) => version.clone(),
            Clang::Zig(package) => package.version(),
        };
        format!("{version} {LANGUAGE:?} {MODULE:?} {CLANG:?}")
    }

    pub(crate) fn describe(&self, toolbox: &Toolbox) -> Result<String, Error> {
        match self {
            Clang::Own(version) => Ok(version.clone()),
            Clang::Zig(package) => package.describe(toolbox),
        }
    }

    pub(crate) fn compile(&self, project: &Project, toolbox: &Toolbox, report: Report<'_>) -> Result<Compiled, Error> {
        let name = &project.name;
        let scratch = tempfile::tempdir().doing(|| "creating a temporary directory".to_owned())?;
        let out = scratch.path().join("module.wasm");
        let mut command = match self {
            Clang::Own(_) => {
                report(Progress::Step(&format!("{name}: compiling C")));
                clang_command()
            }
            Clang::Zig(package) => {
                let tools = package.installed(toolbox, report)?;
                let library = tools.join("cache");
                let hint =
                    if library.is_dir() { "" } else { " (the first build includes the C library: about a minute)" };
                report(Progress::Step(&format!("{name}: compiling C{hint}")));
                zig_command(&tools, &library, scratch.path())
            }
        };
        // From the project's folder, so that errors name its files as the user does.
        command
            .args(LANGUAGE)
            .args(project.sources("c")?)
            .args(sdk_arguments(project)?)
            .args(MODULE)
            .arg("-o")
            .arg(&out);
        command.current_dir(&project.folder);
        run(toolbox, &format!("{name}: compiling"), &mut command, report)?;
        let component = component::wrap(name, fs::read(&out).doing(|| format!("reading {}", out.display()))?)?;
        let mut files_read = Vec::new();
        for source in project.sources("c")? {
            add_included_files(&project.folder.join(source), &mut files_read)?;
        }
        Ok(Compiled { component, files_read })
    }
}

/// Lets any file include `sprag/sprag.h` from the handler's SDK, and adds the shared SDK's sources.
fn sdk_arguments(project: &Project) -> Result<Vec<PathBuf>, Error> {
    // Unlike `-I`, this option lets none of the project's headers hide one of the C library.
    let Some(shared) = sdk_use::shared(project) else { return Ok(vec!["-idirafter".into(), ".".into()]) };
    let package = PathBuf::from(shared.package_from(&project.folder));
    let mut arguments = vec!["-idirafter".into(), package.clone()];
    for file in source_files(&project.folder.join(&package).join("sprag"))? {
        if let Ok(relative) = file.strip_prefix(&project.folder)
            && file.extension().is_some_and(|extension| extension == "c")
        {
            arguments.push(relative.to_owned());
        }
    }
    Ok(arguments)
}

/// Follows every directive with a quoted path that exists, whatever condition it is under.
fn add_included_files(file: &Path, found: &mut Vec<PathBuf>) -> Result<(), Error> {
    let source = fs::read(file).doing(|| format!("reading {}", file.display()))?;
    for line in String::from_utf8_lossy(&source).lines().filter(|line| line.trim_start().starts_with('#')) {
        if let Some(name) = line.split('"').nth(1)
            && let Ok(included) = fs::canonicalize(file.with_file_name(name))
            && included.is_file()
            && !found.contains(&included)
        {
            found.push(included.clone());
            add_included_files(&included, found)?;
        }
    }
    Ok(())
}

const DEBIAN: &str =
    "on Debian by `apt-get install --no-install-recommends clang lld wasi-libc libclang-rt-dev-wasm32`";

fn clang_command() -> Command {
    let mut command = Command::new("clang");
    command.args(CLANG);
    command
}

/// `library`: where the compiled C library stays; it is the same for every project.
fn zig_command(tools: &Path, library: &Path, scratch: &Path) -> Command {
    let mut command = Command::new(tools.join("bin/python"));
    command.args(["-m", "ziglang", "cc", "-target", "wasm32-wasi"]);
    command.env("ZIG_GLOBAL_CACHE_DIR", library).env("ZIG_LOCAL_CACHE_DIR", scratch.join("cache"));
    command
}

/// What the Clang on the `PATH` calls itself, if it can make a module with a C library. Most cannot, and only trying tells.
fn clang(toolbox: &Toolbox) -> Result<Option<String>, Error> {
    if find_program("clang").is_none() {
        return Ok(None);
    }
    let scratch = tempfile::tempdir().doing(|| "creating a temporary directory".to_owned())?;
    let source = scratch.path().join("try.c");
    fs::write(&source, "#include <stdlib.h>\nvoid *make(void) { return malloc(1); }\n")
        .doing(|| format!("writing {}", source.display()))?;
    let mut command = clang_command();
    command.args(LANGUAGE).arg(&source).args(MODULE).arg("-o").arg(scratch.path().join("try.wasm"));
    if run(toolbox, "trying clang", &mut command, &mut |_| {}).is_err() {
        return Ok(None);
    }
    let version = run(toolbox, "clang --version", Command::new("clang").arg("--version"), &mut |_| {})?;
    Ok(version.lines().next().map(str::to_owned))
}
