//! Installs a JavaScript handler's packages, and compiles the local packages that it imports.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::error::Doing;
use crate::files::{json_file, mentions, write};
use crate::inputs::version;
use crate::project::digest;
use crate::shared_sdk::{PACKAGE, SharedSdk};
use crate::sources::{content_digest, source_files};
use crate::toolbox::{find_program, run};
use crate::workspace::{Kind, Workspace};
use crate::{Error, Language, Progress, Project, Report, Toolbox, sdk_use};

/// Each lock file and its package manager.
const LOCK_FILES: [(&str, &str); 6] = [
    ("pnpm-lock.yaml", "pnpm"),
    ("yarn.lock", "yarn"),
    ("bun.lock", "bun"),
    ("bun.lockb", "bun"),
    ("package-lock.json", "npm"),
    ("npm-shrinkwrap.json", "npm"),
];
pub(crate) const SCRIPTS: [&str; 8] = ["js", "mjs", "cjs", "jsx", "ts", "mts", "cts", "tsx"];
const RUNTIME_DEPENDENCIES: [&str; 3] = ["dependencies", "optionalDependencies", "peerDependencies"];

/// Where and how a handler's packages are installed.
struct Installation {
    /// The directory with the lock file.
    root: PathBuf,
    manager: &'static str,
    /// False if the root belongs to an outer project that does not list the handler.
    includes_handler: bool,
    /// Local packages that the handler depends on, dependencies first.
    local: Vec<PathBuf>,
}

/// Changes when a handler's packages are installed, updated or removed.
pub(crate) fn installed_state(handler: &Path) -> Result<String, Error> {
    Installation::find(handler)?.state(handler)
}

impl Installation {
    fn find(handler: &Path) -> Result<Self, Error> {
        let locked_by = |root: &Path| LOCK_FILES.iter().find(|(file, _)| root.join(file).exists()).map(|it| it.1);
        let has_manifest = handler.join("package.json").is_file();
        let workspace = Workspace::containing(handler, Kind::JAVASCRIPT)?.filter(|_| has_manifest);
        let outer = || handler.ancestors().find(|root| locked_by(root).is_some_and(|it| it != "npm" || !has_manifest));
        let root = match &workspace {
            Some(workspace) => &workspace.root,
            None if locked_by(handler).is_some() => handler,
            None => outer().unwrap_or(handler),
        };
        let declared = manifest(root)?["packageManager"].as_str().unwrap_or_default().to_owned();
        let declared = LOCK_FILES.iter().map(|it| it.1).find(|manager| declared.starts_with(&format!("{manager}@")));
        let is_pnpm = workspace.as_ref().is_some_and(|workspace| workspace.kind == Kind::Pnpm);
        let mut local = Vec::new();
        let members = workspace.as_ref().map_or(Ok(Vec::new()), member_names)?;
        add_local_packages(handler, true, &members, &mut BTreeSet::from([handler.to_owned()]), &mut local)?;
        Ok(Self {
            root: root.to_owned(),
            manager: is_pnpm.then_some("pnpm").or(declared).or(locked_by(root)).unwrap_or("npm"),
            includes_handler: workspace.is_some() || root == handler,
            local,
        })
    }

    fn lock_files(&self) -> impl Iterator<Item = PathBuf> {
        LOCK_FILES.iter().map(|(file, _)| self.root.join(file))
    }

    /// The files that select package versions.
    fn settings(&self) -> impl Iterator<Item = PathBuf> {
        self.lock_files().chain(["package.json", "pnpm-workspace.yaml"].map(|file| self.root.join(file)))
    }

