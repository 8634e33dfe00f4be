//! The packages that a Python handler can import.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::project::{digest, source_files, toml_file};
use crate::toolbox::run;
use crate::{Doing, Error, Progress, Project, Report, Toolbox};

/// Arguments for `pip install`, and the local files that they refer to.
#[derive(Default)]
pub(super) struct Requirements {
    arguments: Vec<String>,
    pub(super) files: Vec<PathBuf>,
}

impl Requirements {
    /// The database for `zoneinfo`, which otherwise reads the operating system's.
    pub(super) fn time_zones() -> Self {
        Self { arguments: vec![super::TIME_ZONES.to_owned()], files: Vec::new() }
    }

    pub(super) fn declared_by(project: &Project) -> Result<Self, Error> {
        let mut found = Self::default();
        if project.folder.join("requirements.txt").is_file() {
            found.arguments.extend(["-r", "requirements.txt"].map(String::from));
        }
        let manifest = project.folder.join("pyproject.toml");
        if manifest.is_file() {
            let manifest = toml_file(&manifest)?;
            let listed = manifest.get("project").and_then(|project| project.get("dependencies")?.as_array());
            if listed.is_none() && found.arguments.is_empty() && site_packages(&project.folder.join(".venv")).is_none()
            {
                reject_poetry_dependencies(&manifest)?;
            }
            found.arguments.push("--".to_owned());
            found.arguments.extend(listed.into_iter().flatten().filter_map(|it| it.as_str().map(String::from)));
            found.arguments.pop_if(|last| last == "--");
        }
        found.add_local_files(&project.folder, &found.arguments.join("\n"))?;
        Ok(found)
    }

    /// Follows `-r base.txt`, `../shared` and `name @ file:///wheels/name.whl`.
    fn add_local_files(&mut self, directory: &Path, text: &str) -> Result<(), Error> {
        for word in text.lines().filter_map(|line| line.split('#').next()?.split_whitespace().last()) {
            let Ok(path) = fs::canonicalize(directory.join(word.trim_start_matches("file://"))) else { continue };
            if path.is_dir() {
                self.files.extend(source_files(&path)?);
            } else if !self.files.contains(&path) {
                self.files.push(path.clone());
                // An archive is not text, and refers to nothing further.
                if let (Ok(text), Some(parent)) = (fs::read_to_string(&path), path.parent()) {
                    self.add_local_files(parent, &text)?;
                }
            }
        }
        Ok(())
    }

    /// The directory with these packages. Projects with the same requirements share it.
    pub(super) fn install(
        &self,
        project: &Project,
        tools: &Path,
        toolbox: &Toolbox,
        report: Report<'_>,
    ) -> Result<PathBuf, Error> {
        let mut key = self.arguments.join("\n");
        for file in &self.files {
            key += &digest(&fs::read(file).doing(|| format!("reading {}", file.display()))?);
        }
        toolbox.installed(&format!("python-packages-{}", &digest(key.as_bytes())[..16]), |target| {
            if self.arguments.is_empty() {
                return Ok(());
            }
            report(Progress::Step(&format!("{}: installing Python packages", project.name)));
            let mut pip = Command::new(tools.join("bin/python"));
            pip.args(["-m", "pip", "install", "--disable-pip-version-check", "--no-input", "--no-compile", "--target"]);
            pip.arg(target).args(&self.arguments).current_dir(&project.folder);
            run(toolbox, &format!("{}: pip install", project.name), &mut pip, report).map(drop)
        })
    }
}

/// pip understands neither Poetry's version constraints nor its lock file.
fn reject_poetry_dependencies(manifest: &toml::Table) -> Result<(), Error> {
    let table = manifest.get("tool").and_then(|tool| tool.get("poetry")?.get("dependencies")?.as_table());
    let names: Vec<_> =
        table.into_iter().flatten().map(|(name, _)| name.as_str()).filter(|it| *it != "python").collect();
    if names.is_empty() {
        return Ok(());
    }
    Err(Error::Unsupported(format!(
        "cannot install {} from [tool.poetry.dependencies] in pyproject.toml. List the packages in [project] \
         dependencies or requirements.txt, or install them into .venv: python3 -m venv .venv && poetry install --no-root",
        names.join(", ")
    )))
}

/// Where a virtual environment keeps its packages. Installing or removing one changes this directory.
pub(super) fn site_packages(environment: &Path) -> Option<PathBuf> {
    let versions = fs::read_dir(environment.join("lib")).ok()?.flatten();
    versions.map(|entry| entry.path().join("site-packages")).find(|path| path.is_dir())
}
