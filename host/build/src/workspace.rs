//! npm, pnpm, uv and Cargo workspaces: their roots and members.

use std::path::{Path, PathBuf};

use glob::{MatchOptions, Pattern};
use yaml_rust2::YamlLoader;

use crate::Error;
use crate::files::{json_file, not_readable, read, toml_at, toml_file, toml_strings};
use crate::project::subdirectories;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Also Yarn and Bun, which read the same field of `package.json`.
    Npm,
    Pnpm,
    Uv,
    Cargo,
}

impl Kind {
    /// pnpm ignores `workspaces` in `package.json`, so it comes first.
    pub(crate) const JAVASCRIPT: &[Kind] = &[Kind::Pnpm, Kind::Npm];

    fn manifest(self) -> &'static str {
        match self {
            Kind::Npm => "package.json",
            Kind::Pnpm => "pnpm-workspace.yaml",
            Kind::Uv => "pyproject.toml",
            Kind::Cargo => "Cargo.toml",
        }
    }

    /// The table with `members` and `exclude`, for the TOML formats.
    pub(crate) fn table(self) -> &'static [&'static str] {
        if self == Kind::Uv { &["tool", "uv", "workspace"] } else { &["workspace"] }
    }
}

pub(crate) struct Workspace {
    pub kind: Kind,
    pub root: PathBuf,
    members: Vec<String>,
    excluded: Vec<String>,
}

impl Workspace {
    /// The closest workspace of these kinds whose root is above `directory`, which need not be a member.
    pub(crate) fn above(directory: &Path, kinds: &[Kind]) -> Result<Option<Workspace>, Error> {
        let places = directory.ancestors().skip(1).flat_map(|root| kinds.iter().map(move |kind| (root, *kind)));
        places.filter_map(|(root, kind)| Workspace::at(root, kind).transpose()).next().transpose()
    }

    /// The workspace that has `directory` as its root or as a member.
    pub(crate) fn containing(directory: &Path, kinds: &[Kind]) -> Result<Option<Workspace>, Error> {
        match kinds.iter().find_map(|kind| Workspace::at(directory, *kind).transpose()) {
            Some(own) => own.map(Some),
            None => Ok(Workspace::above(directory, kinds)?.filter(|workspace| workspace.has_member(directory))),
        }
    }

    fn at(root: &Path, kind: Kind) -> Result<Option<Workspace>, Error> {
        let file = root.join(kind.manifest());
        if !file.is_file() {
            return Ok(None);
        }
        let patterns: Vec<String> = match kind {
            Kind::Npm => {
                let field = &json_file(&file)?["workspaces"];
                let Some(list) = field.as_array().or(field["packages"].as_array()) else { return Ok(None) };
                list.iter().filter_map(|pattern| pattern.as_str().map(str::to_owned)).collect()
            }
            Kind::Pnpm => {
                let documents =
                    YamlLoader::load_from_str(&read(&file)?).map_err(|error| not_readable(&file, &error))?;
                let list = documents.first().and_then(|document| document["packages"].as_vec()).into_iter().flatten();
                list.filter_map(|pattern| pattern.as_str().map(str::to_owned)).collect()
            }
            Kind::Uv | Kind::Cargo => {
                let manifest = toml_file(&file)?;
                let Some(table) = toml_at(&manifest, kind.table()).and_then(toml::Value::as_table) else {
                    return Ok(None);
                };
                let excluded = toml_strings(table, &["exclude"]).into_iter().map(|pattern| format!("!{pattern}"));
                toml_strings(table, &["members"]).into_iter().chain(excluded).collect()
            }
        };
        let (excluded, members): (Vec<_>, Vec<_>) = patterns.iter().partition(|pattern| pattern.starts_with('!'));
        let normalize = |patterns: Vec<&String>| {
            let trim =
                |it: &String| it.trim_start_matches('!').trim_start_matches("./").trim_end_matches('/').to_owned();
            patterns.into_iter().map(trim).collect()
        };
        Ok(Some(Workspace { kind, root: root.to_owned(), members: normalize(members), excluded: normalize(excluded) }))
    }

    pub(crate) fn manifest(&self) -> PathBuf {
        self.root.join(self.kind.manifest())
    }

    pub(crate) fn relative<'a>(&self, directory: &'a Path) -> &'a Path {
        directory.strip_prefix(&self.root).unwrap_or(directory)
    }

    pub(crate) fn has_member(&self, directory: &Path) -> bool {
        matches(&self.members, self.relative(directory)) && !self.excludes(directory)
    }

    pub(crate) fn excludes(&self, directory: &Path) -> bool {
        let relative = self.relative(directory);
        match self.kind {
            Kind::Cargo => self.excluded.iter().any(|prefix| relative.starts_with(prefix)),
            _ => matches(&self.excluded, relative),
        }
    }

    /// The root, and the directories that match the member patterns.
    pub(crate) fn directories(&self) -> Result<Vec<PathBuf>, Error> {
        let depth = |it: &String| if it.contains("**") { usize::MAX } else { it.split('/').count() };
        let max_depth = self.members.iter().map(depth).max().unwrap_or(0);
        let (mut found, mut pending) = (vec![self.root.clone()], vec![(self.root.clone(), 0)]);
        while let Some((directory, depth)) = pending.pop() {
            if self.has_member(&directory) {
                found.push(directory.clone());
            }
            if depth < max_depth && !directory.is_symlink() {
                pending.extend(subdirectories(&directory)?.into_iter().map(|below| (below, depth + 1)));
            }
        }
        Ok(found)
    }
}

fn matches(patterns: &[String], path: &Path) -> bool {
    let options = MatchOptions { require_literal_separator: true, ..MatchOptions::new() };
    // An invalid pattern is the package manager's to report.
    let mut patterns = patterns.iter().flat_map(|it| expand_braces(it)).filter_map(|it| Pattern::new(&it).ok());
    patterns.any(|pattern| pattern.matches_path_with(path, options))
}

/// `{apps,packages}/*` becomes `apps/*` and `packages/*`.
fn expand_braces(pattern: &str) -> Vec<String> {
    match pattern.split_once('{').and_then(|(before, rest)| Some((before, rest.split_once('}')?))) {
        Some((before, (choices, after))) => {
            choices.split(',').flat_map(|choice| expand_braces(&format!("{before}{choice}{after}"))).collect()
        }
        None => vec![pattern.to_owned()],
    }
}
