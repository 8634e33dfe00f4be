//! JavaScript (and TypeScript): bundled by esbuild, made a component by componentize-js, both pinned and run by Node.
//!
//! The component is prepared once. A build only evaluates the bundle and replaces the memory snapshot.

mod time_zones;

use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;

use serde_json::json;

use crate::component::{self, Compiled};
use crate::error::Doing;
use crate::files::{self, read};
use crate::project::digest;
use crate::toolbox::{Job, find_program, run, run_in_kept_program};
use crate::{Error, Progress, Project, Report, Toolbox, embedded, npm, sdk_use};

/// Every script and package list in `tools/javascript`, by relative path.
const FILES: &[embedded::File] = include!(concat!(env!("OUT_DIR"), "/javascript_files.rs"));
const ENGINE_SCRIPT: &str = include_str!("../tools/javascript/engine.mjs");

/// The `package.json` and lock file of one directory of `tools/javascript`. Each list is installed on its own, so a
/// new polyfill version neither downloads the compiler nor prepares the engines again.
struct PackageList([embedded::File; 2]);

impl PackageList {
    /// `directory` is empty or ends with a slash.
    fn of(directory: &str) -> PackageList {
        PackageList(["package.json", "package-lock.json"].map(|name| {
            let file = FILES.iter().find(|(path, _)| path.strip_prefix(directory) == Some(name));
            (name, file.expect("a package list has both files").1)
        }))
    }

    /// Its directory in the toolbox.
    fn name(&self) -> String {
        format!("javascript-{}", &digest(self.0.map(|(_, text)| text).concat().as_bytes())[..12])
    }

