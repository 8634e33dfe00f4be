//! The packages that a Python handler declares in `requirements.txt` and `pyproject.toml`.
//!
//! `[tool.uv.sources]` is translated into pip's terms, so that a build does not need uv.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use toml::{Table, Value};

use crate::Error;
use crate::error::Doing;
use crate::files::{read_decoded, toml_at, toml_file, toml_strings};
use crate::uv::{self, normalize};
use crate::workspace::{Kind, Workspace};

/// A line of a pip requirements file.
#[derive(Debug, PartialEq)]
pub(crate) enum Line {
    Text(String),
    /// A package in a directory. `suffix` holds its extras and its environment marker.
    Local {
        directory: PathBuf,
        suffix: String,
    },
}

#[derive(Default)]
pub(crate) struct Declared {
    pub lines: Vec<Line>,
    /// The manifests, lock files and archives that the lines depend on.
    pub files: BTreeSet<PathBuf>,
    pub lock: Option<uv::Lock>,
}

impl Declared {
    pub(crate) fn read(project: &Path) -> Result<Self, Error> {
        let mut declared = Self::default();
        let file = project.join("requirements.txt");
        if file.is_file() {
            declared.add_file(project, &file);
        }
        if project.join("pyproject.toml").is_file() {
            add_dependencies(project, &mut declared)?;
        }
        Ok(declared)
    }

    /// The files and directories whose contents decide what is installed.
    pub(crate) fn inputs(&self) -> BTreeSet<PathBuf> {
        let directories = self.lines.iter().filter_map(|line| match line {
            Line::Local { directory, .. } => Some(directory),
            Line::Text(_) => None,
        });
        directories.chain(&self.files).cloned().collect()
    }

    /// Inlines a requirements file, so that its local packages can be replaced by wheels.
    fn add_file(&mut self, project: &Path, file: &Path) {
        if !self.files.insert(file.to_owned()) {
            return;
        }
        // pip also reads other encodings, and reports a missing file.
        let Ok(text) = read_decoded(file) else {
            return self.lines.push(Line::Text(format!("-r {:?}", file.display().to_string())));
        };
        let beside = |path: &str| {
            let path = file.with_file_name(unquote(path));
            fs::canonicalize(&path).unwrap_or(path)
        };
        let lines = text.lines().map(|line| {
            let comment = line.match_indices('#').find(|(at, _)| *at == 0 || line[..*at].ends_with([' ', '\t']));
            line[..comment.map_or(line.len(), |(at, _)| at)].trim()
        });
        for line in lines.collect::<Vec<_>>().join("\n").replace("\\\n", " ").lines().filter(|it| !it.is_empty()) {
            let option = |short: &str, long: &str| {
                let value = line.strip_prefix(long).or_else(|| line.strip_prefix(short))?;
                Some(value.trim_start_matches(['=', ' ', '\t']))
            };
            if let Some(path) = option("-r", "--requirement").filter(|it| !it.contains("://")) {
                self.add_file(project, &beside(path));
            } else if let Some(path) = option("-c", "--constraint").filter(|it| !it.contains("://")) {
                self.files.insert(beside(path));
                self.lines.push(Line::Text(format!("-c {:?}", beside(path).display().to_string())));
            } else if let Some(path) = option("-f", "--find-links").map(beside).filter(|it| it.exists()) {
                self.lines.push(Line::Text(format!("-f {:?}", path.display().to_string())));
                self.files.insert(path);
            } else {
                // An editable installation only links to its sources, which the component could not reach.
                self.add_requirement(project, option("-e", "--editable").map_or(line, unquote));
            }
        }
    }

    /// Adds a requirement, which may be a path relative to `base`: `../shared[extra]` or `shared @ file:///shared`.
    pub(crate) fn add_requirement(&mut self, base: &Path, text: &str) {
        let (target, marker) = text.split_at(text.find(';').unwrap_or(text.len()));
        let (name, location) = target.split_once('@').filter(|(name, _)| !name.contains('/')).unwrap_or(("", target));
        let location = location.split(" --").next().unwrap_or(location).trim();
        let path = location.trim_start_matches("file://").trim_start_matches("file:");
        let path = path.split(['[', '#']).next().unwrap_or(path).replace("%20", " ");
        let extras = [name, location].iter().find_map(|it| it.get(it.find('[')?..=it.find(']')?)).unwrap_or_default();
        let is_path = !text.starts_with('-')
            && (path.contains('/')
                || path.starts_with('.')
                || [".whl", ".gz", ".zip"].iter().any(|it| path.ends_with(it)));
        match fs::canonicalize(base.join(path)).ok().filter(|_| is_path) {
            Some(directory) if directory.is_dir() => {
                self.lines.push(Line::Local { directory, suffix: format!("{extras} {marker}") });
            }
            archive => {
                self.files.extend(archive);
                self.lines.push(Line::Text(text.to_owned()));
            }
        }
    }
}