    /// Changes whenever the package manager has something to do for this handler.
    fn state(&self, handler: &Path) -> Result<String, Error> {
        let packages = self.local.iter().map(PathBuf::as_path).chain([handler]);
        let mut paths: Vec<PathBuf> = self.settings().collect();
        // The author may have installed another branch's packages since.
        paths.extend([".package-lock.json", ".pnpm/lock.yaml"].map(|file| self.root.join("node_modules").join(file)));
        for package in packages {
            paths.push(package.join("package.json"));
            if self.manager == "pnpm" {
                // pnpm copies `file:` dependencies instead of linking them.
                let manifest = manifest(package)?;
                let copied = dependencies(&manifest, true).filter_map(|(_, range)| range.strip_prefix("file:"));
                paths.extend(copied.map(|path| package.join(path)));
            }
        }
        Ok(content_digest(paths)? + &handler.join("node_modules").is_dir().to_string())
    }

    fn install(&self, project: &Project, toolbox: &Toolbox, report: Report<'_>) -> Result<(), Error> {
        let (handler, manager) = (&project.folder, self.manager);
        let key = digest(handler.as_os_str().as_encoded_bytes());
        let marker = self.root.join(format!("node_modules/.sprag-installed-{}", &key[..12]));
        let _one_at_a_time =
            toolbox.lock(&format!("npm-{}", &digest(self.root.as_os_str().as_encoded_bytes())[..12]))?;
        if fs::read_to_string(&marker).ok() == Some(self.state(handler)?) {
            return Ok(());
        }
        report(Progress::Step(&format!("{}: installing packages with {manager}", project.name)));
        let mut command = Command::new(manager);
        // Install scripts mostly build native code, which a handler cannot use. Other members may need theirs, so
        // their packages are left alone.
        command.args(["install", "--ignore-scripts"]).current_dir(&self.root);
        let member = handler.strip_prefix(&self.root).unwrap_or(handler).display();
        if manager == "npm" {
            command.args(["--no-audit", "--no-fund", "--include=dev"]);
            if *handler != self.root {
                command.args([&format!("--workspace=./{member}"), "--include-workspace-root"]);
            }
        } else if self.root.join("pnpm-workspace.yaml").is_file() {
            command.args(["--prod=false", &format!("--filter={{./{member}}}..."), "--filter={.}"]);
        } else {
            command.args(["--prod=false", "--ignore-workspace"]);
        }
        run(toolbox, &format!("{}: {manager} install", project.name), &mut command, report)?;
        // The installation may have linked further local packages.
        write(&marker, &Installation::find(handler)?.state(handler)?)
    }

    /// For installations that Sprag does not run: whether the lock file is newer than the installed packages.
    fn is_behind_lock_file(&self) -> bool {
        let modified = |file: PathBuf| version(&file).map(|(_, time)| time);
        let records = ["", ".package-lock.json", ".modules.yaml", ".yarn-integrity", ".yarn-state.yml"];
        let installed = records.iter().filter_map(|file| modified(self.root.join("node_modules").join(file))).max();
        // An installation writes its record and the lock file in either order.
        let margin = std::time::Duration::from_secs(2);
        self.lock_files().filter_map(modified).max() > installed.map(|time| time + margin)
    }
}

fn manifest(directory: &Path) -> Result<Value, Error> {
    let file = directory.join("package.json");
    if file.is_file() { json_file(&file) } else { Ok(Value::Null) }
}

/// Names and version ranges.
fn dependencies(manifest: &Value, with_dev: bool) -> impl Iterator<Item = (&str, &str)> {
    let fields = RUNTIME_DEPENDENCIES.into_iter().chain(with_dev.then_some("devDependencies"));
    let entries = fields.filter_map(|field| manifest[field].as_object()).flatten();
    entries.filter_map(|(name, range)| Some((name.as_str(), range.as_str()?)))
}

fn member_names(workspace: &Workspace) -> Result<Vec<String>, Error> {
    let mut names = Vec::new();
    for directory in workspace.directories()?.iter().filter(|directory| **directory != workspace.root) {
        names.extend(manifest(directory)?["name"].as_str().map(str::to_owned));
    }
    Ok(names)
}

