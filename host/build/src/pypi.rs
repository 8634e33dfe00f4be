//! A tool that PyPI has: pinned, in a virtual environment of its own.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::toolbox::{find_program, run};
use crate::{Error, Progress, Report, Toolbox};

pub(crate) struct Package {
    pinned: &'static str,
    /// As in [`Error::MissingTool`].
    needed_for: &'static str,
    python: PathBuf,
}

/// The interpreter of the virtual environment that Sprag's wheel is installed in. `uv tool install` does not put it on
/// the `PATH`.
fn python_of_wheel() -> Option<PathBuf> {
    let executable = std::env::current_exe().and_then(std::fs::canonicalize).ok()?;
    Some(executable.with_file_name("python3")).filter(|python| python.is_file())
}

impl Package {
    /// `pinned` as pip takes it, `name==version`.
    pub(crate) fn find(pinned: &'static str, needed_for: &'static str) -> Result<Package, Error> {
        let on_path = find_program("python3").or_else(|| find_program("python"));
        let python = on_path.or_else(python_of_wheel).ok_or_else(|| Error::MissingTool {
            tool: "Python",
            needed_for,
            get: "Get it from https://python.org (3.10 or newer), or on Debian by `apt-get install python3-venv`."
                .to_owned(),
        })?;
        Ok(Package { pinned, needed_for, python })
    }

    pub(crate) fn version(&self) -> String {
        self.pinned.to_owned()
    }

    /// Python's version and the package's, and whether it is still to be fetched.
    pub(crate) fn describe(&self, toolbox: &Toolbox) -> Result<String, Error> {
        let python = |arguments: &[&str]| {
            run(toolbox, "checking Python", Command::new(&self.python).args(arguments), &mut |_| {})
        };
        let version = python(&["--version"])?;
        let is_there = toolbox.has(&self.folder());
        if !is_there {
            python(&["-c", "import ensurepip, venv"]).map_err(|_| self.no_venv())?;
        }
        let fetched = if is_there { "" } else { " (fetched by the first build)" };
        Ok(format!("{} and {}{fetched}", version.trim(), self.pinned.replace("==", " ")))
    }

    /// The virtual environment, made if there is none yet.
    pub(crate) fn installed(&self, toolbox: &Toolbox, report: Report<'_>) -> Result<PathBuf, Error> {
        toolbox.installed(&self.folder(), |folder| {
            report(Progress::Step(&format!("fetching {} from PyPI (first build only)", self.pinned)));
            self.make_environment(toolbox, folder, report)?;
            let mut pip = Command::new(folder.join("bin/python"));
            pip.args(["-m", "pip", "install", "--disable-pip-version-check", "--no-input", self.pinned]);
            run(toolbox, "pip install", &mut pip, report).map(drop)
        })
    }

    fn make_environment(&self, toolbox: &Toolbox, folder: &Path, report: Report<'_>) -> Result<(), Error> {
        let mut venv = Command::new(&self.python);
        match run(toolbox, "python -m venv", venv.args(["-m", "venv"]).arg(folder), report) {
            Err(Error::Step { output, .. }) if output.contains("ensurepip") => Err(self.no_venv()),
            other => other.map(drop),
        }
    }

    fn folder(&self) -> String {
        self.pinned.replace("==", "-")
    }

    /// Debian ships Python without it.
    fn no_venv(&self) -> Error {
        Error::MissingTool {
            tool: "Python's venv module",
            needed_for: self.needed_for,
            get: "Get it on Debian by `apt-get install python3-venv`.".to_owned(),
        }
    }
}
