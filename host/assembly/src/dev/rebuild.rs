//! Rebuilds handler projects when their sources change. The runtime's watcher then loads the new components.

use std::{
    collections::{BTreeSet, HashMap},
    convert::Infallible,
    fmt::Display,
    fs,
    path::{Path, PathBuf},
    thread,
    time::{Duration, SystemTime},
};

use sprag_build::{Components, Discovery, Error, Progress, Project, Toolbox, default_tools_folder};

use super::{
    notifications::{Notifications, StopOnDrop, Stopped},
    options::DevOptions,
};
use crate::{
    failure::Failure,
    terminal::{self, BAD, FAINT, GOOD, WAITING},
};

/// The shortest time between two reads of the sources, and the usual one without notifications.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// With notifications, the sources are still read now and then, because a file system may not send any.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Lets an editor finish writing before the compiler reads.
const DEBOUNCE: Duration = Duration::from_millis(20);

/// Dropping it stops the watcher and any running compiler.
pub(super) struct Rebuilder {
    pub out: PathBuf,
    _stop: StopOnDrop,
    toolbox: Toolbox,
}

impl Rebuilder {
    pub(super) fn start(options: &DevOptions, out: &Path) -> Result<Self, Failure> {
        let failed = |error: &dyn Display| {
            Failure::failed(format!("handlers will not be rebuilt or compared with their sources: {error}"))
                .help("set SPRAG_TOOLS to a writable directory")
        };
        let toolbox = Toolbox::new(default_tools_folder()).map_err(|error| failed(&error))?;
        let toolbox = toolbox.with_end().with_quick_builds();
        let (notifications, stop) = Notifications::new();
        let watcher = SourceWatcher {
            options: options.clone(),
            out: out.to_owned(),
            toolbox: toolbox.clone(),
            components: Components::new(out, &toolbox),
            attempts: HashMap::new(),
            notices: BTreeSet::new(),
            notifications,
        };
        let thread = thread::Builder::new().name("sprag-build".to_owned());
        thread.spawn(move || watcher.run()).map_err(|error| failed(&error))?;
        Ok(Self { out: out.to_owned(), _stop: stop, toolbox })
    }
}

impl Drop for Rebuilder {
    fn drop(&mut self) {
        // The thread is not joined, because it may be waiting for another process's build.
        self.toolbox.end();
    }
}

struct SourceWatcher {
    options: DevOptions,
    out: PathBuf,
    toolbox: Toolbox,
    components: Components,
    /// The last build of each project, by the project's path.
    attempts: HashMap<PathBuf, Attempt>,
    /// The messages that currently apply. Each is printed when it first does.
    notices: BTreeSet<String>,
    notifications: Notifications,
}

struct Attempt {
    digest: String,
    succeeded: bool,
    /// The files that an error message named. A failed build leaves no other record of the files that it read.
    blamed: Vec<(PathBuf, Option<SystemTime>)>,
}

impl SourceWatcher {
    fn run(mut self) -> Result<Infallible, Stopped> {
        // Whether there is a reason to expect a change.
        let mut is_announced = true;
        loop {
            let started = sprag_clock::real::instant();
            let mut notices = BTreeSet::new();
            let changed = self.poll(&mut notices, is_announced).unwrap_or_else(|error| {
                notices.insert(not_built(&self.options.dir.display().to_string(), &error));
                Vec::new()
            });
            for notice in notices.difference(&self.notices) {
                anstream::println!("{notice}");
            }
            self.notices = notices;
            if changed.is_empty() {
                is_announced = self.wait_for_change(started.elapsed())?;
                continue;
            }
            self.notifications.pause(DEBOUNCE)?;
            if !is_announced && !self.notifications.has_changed() {
                self.notifications.give_up("a change was not announced");
            }
            for (project, digest) in changed {
                if !self.toolbox.is_over() {
                    self.build(&project, digest);
                }
            }
            // A build changes the list of inputs.
            is_announced = true;
        }
    }

    /// Returns whether a notification has ended the wait. A large tree, for which `poll_time` is long, is read less
    /// often, so that watching it does not occupy a core.
    fn wait_for_change(&mut self, poll_time: Duration) -> Result<bool, Stopped> {
        self.notifications.pause((poll_time * 5).clamp(POLL_INTERVAL, MAX_POLL_INTERVAL))?;
        let check = (poll_time * 1_000).clamp(CHECK_INTERVAL, MAX_CHECK_INTERVAL);
        self.notifications.wait(if self.notifications.are_working() { check } else { Duration::ZERO })
    }