fn unquote(text: &str) -> &str {
    ['"', '\''].iter().find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote)).unwrap_or(text)
}

/// Adds the `[project]` dependencies of a handler, and those of the local packages among them.
fn add_dependencies(project: &Path, declared: &mut Declared) -> Result<(), Error> {
    let workspace = Workspace::containing(project, &[Kind::Uv])?;
    let root = workspace.as_ref().map_or(project, |workspace| &workspace.root).to_owned();
    let lock = root.join("uv.lock");
    declared.files.extend([root.join("pyproject.toml"), lock.clone()]);
    declared.lock = lock.is_file().then_some(uv::Lock(lock));
    let root_manifest = toml_file(&root.join("pyproject.toml"))?;
    Resolver { workspace, root, root_manifest, declared, seen: BTreeSet::new() }.visit(project, "", true)
}

struct Resolver<'a> {
    workspace: Option<Workspace>,
    root: PathBuf,
    root_manifest: Table,
    declared: &'a mut Declared,
    seen: BTreeSet<(PathBuf, String)>,
}

impl Resolver<'_> {
    /// pip reads a wheel's ordinary dependencies from the wheel, so only `is_virtual` packages list them here.
    fn visit(&mut self, package: &Path, extras: &str, is_virtual: bool) -> Result<(), Error> {
        let file = package.join("pyproject.toml");
        if !file.is_file() || !self.seen.insert((package.to_owned(), extras.to_owned())) {
            return Ok(());
        }
        let manifest = toml_file(&file)?;
        self.declared.files.insert(file.clone());
        let mut requirements = toml_strings(&manifest, &["project", "dependencies"]);
        for extra in extras.trim_matches(['[', ']']).split(',') {
            requirements.extend(toml_strings(&manifest, &["project", "optional-dependencies", extra.trim()]));
        }
        for requirement in requirements {
            let end = requirement.find(|it: char| !it.is_alphanumeric() && !"-_.".contains(it));
            let (name, rest) = requirement.split_at(end.unwrap_or(requirement.len()));
            let extras = rest.trim_start().split_inclusive(']').next().filter(|it| it.starts_with('[')).unwrap_or("");
            let marker = rest.find(';').map_or("", |start| &rest[start..]);
            let source = find_source(&manifest, name).map(|source| (source, package.to_owned()));
            let source = source.or_else(|| Some((find_source(&self.root_manifest, name)?, self.root.clone())));
            let (source, base) = source.unwrap_or_else(|| (Value::Table(Table::new()), package.to_owned()));
            let needs_lock = source.is_array()
                || ["marker", "index"].iter().any(|key| source.get(key).is_some())
                || (source.as_table().is_some_and(Table::is_empty) && self.has_custom_index());
            if source.get("workspace").is_some() {
                let directory = self.member(name, &file)?;
                self.add_local(directory, extras, marker)?;
            } else if let Some(path) = source.get("path").and_then(Value::as_str) {
                let reading = || format!("reading {path}, the source of {name} in {}", file.display());
                let path = fs::canonicalize(base.join(path)).doing(reading)?;
                if path.is_dir() {
                    self.add_local(path, extras, marker)?;
                } else {
                    self.declared.add_requirement(&base, &format!("{}{extras} {marker}", path.display()));
                }
            } else if source
                .as_array()
                .is_some_and(|all| all.iter().any(|it| it.get("path").or(it.get("workspace")).is_some()))
            {
                return Err(Error::Unsupported(format!(
                    "{}: {name} has several sources in [tool.uv.sources], including a local one; give it one source",
                    file.display()
                )));
            } else if self.declared.lock.is_none() && (needs_lock || source.get("git").or(source.get("url")).is_some())
            {
                return Err(Error::Unsupported(format!(
                    "{}: {name} comes from a source in [tool.uv], which needs a lock file; run `uv lock`",
                    file.display()
                )));
            } else if is_virtual {
                self.declared.add_requirement(package, &requirement);
            }
        }
        Ok(())
    }

    fn has_custom_index(&self) -> bool {
        let indexes = toml_at(&self.root_manifest, &["tool", "uv", "index"]).and_then(Value::as_array);
        indexes.into_iter().flatten().any(|index| index.get("explicit").and_then(Value::as_bool) != Some(true))
    }

    fn add_local(&mut self, directory: PathBuf, extras: &str, marker: &str) -> Result<(), Error> {
        let file = directory.join("pyproject.toml");
        let is_virtual =
            file.is_file() && toml_at(&toml_file(&file)?, &["tool", "uv", "package"]) == Some(&false.into());
        self.visit(&directory, extras, is_virtual)?;
        if !is_virtual {
            self.declared.lines.push(Line::Local { directory, suffix: format!("{extras} {marker}") });
        }
        Ok(())
    }

    fn member(&self, name: &str, dependent: &Path) -> Result<PathBuf, Error> {
        for directory in self.workspace.as_ref().map(Workspace::directories).transpose()?.unwrap_or_default() {
            let file = directory.join("pyproject.toml");
            if file.is_file()
                && let Some(Value::String(member)) = toml_at(&toml_file(&file)?, &["project", "name"])
                && normalize(member) == normalize(name)
            {
                return Ok(directory);
            }
        }
        Err(Error::Unsupported(format!(
            "{} takes {name} from the workspace, but [tool.uv.workspace] members does not include both packages",
            dependent.display()
        )))
    }
}