/// The names that the package's sources import. npm links every member of a workspace, declared or not.
fn imported<'a>(package: &Path, names: &'a [String]) -> Result<BTreeSet<&'a str>, Error> {
    let mut found = BTreeSet::new();
    if names.is_empty() {
        return Ok(found);
    }
    let is_script = |file: &&PathBuf| file.extension().is_some_and(|it| SCRIPTS.iter().any(|script| it == *script));
    for file in source_files(package)?.iter().filter(is_script) {
        let bytes = fs::read(file).doing(|| format!("reading {}", file.display()))?;
        let text = String::from_utf8_lossy(&bytes);
        let is_specifier = |(at, name): (usize, &str)| {
            let before = text[..at].strip_suffix(['"', '\'']).unwrap_or_default().trim_end_matches([' ', '(']);
            ["from", "import", "require"].iter().any(|word| before.ends_with(word))
                && text[at + name.len()..].starts_with(['"', '\'', '/'])
        };
        found.extend(names.iter().map(String::as_str).filter(|name| text.match_indices(name).any(is_specifier)));
    }
    Ok(found)
}

fn add_local_packages(
    package: &Path,
    with_dev: bool,
    members: &[String],
    seen: &mut BTreeSet<PathBuf>,
    found: &mut Vec<PathBuf>,
) -> Result<(), Error> {
    let undeclared = imported(package, members)?.into_iter().map(|name| (name, "*"));
    for (name, range) in dependencies(&manifest(package)?, with_dev).chain(undeclared) {
        let installed = || package.ancestors().map(|it| it.join("node_modules").join(name)).find(|it| it.exists());
        let path = range.strip_prefix("file:").map(|path| package.join(path)).or_else(installed);
        if let Some(path) = path.and_then(|path| fs::canonicalize(path).ok())
            && !path.iter().any(|part| part == "node_modules")
            && seen.insert(path.clone())
        {
            add_local_packages(&path, false, members, seen, found)?;
            found.push(path);
        }
    }
    Ok(())
}

/// The files and directories outside a handler that its manifest makes it depend on.
pub(crate) fn inputs(handler: &Path) -> Result<BTreeSet<PathBuf>, Error> {
    let installation = Installation::find(handler)?;
    let above = handler.ancestors().take_while(|directory| directory.starts_with(&installation.root));
    let typescript = above.flat_map(|it| ["tsconfig.json", "tsconfig.base.json"].map(|file| it.join(file)));
    // pnpm upgrades a package by changing a link, and leaves the files that the last build read in place.
    let installed = installation.root.join("node_modules/.pnpm/lock.yaml");
    let installed = (!installation.includes_handler || find_program("pnpm").is_none()).then_some(installed);
    Ok(installation.settings().chain(typescript).chain(installed).chain(installation.local.iter().cloned()).collect())
}

/// Brings the packages that a handler imports up to date, or warns that they are not.
pub(crate) fn prepare(project: &Project, toolbox: &Toolbox, report: Report<'_>) -> Result<(), Error> {
    let installation = Installation::find(&project.folder)?;
    let Installation { root, manager, .. } = &installation;
    reject_missing_sdk(project, root)?;
    // The build does not need the shared SDK to be installed. Editors do, and it is installed for them once.
    let is_sdk_linked = sdk_use::shared(project).is_some()
        && (!installation.includes_handler || sdk_use::installed_npm_package(&project.folder).is_some());
    let is_needed = |(name, _): (&str, &str)| name != PACKAGE || !is_sdk_linked;
    let has_dependencies = dependencies(&manifest(&project.folder)?, true).any(is_needed)
        || dependencies(&manifest(root)?, false).next().is_some();
    if has_dependencies {
        if installation.includes_handler && ["npm", "pnpm"].contains(manager) && find_program(manager).is_some() {
            installation.install(project, toolbox, report)?;
        } else if installation.is_behind_lock_file() {
            report(Progress::Warning(&format!(
                "{}: the installed packages are older than the lock file; run `{manager} install` in {}",
                project.name,
                root.display()
            )));
        }
    }
    let installation = Installation::find(&project.folder)?;
    // A handler's own `main` may be compiler output too.
    let is_output = project
        .entry
        .as_ref()
        .is_some_and(|it| ["dist", "build", "out", "lib"].iter().any(|name| it.iter().any(|part| part == *name)));
    let mut has_compiled = false;
    for package in installation.local.iter().chain(is_output.then_some(&project.folder)) {
        has_compiled |= compile(package, has_compiled, project, toolbox, report)?;
    }
    Ok(())
}