    fn watch_directories(&mut self, discovery: &Discovery) {
        let mut directories = BTreeSet::from_iter(discovery.directories.iter().cloned());
        for project in discovery.handlers.iter().filter_map(|(_, project)| project.as_ref().ok()) {
            // The digest meets the same error, and reports it.
            directories
                .extend(sprag_build::watch_directories(project, Some(&self.out), &self.toolbox).into_iter().flatten());
        }
        let blamed = self.attempts.values().flat_map(|attempt| &attempt.blamed).filter_map(|(file, _)| file.parent());
        directories.extend(blamed.chain([self.out.as_path()]).filter_map(|path| fs::canonicalize(path).ok()));
        self.notifications.watch(directories);
    }

    /// Returns the projects to build, each with the digest of its sources.
    fn poll(&mut self, notices: &mut BTreeSet<String>, is_announced: bool) -> Result<Vec<(Project, String)>, Error> {
        let mut discovery = sprag_build::discover(&self.options.dir)?;
        if !self.options.no_build {
            self.select_projects(&mut discovery, notices)?;
        }
        if is_announced && self.notifications.are_working() {
            self.watch_directories(&discovery);
        }
        let mut changed = Vec::new();
        let mut current = Vec::new();
        for (path, project) in &discovery.handlers {
            let name = path.display().to_string();
            let project = match project {
                Ok(_) if self.options.no_build => continue,
                Ok(project) => project,
                Err(error) => {
                    notices.insert(not_built(&name, error));
                    continue;
                }
            };
            let digest = || sprag_build::watch_digest(project, Some(&self.out), &self.toolbox);
            // An editor's temporary file can vanish during a scan, so only a repeated error counts.
            match (digest().or_else(|_| digest()), self.attempts.get(path)) {
                (Err(error), _) => drop(notices.insert(not_built(&name, &error))),
                (Ok(digest), Some(last))
                    if last.digest == digest && last.blamed.iter().all(|(file, time)| modified(file) == *time) =>
                {
                    current.extend(last.succeeded.then(|| project.name.clone()));
                }
                (Ok(digest), last) => {
                    // At the start, the host serves the existing component while the first build runs.
                    current.extend(last.map(|_| project.name.clone()));
                    changed.push((project.clone(), digest));
                }
            }
        }
        for message in self.components.stale(&discovery, &current)? {
            notices.insert(format!("{WAITING}stale{WAITING:#}         {}", terminal::safe(&message)));
        }
        Ok(changed)
    }

    /// Extends the handlers by the projects that `--build` includes, and by those that were built here before.
    fn select_projects(&mut self, discovery: &mut Discovery, notices: &mut BTreeSet<String>) -> Result<(), Error> {
        if self.options.build {
            discovery.handlers.append(&mut discovery.without_sdk);
        }
        let others = self.components.other_projects(&discovery.handlers)?;
        discovery.handlers.extend(others);
        if self.options.build && discovery.handlers.is_empty() {
            discovery.handlers.push((self.options.dir.clone(), Err(Error::NoProject(self.options.dir.clone()))));
        }
        let without_sdk =
            discovery.without_sdk.iter().map(|(path, _)| (path, "no Sprag SDK found; --build includes it"));
        let separate = discovery.separate.iter().map(|project| (&project.path, "it has its own sprag.toml"));
        for (path, reason) in without_sdk.chain(separate) {
            if !discovery.handlers.iter().any(|(handler, _)| handler == path) {
                let path = path.display().to_string();
                notices.insert(format!("{FAINT}ignored       {}: {reason}{FAINT:#}", terminal::safe(&path)));
            }
        }
        Ok(())
    }

    fn build(&mut self, project: &Project, digest: String) {
        let mut report = |progress: Progress<'_>| {
            if let Progress::Step(step) = progress {
                anstream::println!("{FAINT}{}{FAINT:#}", terminal::safe(step));
            } else if let Progress::Warning(warning) = progress {
                terminal::warn(warning);
            }
        };
        let result = sprag_build::build_project(project, Some(&self.out), &self.toolbox, &mut report);
        let blamed = result.as_ref().err().map(|error| named_files(project, &error.to_string())).unwrap_or_default();
        self.attempts.insert(project.path.clone(), Attempt { digest, succeeded: result.is_ok(), blamed });
        match result {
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

fn modified(file: &Path) -> Option<SystemTime> {
    fs::metadata(file).and_then(|metadata| metadata.modified()).ok()
}

/// Compilers print paths relative to the project or to its workspace.
fn named_files(project: &Project, error: &str) -> Vec<(PathBuf, Option<SystemTime>)> {
    let words = error.split(|letter: char| letter.is_whitespace() || ":\"'`()".contains(letter));
    let paths: BTreeSet<&str> = words.filter(|word| word.contains('/') && !word.ends_with(".log")).collect();
    let files =
        paths.iter().filter_map(|path| project.folder.ancestors().map(|it| it.join(path)).find(|it| it.is_file()));
    files.map(|file| (file.clone(), modified(&file))).collect()
}

fn not_built(name: &str, error: &Error) -> String {
    format!("{BAD}not built{BAD:#}     {}", terminal::safe(&format!("{name}: {error}")))
}
