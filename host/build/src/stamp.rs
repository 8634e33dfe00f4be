//! Records of what each component was built from, and the check for stale components.

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::discover::inspect;
use crate::error::Doing;
use crate::files::{read_binary, replace};
use crate::inputs::{ExternalInputs, FileVersion, version};
use crate::project::digest;
use crate::requirements::Declared;
use crate::sources::content_digest;
use crate::{Discovery, Error, Found, Language, Project, Toolbox, cargo, npm, sdk_use};

impl Project {
    /// Changes with the project's sources, its SDK, its local dependencies, and its workspace's lock file.
    pub(crate) fn sources_digest(&self) -> Result<String, Error> {
        content_digest(self.source_paths()?)
    }

    pub(crate) fn source_paths(&self) -> Result<BTreeSet<PathBuf>, Error> {
        let mut paths = match self.language {
            Language::Rust => cargo::path_dependencies(&self.folder)?,
            Language::JavaScript => npm::inputs(&self.folder)?,
            Language::Python => Declared::read(&self.folder)?.inputs(),
            Language::C => BTreeSet::new(),
        };
        paths.insert(self.folder.clone());
        paths.extend(sdk_use::shared(self).map(|shared| shared.package()));
        Ok(paths)
    }
}

/// What a component was built from. Kept in the toolbox, so that `handlers/` holds handlers only.
#[derive(Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub project: PathBuf,
    pub sources: String,
    pub tools: String,
    pub external: ExternalInputs,
    pub output: String,
    pub imports: Vec<String>,
    /// It was not fully optimised, so `sprag build` compiles it again.
    #[serde(default)]
    pub is_quick: bool,
}

impl Stamp {
    pub(crate) fn path(component: &Path, toolbox: &Toolbox) -> PathBuf {
        // `build`, `dev` and `test` spell the same output path differently.
        let real = || Some(fs::canonicalize(component.parent()?).ok()?.join(component.file_name()?));
        toolbox.stamp_file(&real().as_deref().unwrap_or(component).to_string_lossy())
    }

    /// The stamp of the last build that wrote this file.
    pub(crate) fn for_file(component: &Path, toolbox: &Toolbox) -> Option<Stamp> {
        Stamp::read(&Stamp::path(component, toolbox))
    }

    /// An unreadable stamp counts as missing, which costs a build.
    fn read(file: &Path) -> Option<Stamp> {
        serde_json::from_slice(&fs::read(file).ok()?).ok()
    }

    /// Also stores the stamp under the component's digest, which identifies copies of the file.
    pub(crate) fn write(&self, component: &Path, toolbox: &Toolbox) -> Result<(), Error> {
        let json =
            serde_json::to_vec(self).map_err(std::io::Error::other).doing(|| "recording the build".to_owned())?;
        for file in [Stamp::path(component, toolbox), toolbox.stamp_file(&self.output)] {
            let folder = file.parent().expect("stamp files lie in the toolbox");
            fs::create_dir_all(folder).doing(|| format!("creating {}", folder.display()))?;
            replace(&file, &json)?;
        }
        Ok(())
    }
}

/// The components in a host's handlers directory, and their origins.
pub struct Components {
    directory: PathBuf,
    toolbox: Toolbox,
    /// `sprag dev` polls, and a component can have tens of megabytes.
    digests: HashMap<PathBuf, (FileVersion, String)>,
}

impl Components {
    pub fn new(directory: &Path, toolbox: &Toolbox) -> Self {
        Self { directory: directory.to_owned(), toolbox: toolbox.clone(), digests: HashMap::new() }
    }

    /// The projects besides `known` that were built into this directory, such as those outside the repository.
    pub fn other_projects(&mut self, known: &[Found]) -> Result<Vec<Found>, Error> {
        let mut found = Vec::new();
        for (name, file) in self.files()? {
            if !known.iter().any(|(_, project)| project.as_ref().is_ok_and(|project| project.name == name))
                && let Some(stamp) = Stamp::for_file(&file, &self.toolbox)
                && !known.iter().any(|(path, _)| *path == stamp.project)
                && stamp.output == self.digest(&file)?
                && let Some(candidate) = inspect(&stamp.project)
                && candidate.project.as_ref().map_or(true, |project| project.name == name)
            {
                found.push((stamp.project, candidate.project));
            }
        }
        Ok(found)
    }

    /// A message for each component that does not match its sources, or may not. Skips the names in `current`.
    pub fn stale(&mut self, discovery: &Discovery, current: &[String]) -> Result<Vec<String>, Error> {
        let found = discovery.handlers.iter().chain(&discovery.without_sdk).filter_map(|(_, it)| it.as_ref().ok());
        let projects: Vec<&Project> = found.chain(&discovery.separate).collect();
        let mut messages = Vec::new();
        for (name, file) in self.files()?.into_iter().filter(|(name, _)| !current.contains(name)) {
            let output = self.digest(&file)?;
            let built_here = Stamp::for_file(&file, &self.toolbox).filter(|stamp| stamp.output == output);
            let is_copy = built_here.is_none();
            let stamp = built_here.or_else(|| Stamp::read(&self.toolbox.stamp_file(&output)));
            let namesake = projects.iter().find(|project| project.name == name);
            let problem = match (stamp, namesake) {
                (Some(stamp), _) if let Some(problem) = outdated(&stamp, (!is_copy).then_some(&name)) => problem,
                (Some(stamp), Some(project)) if stamp.project != project.path => {
                    format!("was built from {}, not from {}", stamp.project.display(), project.path.display())
                }
                (None, Some(project)) => {
                    format!("may not match {}: this machine has no record of its build", project.path.display())
                }
                _ => continue,
            };
            messages.push(format!("{} {problem}", file.strip_prefix(".").unwrap_or(&file).display()));
        }
        Ok(messages)
    }

    fn files(&self) -> Result<Vec<(String, PathBuf)>, Error> {
        let reading = || format!("reading {}", self.directory.display());
        let entries = match fs::read_dir(&self.directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.doing(reading)?,
        };
        let mut files = Vec::new();
        for entry in entries {
            let entry = entry.doing(reading)?;
            if let Some(name) = entry.file_name().to_string_lossy().strip_suffix(".wasm")
                && entry.path().is_file()
            {
                files.push((name.to_owned(), entry.path()));
            }
        }
        files.sort();
        Ok(files)
    }

    fn digest(&mut self, file: &Path) -> Result<String, Error> {
        let current = version(file);
        if self.digests.get(file).is_none_or(|(recorded, _)| *recorded != current) {
            self.digests.insert(file.to_owned(), (current, digest(&read_binary(file)?)));
        }
        Ok(self.digests[file].1.clone())
    }
}

/// Why a stamp no longer describes its project. `name` is the name that the project must still have.
fn outdated(stamp: &Stamp, name: Option<&String>) -> Option<String> {
    let path = stamp.project.display();
    let Some(candidate) = inspect(&stamp.project) else {
        return Some(format!("was built from {path}, which no longer holds a handler; rebuild or delete it"));
    };
    match candidate.project.and_then(|project| Ok((project.sources_digest()?, project))) {
        Err(error) => Some(format!("cannot be compared with {path}: {error}")),
        Ok((_, project)) if name.is_some_and(|name| *name != project.name) => {
            Some(format!("was built from {path}, which now builds {}.wasm; delete it", project.name))
        }
        Ok((sources, _)) if sources != stamp.sources || stamp.external.changes().is_some() => {
            Some(format!("is out of date: {path} or one of its dependencies has changed"))
        }
        Ok(_) => None,
    }
}
