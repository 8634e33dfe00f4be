//! `new` and `build`, and the building that `dev --build` does beside the host.

use std::{
    collections::HashMap,
    io::IsTerminal as _,
    path::{Path, PathBuf},
    sync::mpsc,
    time::Duration,
};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use sprag_build::{Import, Progress, Project, Toolbox, default_tools_folder};

use crate::{
    cli::{BuildArgs, Language, NewArgs},
    failure::{Exit, Failure, Outcome},
    output::{self, BAD, FAINT, GOOD, WAITING},
};

pub(super) fn create(parent: &Path, name: &str, language: Language, with: &[Import]) -> Result<PathBuf, Failure> {
    let language = match language {
        Language::Rust => sprag_build::Language::Rust,
        Language::Javascript => sprag_build::Language::JavaScript,
        Language::Typescript => return sprag_build::new_typescript(parent, name, with).map_err(refused),
        Language::Python => sprag_build::Language::Python,
        Language::C => sprag_build::Language::C,
    };
    sprag_build::new(parent, name, language, with).map_err(refused)
}

pub(crate) fn new(args: &NewArgs) -> Outcome {
    let with: Vec<Import> = args.with.iter().map(|name| name.parse()).collect::<Result<_, _>>().map_err(refused)?;
    let folder = create(&args.dir, &args.name, args.lang, &with)?;
    output::line(&folder.display().to_string())?;
    anstream::eprintln!("next:\n  cd {}\n  sprag build\n  sprag dev", folder.display());
    Ok(Exit::Done)
}

pub(crate) fn build(args: &BuildArgs) -> Outcome {
    let toolbox = Toolbox::new(default_tools_folder()).map_err(refused)?;
    let shown = Shown::new();
    let mut built = Vec::new();
    for path in &args.paths {
        for project in Project::find(path).map_err(refused)? {
            if args.update_sdk {
                sprag_build::update_sdk(&project).map_err(refused)?;
            }
            if args.force {
                sprag_build::invalidate(&project, args.out.as_deref(), &toolbox).map_err(refused)?;
            }
            let mut report = |progress: Progress<'_>| shown.show(progress);
            let one = sprag_build::build_project(&project, args.out.as_deref(), &toolbox, &mut report);
            built.push(one.inspect_err(|_| shown.end()).map_err(refused)?);
        }
    }
    shown.end();
    for mut one in built {
        // The rest of WASI needs no grant, and would fill several lines.
        one.imports.retain(|name| !name.starts_with("wasi:") || name.starts_with("wasi:http/outgoing-handler"));
        let imports = if one.imports.is_empty() {
            String::new()
        } else {
            format!(" {FAINT}imports {}{FAINT:#}", one.imports.join(", "))
        };
        let size = bytesize::ByteSize(one.bytes);
        anstream::eprintln!(
            "{GOOD}{}{GOOD:#} {} in {:.1} s{imports}",
            if one.unchanged { "unchanged" } else { "built" },
            size.display().iec(),
            one.took.as_secs_f64()
        );
        output::line(&one.file.display().to_string())?;
    }
    Ok(Exit::Done)
}

fn refused(error: sprag_build::Error) -> Failure {
    use sprag_build::Error::{MissingTool, Name, NoProject, NotEmpty, Unsupported};
    match error {
        error @ (NoProject(_) | Name { .. } | NotEmpty(_) | Unsupported(_)) => Failure::usage(error.to_string()),
        error @ MissingTool { .. } => Failure::failed(error.to_string()).help("`sprag doctor` lists what is there"),
        error => Failure::failed(error.to_string()),
    }
}

/// A spinner with the newest step on a terminal, a line per step elsewhere.
struct Shown {
    spinner: ProgressBar,
    terminal: bool,
}

impl Shown {
    fn new() -> Self {
        let terminal = std::io::stderr().is_terminal();
        let spinner = ProgressBar::new_spinner().with_style(
            ProgressStyle::with_template("{spinner} {prefix} {wide_msg}")
                .unwrap_or_else(|_| ProgressStyle::default_spinner()),
        );
        spinner.set_draw_target(if terminal { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() });
        Self { spinner, terminal }
    }

