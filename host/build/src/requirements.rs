//! The packages that a Python handler declares in `requirements.txt` and `pyproject.toml`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::{Error, uv};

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
            uv::add_dependencies(project, &mut declared)?;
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
        // pip also reads UTF-16, and reports a missing file.
        let Ok(text) = fs::read_to_string(file) else {
            return self.lines.push(Line::Text(format!("-r {:?}", file.display().to_string())));
        };
        let beside = |path: &str| {
            let path = file.with_file_name(unquote(path));
            fs::canonicalize(&path).unwrap_or(path)
        };
        let lines = text.trim_start_matches('\u{feff}').lines().map(|line| {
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
}
