//! Python: made a component by componentize-py.

mod packages;

use std::fs;
use std::process::Command;

use self::packages::{Requirements, site_packages};
use crate::project::{copy_sources, digest};
use crate::pypi::Package;
use crate::toolbox::run;
use crate::{Compiled, Doing, Error, Progress, Project, Report, Toolbox, component, embedded, sdk};

const TIME_ZONES: &str = "tzdata==2026.6";
const BUNDLER: [embedded::File; 2] = [
    ("_sprag_files.py", include_str!("../tools/python/_sprag_files.py")),
    ("_sprag_bundle.py", include_str!("../tools/python/_sprag_bundle.py")),
];

pub(crate) struct Componentizer(Package);

impl Componentizer {
    pub(crate) fn find() -> Result<Componentizer, Error> {
        Package::find("componentize-py==0.25.1", "handlers in Python").map(Componentizer)
    }

    pub(crate) fn version(&self) -> String {
        format!("{} {TIME_ZONES} {}", self.0.version(), digest(BUNDLER.map(|(_, text)| text).concat().as_bytes()))
    }

    pub(crate) fn describe(&self, toolbox: &Toolbox) -> Result<String, Error> {
        self.0.describe(toolbox)
    }

    pub(crate) fn compile(&self, project: &Project, toolbox: &Toolbox, report: Report<'_>) -> Result<Compiled, Error> {
        let tools = self.0.installed(toolbox, report)?;

        let name = &project.name;
        report(Progress::Step(&format!("{name}: making a component of Python (about 20 seconds)")));
        let scratch = tempfile::tempdir().doing(|| "creating a temporary folder".to_owned())?;
        let wit = component::prepare_wit(project, scratch.path())?;
        let out = scratch.path().join("component.wasm");
        let entry = project.entry.as_ref().expect("a Python project has an entry");
        let module = entry.file_stem().expect("an entry is a file").to_string_lossy().into_owned();
        let mut command = Command::new(tools.join("bin/componentize-py"));
        command.arg("-d").arg(&wit.folder).args(["-w", &wit.world]);
        // WASI has `types`, too, and then neither would be called so.
        for version in [embedded::FIRST_VERSION, embedded::VERSION] {
            command.arg("--import-interface-name").arg(format!("sprag:handler/types{version}=types"));
        }
        command.arg("componentize");
        // componentize-py runs the module in a sandbox that follows no link out of its folders.
        let sources = scratch.path().join("sources");
        copy_sources(&project.folder, &sources)?;
        command.arg("-p").arg(&sources).arg("-o").arg(&out);
        // The project's own packages, if it has some; never those that happen to be installed on this machine.
        let own_packages = project.folder.join(".venv");
        let installed = site_packages(&own_packages);
        let mut files_read = vec![installed.clone().unwrap_or_else(|| own_packages.clone())];
        if sdk::is_current(project) {
            let declared = Requirements::declared_by(project)?;
            let (bundler, empty) = (scratch.path().join("bundler"), scratch.path().join("empty"));
            fs::create_dir(&empty).doing(|| format!("creating {}", empty.display()))?;
            let main = format!(
                "import sys\nsys.dont_write_bytecode = True\nimport _sprag_files, _sprag_bundle\n\
                 WitWorld = _sprag_bundle.load({module:?}).WitWorld\n"
            );
            for (name, text) in BUNDLER.into_iter().chain([("_sprag_main.py", main.as_str())]) {
                component::write(&bundler.join(name), text)?;
            }
            // The bundler relies on this order.
            command.arg("-p").arg(declared.install(project, &tools, toolbox, report)?);
            command.arg("-p").arg(installed.unwrap_or(empty));
            command.arg("-p").arg(Requirements::time_zones().install(project, &tools, toolbox, report)?);
            command.arg("-p").arg(bundler).arg("_sprag_main").env("VIRTUAL_ENV", &tools);
            files_read.extend(declared.files);
        } else {
            command.arg(module).env("VIRTUAL_ENV", if own_packages.is_dir() { own_packages } else { tools.clone() });
        }
        command.env("PYTHONDONTWRITEBYTECODE", "1").current_dir(scratch.path());
        run(toolbox, &format!("{name}: componentize-py"), &mut command, report).map_err(without_backtrace)?;
        Ok(Compiled { component: fs::read(&out).doing(|| format!("reading {}", out.display()))?, files_read })
    }
}

/// Keeps the handler's own traceback. componentize-py wraps it in its own, repeats it, and adds a native backtrace.
fn without_backtrace(error: Error) -> Error {
    let Error::Step { step, output } = error else { return error };
    let mut text = output.split("Stack backtrace:").next().unwrap_or_default();
    if let Some((_, inner)) = text.split_once("AssertionError: ").filter(|(_, inner)| inner.contains("Traceback")) {
        text = inner.split("\nCaused by:").next().unwrap_or_default();
    }
    let mut is_bundler_frame = false;
    let lines = text.trim_end().lines().filter(|line| {
        if !line.starts_with("    ") {
            is_bundler_frame = line.starts_with("  File ") && (line.contains("/_sprag_") || line.contains("importlib"));
        }
        !is_bundler_frame
    });
    Error::Step { step, output: lines.collect::<Vec<_>>().join("\n").replace("File \"/0/", "File \"") }
}
