//! JavaScript (and TypeScript): bundled by esbuild, made a component by componentize-js, both pinned and run by Node.
//!
//! The component is prepared once per world. A build only evaluates the bundle and replaces the memory snapshot.

use std::fs;
use std::process::Command;

use crate::project::{digest, read};
use crate::toolbox::{find_program, run};
use crate::{Compiled, Doing, Error, Progress, Project, Report, Toolbox, component, embedded, sdk};

const PACKAGES: [embedded::File; 2] = [
    ("package.json", include_str!("../tools/javascript/package.json")),
    ("package-lock.json", include_str!("../tools/javascript/package-lock.json")),
];
const ENGINE_SCRIPT: &str = include_str!("../tools/javascript/engine.mjs");
const SCRIPTS: [embedded::File; 7] = [
    ("engine.mjs", ENGINE_SCRIPT),
    ("snapshot.mjs", include_str!("../tools/javascript/snapshot.mjs")),
    ("bindings.mjs", include_str!("../tools/javascript/bindings.mjs")),
    ("driver.mjs", include_str!("../tools/javascript/driver.mjs")),
    ("bundle.mjs", include_str!("../tools/javascript/bundle.mjs")),
    ("prelude.mjs", include_str!("../tools/javascript/prelude.mjs")),
    ("rejections.mjs", include_str!("../tools/javascript/rejections.mjs")),
];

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
        digest((self.tools() + &SCRIPTS.map(|(_, text)| text).concat()).as_bytes())
    }

    /// The folder of what npm brings.
    fn tools(&self) -> String {
        format!("javascript-{}", &digest(PACKAGES.map(|(_, text)| text).concat().as_bytes())[..12])
    }

    pub(crate) fn describe(&self, toolbox: &Toolbox) -> Result<String, Error> {
        let node = run(toolbox, "node --version", Command::new("node").arg("--version"), &mut |_| {})?;
        let fetched = if toolbox.has(&self.tools()) { "" } else { " (fetched by the first build)" };
        Ok(format!("Node.js {} and componentize-js{fetched}", node.trim()))
    }

    pub(crate) fn compile(&self, project: &Project, toolbox: &Toolbox, report: Report<'_>) -> Result<Compiled, Error> {
        toolbox.installed(&self.tools(), |folder| {
            report(Progress::Step("fetching componentize-js (first build only; npm, about 400 MB on disk)"));
            for (name, content) in PACKAGES {
                fs::write(folder.join(name), content).doing(|| format!("writing {name} into {}", folder.display()))?;
            }
            let mut npm = Command::new("npm");
            // Their packages carry what they need; no script of theirs has to run.
            npm.args(["ci", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel", "http"]).current_dir(folder);
            run(toolbox, "npm ci", &mut npm, report).map(drop)
        })?;
        let scripts = toolbox.installed(&format!("{}/scripts-{}", self.tools(), &self.version()[..12]), |folder| {
            SCRIPTS.iter().try_for_each(|(name, text)| component::write(&folder.join(name), text))
        })?;

        let name = &project.name;
        let scratch = tempfile::tempdir().doing(|| "creating a temporary directory".to_owned())?;
        let wit = component::prepare_wit(project, scratch.path())?;
        let key = digest(format!("{ENGINE_SCRIPT}{}", wit.fingerprint).as_bytes());
        let engine = toolbox.installed(&format!("{}/engine-{}", self.tools(), &key[..16]), |folder| {
            report(Progress::Step(&format!("{name}: preparing the JavaScript engine (once per set of imports)")));
            let mut node = Command::new("node");
            node.arg(scripts.join("engine.mjs")).arg(&wit.folder).arg(&wit.world).args(wit.has_http.then_some("http"));
            run(toolbox, &format!("{name}: componentize-js"), node.current_dir(folder), report).map(drop)
        })?;

        let step = format!("{name}: compiling JavaScript");
        report(Progress::Step(&step));
        let entry = project.entry.as_ref().expect("a JavaScript project has an entry");
        let mut node = Command::new("node");
        node.arg(scripts.join("driver.mjs")).arg(project.folder.join(entry)).arg(&engine);
        node.args(sdk::is_current(project).then_some("prelude")).current_dir(scratch.path());
        run(toolbox, &step, &mut node, &mut |progress| match progress {
            Progress::Detail(line) if line.starts_with("warning: ") => report(Progress::Step(line)),
            other => report(other),
        })?;
        let template = component::read_binary(&engine.join("component.wasm"))?;
        let snapshot = component::read_binary(&scratch.path().join("snapshot.wasm"))?;
        let component =
            sprag_runtime::replace_snapshot(&template, &snapshot).map_err(|output| Error::Step { step, output })?;
        let files_read = read(&scratch.path().join("inputs.txt"))?.lines().map(Into::into).collect();
        Ok(Compiled { component, files_read })
    }
}

/// Runs `npm install` when the manifest or the lock file has changed, unless another package manager is in charge.
pub(crate) fn install_dependencies(project: &Project, toolbox: &Toolbox, report: Report<'_>) -> Result<(), Error> {
    let text = |name: &str| fs::read_to_string(project.folder.join(name)).unwrap_or_default();
    let state = || digest((text("package.json") + &text("package-lock.json")).as_bytes());
    let marker = "node_modules/.sprag-installed";
    let other_locks = ["pnpm-lock.yaml", "yarn.lock", "bun.lock", "bun.lockb"];
    if !sdk::is_current(project)
        || !text("package.json").to_lowercase().contains("dependencies\"")
        || project.folder.ancestors().any(|directory| other_locks.iter().any(|lock| directory.join(lock).exists()))
        || text(marker) == state()
    {
        return Ok(());
    }
    report(Progress::Step(&format!("{}: installing npm packages", project.name)));
    let mut npm = Command::new("npm");
    // Install scripts mostly build native code, which a handler cannot use.
    npm.args(["install", "--ignore-scripts", "--no-audit", "--no-fund"]).current_dir(&project.folder);
    run(toolbox, &format!("{}: npm install", project.name), &mut npm, report)?;
    component::write(&project.folder.join(marker), &state())
}