/// Without the workspace's SDK, npm would install whichever package of that name the registry has.
fn reject_missing_sdk(project: &Project, root: &Path) -> Result<(), Error> {
    let package = SharedSdk::package_path(Language::JavaScript);
    let manifests = [root.join("package.json"), root.join("pnpm-workspace.yaml")];
    if sdk_use::sources(project).is_none()
        && sdk_use::expects_shared(project)
        && manifests.iter().any(|manifest| mentions(manifest, &package))
    {
        return Err(Error::Unsupported(format!(
            "{} needs the shared SDK, but {package} is missing; run `sprag build --update-sdk`, and commit it",
            project.name
        )));
    }
    Ok(())
}

/// Runs the `build` script of a TypeScript package that exports compiled files, if it has changed or `force` is set.
fn compile(
    package: &Path,
    force: bool,
    project: &Project,
    toolbox: &Toolbox,
    report: Report<'_>,
) -> Result<bool, Error> {
    let manifest = manifest(package)?;
    let exported = [&manifest["exports"], &manifest["module"], &manifest["main"]].map(Value::to_string).concat();
    let script = manifest["scripts"]["build"].as_str().filter(|script| !script.contains("sprag"));
    if script.is_none() || !exported.contains("js\"") {
        return Ok(false);
    }
    let is_typescript = |file: &PathBuf| {
        let name = file.to_string_lossy();
        ["ts", "tsx", "mts", "cts"]
            .iter()
            .any(|it| name.ends_with(&format!(".{it}")) && !name.ends_with(&format!(".d.{it}")))
    };
    let sources: Vec<PathBuf> = source_files(package)?.into_iter().filter(is_typescript).collect();
    let marker = toolbox.stamp_file(&format!("compiled {}", package.display()));
    if sources.is_empty() || (!force && fs::read_to_string(&marker).ok() == Some(content_digest([package])?)) {
        return Ok(false);
    }
    let step = format!("{}: running the build script of {}", project.name, package.display());
    report(Progress::Step(&step));
    let before = content_digest(&sources)?;
    run(toolbox, &step, Command::new("npm").args(["run", "--silent", "build"]).current_dir(package), report)?;
    // A file that was saved meanwhile may not have been compiled.
    if content_digest(&sources)? == before {
        write(&marker, &content_digest([package])?)?;
    } else {
        report(Progress::Warning(&format!("{} changed while it was compiled", package.display())));
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_is_imported_but_not_declared_is_an_input() {
        let directory = tempfile::tempdir().unwrap();
        let root = fs::canonicalize(directory.path()).unwrap();
        write(&root.join("package.json"), r#"{"workspaces": ["*"]}"#).unwrap();
        write(&root.join("orders/handler.ts"), "import { a } from 'messages/order'; publish('web');").unwrap();
        fs::create_dir(root.join("node_modules")).unwrap();
        for name in ["orders", "messages", "web"] {
            write(&root.join(name).join("package.json"), &format!(r#"{{"name": "{name}"}}"#)).unwrap();
            std::os::unix::fs::symlink(root.join(name), root.join("node_modules").join(name)).unwrap();
        }
        assert_eq!(Installation::find(&root.join("orders")).unwrap().local, [root.join("messages")]);
    }
}