fn find_source(manifest: &Table, name: &str) -> Option<Value> {
    let sources = toml_at(manifest, &["tool", "uv", "sources"])?.as_table()?;
    sources.iter().find(|(key, _)| normalize(key) == normalize(name)).map(|(_, source)| source.clone())
}

/// Where a virtual environment keeps its packages. Installing or removing one changes this directory.
pub(crate) fn site_packages(environment: &Path) -> Option<PathBuf> {
    let versions = fs::read_dir(environment.join("lib")).ok()?.flatten();
    versions.map(|entry| entry.path().join("site-packages")).find(|path| path.is_dir())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project::tests::folder;

    #[test]
    fn local_packages_are_recognised_in_every_form() {
        let root = folder(&[
            ("h/requirements.txt", "-r base/all.txt\nattrs==25.1.0 \\\n  --hash=sha256:0 # pinned\nbase\n"),
            ("h/base/all.txt", "-e ../shared\n--editable=../shared[a] ; os_name == 'posix'\nx[b] @ file:../shared"),
            ("shared/pyproject.toml", ""),
        ]);
        let root = fs::canonicalize(root.path()).unwrap();
        let local = |suffix: &str| Line::Local { directory: root.join("shared"), suffix: suffix.to_owned() };
        let text = |text: &str| Line::Text(text.to_owned());
        let expected = [
            local(" "),
            local("[a] ; os_name == 'posix'"),
            local("[b] "),
            text("attrs==25.1.0  --hash=sha256:0"),
            text("base"),
        ];
        assert_eq!(Declared::read(&root.join("h")).unwrap().lines, expected);
    }

    #[test]
    fn workspace_sources_are_followed_and_never_taken_from_an_index() {
        let root = folder(&[
            ("pyproject.toml", "[tool.uv]\nworkspace.members = ['*']\nsources.shop-types.workspace = true"),
            ("h/pyproject.toml", "[project]\ndependencies = ['Shop_Types[money]>=1', 'attrs']"),
            (
                "types/pyproject.toml",
                "[project]\nname = 'shop-types'\noptional-dependencies.money = ['money']\n\
                 [tool.uv.sources]\nmoney.path = '../money'",
            ),
            ("money/setup.py", ""),
        ]);
        let root = fs::canonicalize(root.path()).unwrap();
        let local = |name: &str, suffix: &str| Line::Local { directory: root.join(name), suffix: suffix.to_owned() };
        let expected = [local("money", " "), local("types", "[money] "), Line::Text("attrs".to_owned())];
        assert_eq!(Declared::read(&root.join("h")).unwrap().lines, expected);
        fs::remove_dir_all(root.join("types")).unwrap();
        let error = Declared::read(&root.join("h")).err().unwrap().to_string();
        assert!(error.contains("takes Shop_Types from the workspace"), "{error}");
    }
}