    fn show(&self, progress: Progress<'_>) {
        match progress {
            Progress::Step(step) if self.terminal => {
                self.spinner.set_prefix(output::one_line(step));
                self.spinner.set_message("");
                self.spinner.enable_steady_tick(Duration::from_millis(120));
            }
            Progress::Step(step) => anstream::eprintln!("{}", output::safe(step)),
            Progress::Detail(detail) => self.spinner.set_message(output::one_line(detail)),
        }
    }

    fn end(&self) {
        self.spinner.finish_and_clear();
    }
}

/// How often the sources are looked at.
const LOOK: Duration = Duration::from_millis(300);

/// Builds what changes; ends when it is dropped, and the compiler that runs with it.
pub(crate) struct Builder {
    /// Disconnected by the drop.
    _stop: mpsc::Sender<()>,
    toolbox: Toolbox,
}

impl Drop for Builder {
    fn drop(&mut self) {
        // The thread is not waited for: it may stand behind another process's build, and the process ends anyway.
        self.toolbox.end();
    }
}

/// Builds the projects of a folder now and whenever their sources change.
pub(crate) fn watch(folder: &Path, out: &Path) -> Result<Builder, Failure> {
    let toolbox = Toolbox::new(default_tools_folder()).map_err(refused)?.with_end();
    let (folder, out, tools) = (folder.to_owned(), out.to_owned(), toolbox.clone());
    let (stop, stopped) = mpsc::channel();
    std::thread::Builder::new()
        .name("sprag-build".to_owned())
        .spawn(move || {
            let mut seen = HashMap::new();
            loop {
                look(&folder, &out, &tools, &mut seen);
                // Disconnected means that the host has stopped; a timeout is the wait between two looks.
                if stopped.recv_timeout(LOOK) != Err(mpsc::RecvTimeoutError::Timeout) {
                    return;
                }
            }
        })
        .map_err(|error| Failure::failed(format!("cannot start the builder: {error}")))?;
    Ok(Builder { _stop: stop, toolbox })
}

/// `seen` has for each folder its sources when it was last built, whatever came of it, or what is wrong with it.
fn look(folder: &Path, out: &Path, toolbox: &Toolbox, seen: &mut HashMap<PathBuf, String>) {
    let mut is_new =
        |folder: &Path, state: &str| seen.insert(folder.to_owned(), state.to_owned()).as_deref() != Some(state);
    let not_built = |name: &str, error: &str| {
        anstream::println!("{BAD}not built{BAD:#}     {}: {}", output::one_line(name), output::safe(error));
    };
    let projects = match Project::find_each(folder) {
        Ok(projects) => projects,
        Err(error) => {
            // One may come.
            let error = error.to_string();
            if is_new(folder, &error) {
                anstream::println!("{WAITING}nothing to build{WAITING:#} {}", output::safe(&error));
            }
            return;
        }
    };
    for (folder, project) in projects {
        let project = match project {
            Ok(project) => project,
            Err(error) => {
                let error = error.to_string();
                if is_new(&folder, &error) {
                    not_built(&folder.display().to_string(), &error);
                }
                continue;
            }
        };
        // Sources that are just being written are seen at the next look.
        let Ok(digest) = sprag_build::watch_digest(&project, Some(out), toolbox) else { continue };
        if !is_new(&folder, &digest) {
            continue;
        }
        let mut report = |progress: Progress<'_>| {
            if let Progress::Step(step) = progress {
                anstream::println!("{FAINT}{}{FAINT:#}", output::safe(step));
            }
        };
        match sprag_build::build_project(&project, Some(out), toolbox, &mut report) {
            Ok(built) if built.unchanged => {}
            Ok(built) => {
                anstream::println!("{GOOD}built{GOOD:#}         {} in {:.1} s", built.name, built.took.as_secs_f64())
            }
            // The host stops, and its compiler was ended.
            Err(_) if toolbox.is_over() => return,
            Err(error) => not_built(&project.name, &error.to_string()),
        }
    }
}
