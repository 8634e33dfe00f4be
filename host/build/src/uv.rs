//! Translates `pyproject.toml`, `[tool.uv.sources]` and `uv.lock` into pip's terms, so that a build does not need uv.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use toml::{Table, Value};

use crate::project::{toml_at, toml_file, toml_strings};
use crate::requirements::{Declared, Line};
use crate::workspace::{Kind, Workspace};
use crate::{Doing, Error};

/// The package name in the form that PEP 503 compares.
pub(crate) fn normalize(name: &str) -> String {
    name.split(['-', '_', '.']).filter(|part| !part.is_empty()).collect::<Vec<_>>().join("-").to_lowercase()
}

fn text<'a>(value: &'a Value, key: &str) -> Option<&'a str> {
    value.get(key)?.as_str()
}

/// Adds the `[project]` dependencies of a handler, and those of the local packages among them.
pub(crate) fn add_dependencies(project: &Path, declared: &mut Declared) -> Result<(), Error> {
    let workspace = Workspace::containing(project, &[Kind::Uv])?;
    let root = workspace.as_ref().map_or(project, |workspace| &workspace.root).to_owned();
    let lock = root.join("uv.lock");
    declared.files.extend([root.join("pyproject.toml"), lock.clone()]);
    declared.lock = lock.is_file().then_some(Lock(lock));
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
            } else if let Some(path) = text(&source, "path") {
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

/// The path of a `uv.lock`.
pub(crate) struct Lock(pub PathBuf);

pub(crate) struct LockedPackage {
    /// Normalised.
    pub name: String,
    /// None for local packages, whose version follows their sources.
    pub version: Option<String>,
    /// The pip constraint that pins it.
    pub constraint: Option<String>,
}

impl Lock {
    pub(crate) fn packages(&self) -> Result<Vec<LockedPackage>, Error> {
        let lock = toml_file(&self.0)?;
        let packages = lock.get("package").and_then(Value::as_array).into_iter().flatten();
        let locked = |package: &Value| {
            let constraint = self.constraint(package);
            let version = constraint.as_ref().and(text(package, "version")).map(str::to_owned);
            Some(LockedPackage { name: normalize(text(package, "name")?), version, constraint })
        };
        Ok(packages.filter_map(locked).collect())
    }

    fn constraint(&self, package: &Value) -> Option<String> {
        let source = package.get("source")?;
        let pin = if let Some(git) = text(source, "git") {
            let (url, commit) = git.rsplit_once('#')?;
            let (url, query) = url.split_once('?').unwrap_or((url, ""));
            let subdirectory = query.split('&').find(|pair| pair.starts_with("subdirectory="));
            let fragment = subdirectory.map(|pair| format!("#{}", pair.replace("%2F", "/"))).unwrap_or_default();
            format!(" @ git+{url}@{commit}{fragment}")
        } else if let Some(url) = text(source, "url") {
            format!(" @ {url}")
        } else {
            match text(source, "registry")? {
                // pip's own configuration may name a mirror of PyPI.
                "https://pypi.org/simple" => format!("=={}", text(package, "version")?),
                // By its name alone, pip would take a private package from PyPI.
                registry => format!(" @ {}", self.file_url(package, registry)?),
            }
        };
        // A package is locked in several versions if they differ between Python versions or platforms.
        let markers = package.get("resolution-markers").and_then(Value::as_array).into_iter().flatten();
        let markers: Vec<_> = markers.filter_map(|marker| Some(format!("({})", marker.as_str()?))).collect();
        let marker = if markers.is_empty() { String::new() } else { format!(" ; {}", markers.join(" or ")) };
        Some(format!("{}{pin}{marker}", text(package, "name")?))
    }

    /// Prefers a WASI or pure wheel, then a wheel that pip installs without compiling, then the source package.
    fn file_url(&self, package: &Value, registry: &str) -> Option<String> {
        let url = |file: &Value| {
            let local =
                || Some(format!("file://{}", self.0.with_file_name(registry).join(text(file, "path")?).display()));
            text(file, "url").map(str::to_owned).or_else(local).map(|url| url.replace(' ', "%20"))
        };
        let wheels = package.get("wheels").and_then(Value::as_array).into_iter().flatten();
        let wheels: Vec<String> = wheels.filter_map(url).collect();
        let is_native = |url: &&String| {
            let mut tags = url.rsplit('-');
            tags.next().is_some_and(sprag_platform::is_native_wheel_platform)
                && matches!(tags.next(), Some("cp314" | "abi3"))
        };
        let tagged = |tag: &str| wheels.iter().find(|url| url.rsplit('-').next().is_some_and(|it| it.contains(tag)));
        let wheel = tagged("wasi").or(tagged("any.whl")).or(wheels.iter().find(is_native));
        wheel.cloned().or_else(|| url(package.get("sdist")?)).or_else(|| wheels.first().cloned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project::tests::folder;

    #[test]
    fn the_lock_file_pins_versions_and_sources() {
        let root = folder(&[(
            "uv.lock",
            r#"package = [
              { name = "a", version = "1", source = { registry = "https://pypi.org/simple" }, resolution-markers = ["x", "y"] },
              { name = "b", version = "1", source = { git = "https://git.example/b?subdirectory=p%2Fb&tag=v1#abc" } },
              { name = "c", version = "1", source = { registry = "https://index.example" }, wheels = [
                { url = "https://index.example/c-1-cp311-cp311-win32.whl" },
                { url = "https://index.example/c-1-py3-none-any.whl" },
              ] },
              { name = "d", version = "1", source = { editable = "packages/d" } },
            ]"#,
        )]);
        let packages = Lock(root.path().join("uv.lock")).packages().unwrap();
        let expected = [
            "a==1 ; (x) or (y)",
            "b @ git+https://git.example/b@abc#subdirectory=p/b",
            "c @ https://index.example/c-1-py3-none-any.whl",
        ];
        assert_eq!(packages.into_iter().filter_map(|it| it.constraint).collect::<Vec<_>>(), expected);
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
