//! Rebuilds handler projects when their sources change. The runtime's watcher then loads the new components.

use std::{
    collections::HashMap,
    fmt::Display,
    fs,
    path::{Path, PathBuf},
    sync::mpsc::{self, Receiver, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

use sprag_build::{Error, Progress, Project, Toolbox, default_tools_folder};

use crate::{
    failure::Failure,
    output::{self, BAD, FAINT, GOOD},
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Lets an editor finish writing before the compiler reads.
const DEBOUNCE: Duration = Duration::from_millis(20);

/// Dropping it stops the watcher and any running compiler.
pub(super) struct Builder {
    pub out: PathBuf,
    _stop: mpsc::Sender<()>,
    toolbox: Toolbox,
}

impl Builder {
    /// `build_all` includes projects that show no sign of being handlers.
    pub(super) fn start(directory: &Path, out: &Path, build_all: bool) -> Result<Self, Failure> {
        let failed = |error: &dyn Display| {
            Failure::failed(format!("handlers will not be rebuilt: {error}"))
                .help("set SPRAG_TOOLS to a writable directory, or pass --no-build")
        };
        let toolbox = Toolbox::new(default_tools_folder()).map_err(|error| failed(&error))?.with_end();
        let watcher = SourceWatcher {
            directory: directory.to_owned(),
            out: out.to_owned(),
            build_all,
            toolbox: toolbox.clone(),
            seen: HashMap::new(),
        };
        let (stop, stopped) = mpsc::channel();
        let thread = thread::Builder::new().name("sprag-build".to_owned());
        thread.spawn(move || watcher.run(&stopped)).map_err(|error| failed(&error))?;
        Ok(Self { out: out.to_owned(), _stop: stop, toolbox })
    }
}

impl Drop for Builder {
    fn drop(&mut self) {
        // The thread is not joined, because it may be waiting for another process's build.
        self.toolbox.end();
    }
}

struct SourceWatcher {
    directory: PathBuf,
    out: PathBuf,
    build_all: bool,
    toolbox: Toolbox,
    /// Per project directory: the source digest of the last build attempt, or the last message printed instead.
    seen: HashMap<PathBuf, String>,
}

impl SourceWatcher {
    fn run(mut self, stopped: &Receiver<()>) {
        let wait = |time| stopped.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
        loop {
            let started = Instant::now();
            let changed = self.changed_projects();
            // A large tree is polled less often, so that watching it does not occupy a core.
            let idle = (started.elapsed() * 5).clamp(POLL_INTERVAL, Duration::from_secs(2));
            if !wait(if changed.is_empty() { idle } else { DEBOUNCE }) {
                return;
            }
            changed.iter().take_while(|_| !self.toolbox.is_over()).for_each(|project| self.build(project));
        }
    }

    fn changed_projects(&mut self) -> Vec<Project> {
        let found = match Project::find_each(&self.directory) {
            Ok(found) => found,
            Err(Error::NoProject(_)) if !self.build_all => Vec::new(),
            Err(error) => vec![(self.directory.clone(), Err(error))],
        };
        let mut changed = Vec::new();
        for (directory, project) in found {
            let name = directory.display().to_string();
            let state = project.map_err(|error| not_built(&name, &error)).and_then(|project| {
                if !self.build_all && !uses_sdk(&directory) {
                    let name = output::safe(&name);
                    return Err(format!(
                        "{FAINT}ignored       {name}: no Sprag SDK found; --build includes it{FAINT:#}"
                    ));
                }
                let digest = || sprag_build::watch_digest(&project, Some(&self.out), &self.toolbox);
                // An editor's temporary file can vanish during a scan, so only a repeated error counts.
                Ok((digest().or_else(|_| digest()).map_err(|error| not_built(&name, &error))?, project))
            });
            let (Ok((key, _)) | Err(key)) = &state;
            if self.seen.insert(directory, key.clone()).as_ref() != Some(key) {
                match state {
                    Ok((_, project)) => changed.push(project),
                    Err(message) => anstream::println!("{message}"),
                }
            }
        }
        changed
    }

    fn build(&self, project: &Project) {
        let mut report = |progress: Progress<'_>| {
            if let Progress::Step(step) = progress {
                anstream::println!("{FAINT}{}{FAINT:#}", output::safe(step));
            }
        };
        match sprag_build::build_project(project, Some(&self.out), &self.toolbox, &mut report) {
            Ok(built) if built.unchanged => {}
            Ok(built) => {
                anstream::println!("{GOOD}built{GOOD:#}         {} in {:.1} s", built.name, built.took.as_secs_f64());
            }
            // The host is stopping and has killed the compiler.
            Err(_) if self.toolbox.is_over() => {}
            Err(error) => anstream::println!("{}", not_built(&project.name, &error)),
        }
    }
}

fn not_built(name: &str, error: &Error) -> String {
    format!("{BAD}not built{BAD:#}     {}", output::safe(&format!("{name}: {error}")))
}

/// `sprag dev` also serves as a local broker inside other applications, whose install and build scripts it must not run.
pub(crate) fn uses_sdk(project: &Path) -> bool {
    let mentions = |file: &str, text: &str| fs::read_to_string(project.join(file)).is_ok_and(|it| it.contains(text));
    mentions("wit/world.wit", "sprag:handler")
        || ["sprag/index.js", "sprag/__init__.py", "sprag/sprag.h"].iter().any(|file| project.join(file).is_file())
        || ["Cargo.toml", "package.json", "pyproject.toml", "requirements.txt"]
            .iter()
            .any(|manifest| mentions(manifest, "sprag-handler"))
        || ["js", "mjs", "ts", "py", "c"].iter().any(|extension| mentions(&format!("handler.{extension}"), "sprag"))
}