    fn install(&self, toolbox: &Toolbox, step: &str, report: Report<'_>) -> Result<PathBuf, Error> {
        toolbox.installed(&self.name(), |folder| {
            report(Progress::Step(step));
            self.0.iter().try_for_each(|(name, text)| files::write(&folder.join(name), text))?;
            let mut npm = Command::new("npm");
            // Their packages carry what they need; no script of theirs has to run.
            npm.args(["ci", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel", "http"]).current_dir(folder);
            run(toolbox, "npm ci", &mut npm, report).map(drop)
        })
    }
}

pub(crate) struct Componentizer;

impl Componentizer {
    pub(crate) fn find() -> Result<Componentizer, Error> {
        for tool in ["node", "npm"] {
            if find_program(tool).is_none() {
                return Err(Error::MissingTool {
                    tool: if tool == "node" { "Node.js" } else { "npm" },
                    needed_for: "handlers in JavaScript",
                    get: "Get it from https://nodejs.org (18 or newer), or on Debian by `apt-get install nodejs npm`."
                        .to_owned(),
                });
            }
        }
        Ok(Componentizer)
    }

    pub(crate) fn version(&self) -> String {
        let scripts = FILES.iter().flat_map(|(path, text)| [*path, *text]);
        digest(scripts.chain([time_zones::VERSION]).collect::<String>().as_bytes())
    }

    /// The folder of what npm brings.
    fn tools(&self) -> String {
        PackageList::of("").name()
    }

    pub(crate) fn describe(&self, toolbox: &Toolbox) -> Result<String, Error> {
        let node = run(toolbox, "node --version", Command::new("node").arg("--version"), &mut |_| {})?;
        let fetched = if toolbox.has(&self.tools()) { "" } else { " (fetched by the first build)" };
        Ok(format!("Node.js {} and componentize-js{fetched}", node.trim()))
    }

    /// Installs the scripts and their packages, and returns the scripts' directory.
    fn install(&self, toolbox: &Toolbox, report: Report<'_>) -> Result<PathBuf, Error> {
        let step = "fetching componentize-js (first build only; npm, about 400 MB on disk)";
        PackageList::of("").install(toolbox, step, report)?;
        let scripts = toolbox.installed(&format!("{}/scripts-{}", self.tools(), &self.version()[..12]), |folder| {
            for (path, text) in FILES {
                files::write(&folder.join(path), text)?;
                if let Some(directory) = path.strip_suffix("/package-lock.json") {
                    // Relative, so that the toolbox can be moved or mounted elsewhere.
                    let toolbox_root = "../".repeat(path.split('/').count() + 1);
                    let target = toolbox_root + &PackageList::of(&format!("{directory}/")).name() + "/node_modules";
                    let link = folder.join(directory).join("node_modules");
                    symlink(target, &link).doing(|| format!("creating {}", link.display()))?;
                }
            }
            files::write(&folder.join("intl/data/time-zones.json"), &time_zones::to_json())
        })?;
        for directory in FILES.iter().filter_map(|(path, _)| path.strip_suffix("/package-lock.json")) {
            let step = format!("fetching the {directory} polyfills (first build only; npm)");
            PackageList::of(&format!("{directory}/")).install(toolbox, &step, report)?;
        }
        Ok(scripts)
    }

    pub(crate) fn compile(&self, project: &Project, toolbox: &Toolbox, report: Report<'_>) -> Result<Compiled, Error> {
        let scripts = self.install(toolbox, report)?;
        let name = &project.name;
        let scratch = tempfile::tempdir().doing(|| "creating a temporary directory".to_owned())?;
        let wit = component::prepare_wit(project, scratch.path())?;
        let key = digest(format!("{ENGINE_SCRIPT}{}", wit.fingerprint).as_bytes());
        let engine = toolbox.installed(&format!("{}/engine-{}", self.tools(), &key[..16]), |folder| {
            report(Progress::Step(&format!("{name}: preparing the JavaScript engine (first build only)")));
            let mut node = Command::new("node");
            node.arg(scripts.join("engine.mjs")).arg(&wit.folder).arg(wit.world);
            node.args(wit.has_wasi_http.then_some("http"));
            run(toolbox, &format!("{name}: componentize-js"), node.current_dir(folder), report).map(drop)
        })?;

        let step = format!("{name}: compiling JavaScript");
        report(Progress::Step(&step));
        let entry = project.entry.as_ref().expect("a JavaScript project has an entry");
        let sdk = sdk_use::sources(project).or_else(|| sdk_use::installed_npm_package(&project.folder));
        let request = json!({
            "directory": scratch.path().to_string_lossy(),
            "entry": project.folder.join(entry).to_string_lossy(),
            "sdk": sdk.unwrap_or_default().to_string_lossy(),
            "engine": engine.to_string_lossy(),
            "unusedImports": wit.unused_imports,
        });
        let mut node = Command::new("node");
        node.arg(scripts.join("driver.mjs")).current_dir(&scripts);
        // Node.js never forgets a package that it has resolved, or has failed to find.
        let subject = format!("{} {}", project.folder.display(), npm::installed_state(&project.folder)?);
        let job = Job { step: &step, subject, request: request.to_string(), directory: scratch.path() };
        run_in_kept_program(toolbox, &mut node, job, &mut |progress| match progress {
            Progress::Detail(line) if line.starts_with("warning: ") => report(Progress::Step(line)),
            other => report(other),
        })?;
        let template = files::read_binary(&engine.join("component.wasm"))?;
        let snapshot = files::read_binary(&scratch.path().join("snapshot.wasm"))?;
        let mut component = sprag_runtime::replace_snapshot(&template, &snapshot)
            .map_err(|error| Error::Step { step, output: error.to_string() })?;
        sprag_runtime::add_source_lines(
            &mut component,
            &files::read_binary(&scratch.path().join("source-lines.json"))?,
        );
        sprag_runtime::mark_utc(&mut component);
        sprag_runtime::mark_unused_imports(&mut component, &wit.unused_imports);
        let needs = read(&scratch.path().join("initialization.txt"))?;
        if needs != "nothing" {
            sprag_runtime::mark_initialization(&mut component, needs == "code");
        }
        let files_read = read(&scratch.path().join("inputs.txt"))?.lines().map(Into::into).collect();
        Ok(Compiled { component, files_read })
    }
}
